//! Human-readable time spans, counts and reasons.

use std::fmt::Display;

/// Formats a count with a noun in the singular or plural: `1 byte`, `2 bytes`, `0 entries`.
///
/// The plural is formed by appending `s`, or by replacing a final `ry` with `ries`.
#[must_use]
pub fn count_of(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    match noun.strip_suffix("ry") {
        _ if count == "1" => format!("1 {noun}"),
        Some(stem) => format!("{count} {stem}ries"),
        None => format!("{count} {noun}s"),
    }
}

/// Formats a time span with its two largest units: `350 ms`, `12 s`, `5 m 3 s`, `2 d 4 h`.
#[must_use]
pub fn span(ms: u64) -> String {
    const UNITS: [(u64, &str); 4] = [(86_400, "d"), (3600, "h"), (60, "m"), (1, "s")];
    if ms < 1000 {
        return format!("{ms} ms");
    }
    let seconds = ms / 1000;
    let mut parts = Vec::new();
    let mut left = seconds;
    for (unit, name) in UNITS {
        if left >= unit || !parts.is_empty() {
            parts.push((left / unit, name));
            left %= unit;
        }
    }
    let shown = parts.iter().take(2).filter(|(number, _)| *number > 0);
    shown.map(|(number, name)| format!("{number} {name}")).collect::<Vec<_>>().join(" ")
}

/// Combines the name of a reason code with the peer's explanation, without repeating the name if the explanation
/// already contains it.
#[must_use]
pub fn describe_reason(name: &str, explanation: Option<&str>) -> String {
    match explanation {
        Some(explanation) if explanation.to_lowercase().contains(&name.to_lowercase()) => explanation.to_owned(),
        Some(explanation) => format!("{name} ({explanation})"),
        None => name.to_owned(),
    }
}
