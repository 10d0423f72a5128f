//! Human-readable sizes, counts and durations.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub(crate) use primer_core::{
    humanize::{count_of, span},
    quantity::{count_text as count, time},
};

/// Formats a number of bytes: `17 B`, `1.5 KiB`, `256 MiB`.
pub(crate) fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut size = bytes as f64 / 1024.0;
    let mut unit = 0;
    while size >= 1023.95 && unit + 1 < UNITS.len() {
        size /= 1024.0;
        unit += 1;
    }
    let name = UNITS.get(unit).copied().unwrap_or_default();
    let text = format!("{size:.1}");
    format!("{} {name}", text.strip_suffix(".0").unwrap_or(&text))
}

/// Formats the time elapsed since a timestamp, or `-` for `None`.
pub(crate) fn age(unix_ms: Option<u64>) -> String {
    unix_ms.map_or_else(|| "-".to_owned(), |then| span(now_unix_ms().saturating_sub(then)))
}

pub(crate) fn now_unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_counts_are_human_readable() {
        for (number, wanted) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1 KiB"),
            (1536, "1.5 KiB"),
            (1024 * 1024 - 1, "1 MiB"),
            (256 << 20, "256 MiB"),
            (u64::MAX, "16384 PiB"),
        ] {
            assert_eq!(bytes(number), wanted);
        }
        for (number, wanted) in [(0, "0"), (999, "999"), (1000, "1,000"), (12_345_678, "12,345,678")] {
            assert_eq!(count(number), wanted);
        }
    }

    #[test]
    fn count_of_uses_singular_only_for_one() {
        assert_eq!([0, 1, 2].map(|number| count_of(number, "byte")), ["0 bytes", "1 byte", "2 bytes"]);
        assert_eq!([1, 11].map(|number| count_of(number, "entry")), ["1 entry", "11 entries"]);
    }

    #[test]
    fn durations_are_human_readable() {
        for (ms, wanted) in [
            (0, "0 ms"),
            (999, "999 ms"),
            (1000, "1 s"),
            (60_000, "1 m"),
            (303_000, "5 m 3 s"),
            (86_400_000 + 59_000, "1 d"),
            (2 * 86_400_000 + 4 * 3_600_000, "2 d 4 h"),
        ] {
            assert_eq!(span(ms), wanted);
        }
    }
}
