//! Start positions for log readers, and their text syntax.

use std::{str::FromStr, time::Duration};

use crate::quantity::duration_ms;

/// Where a reader or consumer group starts in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// The oldest record in the log. Written as `earliest`.
    Earliest,
    /// The next record to be appended. Written as `latest`.
    Latest,
    /// The last record of each topic, followed by new records. Written as `last`. Not valid for consumer groups.
    Last,
    /// The record at this offset. Written as a number, such as `17`.
    Offset(u64),
    /// The first record at or after this Unix time in milliseconds. Written as `2026-12-01` or `2026-12-01T18:30:00Z`.
    Time(u64),
    /// The first record that is no older than this. Written as `500ms`, `30s`, `15m`, `1h30m` or `7d`.
    Ago(Duration),
}

/// Error returned when a string is not a valid [`Start`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", Self::MESSAGE)]
pub struct ParseStartError;

impl ParseStartError {
    pub(super) const MESSAGE: &str = "position must be earliest, latest, last, an offset, a timestamp such as \
        2026-12-01T18:30:00Z, or an age such as 15m, 1h or 7d";
}

impl FromStr for Start {
    type Err = ParseStartError;

    fn from_str(text: &str) -> Result<Self, ParseStartError> {
        let date =
            || unix_ms(text).or_else(|| unix_ms(&format!("{text}T00:00:00Z"))).or_else(|| parse_zoned_time(text));
        let age = || duration_ms(text).map(Duration::from_millis);
        match text {
            "earliest" | "oldest" => Ok(Self::Earliest),
            "latest" => Ok(Self::Latest),
            "last" => Ok(Self::Last),
            _ if text.bytes().all(|byte| byte.is_ascii_digit()) => {
                text.parse().map(Self::Offset).map_err(|_| ParseStartError)
            }
            _ => age().map(Self::Ago).or_else(|| date().map(Self::Time)).ok_or(ParseStartError),
        }
    }
}

/// Parses a timestamp that ends with a UTC offset, such as `+01:00`.
fn parse_zoned_time(text: &str) -> Option<u64> {
    let (local, zone) = text.split_at(text.rfind(['+', '-'])?);
    let local = unix_ms(&format!("{local}Z"))?;
    let apart = unix_ms(&format!("1970-01-01T{}:00Z", zone.get(1..)?))?;
    if zone.starts_with('+') { local.checked_sub(apart) } else { Some(local + apart) }
}

/// Parses an RFC 3339 UTC timestamp into milliseconds since the Unix epoch.
pub(super) fn unix_ms(text: &str) -> Option<u64> {
    let (date, time) = text.strip_suffix('Z')?.split_once('T')?;
    let numbers = |text: &str, by: char| -> Option<[u64; 3]> {
        let all: Option<Vec<u64>> = text.split(by).map(|part| part.parse().ok()).collect();
        all?.try_into().ok()
    };
    let (time, millis) = time.split_once('.').unwrap_or((time, "0"));
    let [year, month, day] = numbers(date, '-')?;
    let [hour, minute, second] = numbers(time, ':')?;
    let days_of_month = match month {
        2 => 28 + u64::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    };
    let is_in_range = (1970..=9999).contains(&year)
        && (1..=12).contains(&month)
        && (1..=days_of_month).contains(&day)
        && hour < 24
        && minute < 60
        && second < 60
        && millis.bytes().all(|digit| digit.is_ascii_digit());
    if !is_in_range {
        return None;
    }
    // Compute days since 1970 in the civil calendar, using years that start in March.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 1;
    let seconds = days.checked_sub(719_468)? * 86_400 + hour * 3600 + minute * 60 + second;
    let thousandths: u64 = format!("{millis:0<3.3}").parse().ok()?;
    Some(seconds * 1000 + thousandths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_all_start_forms() {
        for (text, start) in [
            ("earliest", Start::Earliest),
            ("latest", Start::Latest),
            ("last", Start::Last),
            ("17", Start::Offset(17)),
            ("2h", Start::Ago(Duration::from_secs(7_200))),
            ("1970-01-02", Start::Time(86_400_000)),
            ("1970-01-01T01:00:01.234567+01:00", Start::Time(1_234)),
            ("1970-01-01T00:00:00-00:01", Start::Time(60_000)),
        ] {
            assert_eq!(text.parse(), Ok(start));
        }
        assert_eq!("1h30m".parse(), Ok(Start::Ago(Duration::from_secs(5_400))));
        for wrong in ["", "h", "-1", "1y", "yesterday", "2026-13-01", "2026-02-29", "99999999999999999999"] {
            assert_eq!(wrong.parse::<Start>(), Err(ParseStartError), "{wrong}");
        }
    }
}
