//! Time spans in a form for people.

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
