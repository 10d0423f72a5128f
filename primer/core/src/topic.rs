//! Topic names and topic filters: validation and matching (MQTT 5.0, 4.7; MQTT 3.1.1, 4.7).
//!
//! These are pure functions on `&str`. The input is already valid UTF-8, so the checks cover only what UTF-8 allows but
//! MQTT does not.

use crate::{address::SHARE, text};

/// Maximum length of a topic name or filter, in bytes [MQTT-4.7.3-3].
pub const TOPIC_BYTES_MAX: usize = 65_535;

/// The reason a string is not a valid topic name or topic filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicError {
    /// The string is empty [MQTT-4.7.3-1].
    #[error("must not be empty")]
    Empty,
    /// The string contains U+0000 [MQTT-4.7.3-2].
    #[error("null characters are not allowed")]
    Nul,
    /// The string contains a control character or a Unicode noncharacter (see [`text`](crate::text)).
    #[error("control characters and Unicode noncharacters are not allowed")]
    Character,
    /// The string is longer than [`TOPIC_BYTES_MAX`] [MQTT-4.7.3-3].
    #[error("must be at most 65,535 bytes long")]
    TooLong,
    /// The topic name contains a wildcard character [MQTT-4.7.1-1].
    #[error("wildcards are not allowed")]
    Wildcard,
    /// A `#` is not alone in the last level ([MQTT-4.7.1-2]; 4.7.1-1 in MQTT 5.0).
    #[error("'#' must occupy an entire level and must be last")]
    MultiLevel,
    /// A `+` does not occupy an entire level ([MQTT-4.7.1-3]; 4.7.1-2 in MQTT 5.0).
    #[error("'+' must occupy an entire level")]
    SingleLevel,
    /// A shared subscription has no valid share name or no filter [MQTT-4.8.2-1], [MQTT-4.8.2-2].
    #[error("shared subscriptions must have the form $share/GROUP/FILTER")]
    Share,
}

/// Checks that `topic` may be published to.
///
/// # Errors
/// Returns the rule that the topic violates.
pub fn check_topic(topic: &str) -> Result<(), TopicError> {
    // The compiler vectorizes this to check all eight bytes of a chunk together.
    let is_plain = |byte: u8| text::is_plain_byte(byte) & (byte != b'+') & (byte != b'#');
    let are_plain = |some: &[u8; 8]| some.iter().fold(true, |all, byte| all & is_plain(*byte));
    let is_plain_ascii = match topic.as_bytes().last_chunk() {
        // The last chunk overlaps the others, so that no trailing bytes are left over.
        Some(last) => are_plain(last) && topic.as_bytes().as_chunks().0.iter().all(are_plain),
        None => topic.bytes().all(is_plain),
    };
    if is_plain_ascii && !topic.is_empty() && topic.len() <= TOPIC_BYTES_MAX {
        return Ok(());
    }
    check_unusual_topic(topic)
}

/// Slow path for topics that are invalid or not plain ASCII.
#[inline(never)]
fn check_unusual_topic(topic: &str) -> Result<(), TopicError> {
    check_text(topic)?;
    if topic.contains(['+', '#']) {
        return Err(TopicError::Wildcard);
    }
    Ok(())
}

/// Checks that `filter` may be subscribed to. For a shared filter (`$share/GROUP/FILTER`), the share name is checked
/// too.
///
/// # Errors
/// Returns the rule that the filter violates.
pub fn check_filter(filter: &str) -> Result<(), TopicError> {
    check_text(filter)?;
    split_shared(filter)?;
    let mut levels = filter.split('/').peekable();
    while let Some(level) = levels.next() {
        if level.contains('#') && (level != "#" || levels.peek().is_some()) {
            return Err(TopicError::MultiLevel);
        }
        if level.contains('+') && level != "+" {
            return Err(TopicError::SingleLevel);
        }
    }
    Ok(())
}

fn check_text(text: &str) -> Result<(), TopicError> {
    if text.is_empty() {
        return Err(TopicError::Empty);
    }
    if text.len() > TOPIC_BYTES_MAX {
        return Err(TopicError::TooLong);
    }
    if text::is_clean(text) {
        return Ok(());
    }
    Err(if text.contains('\0') { TopicError::Nul } else { TopicError::Character })
}

/// Splits `$share/GROUP/FILTER` into its group and filter. Returns `None` if the filter is not shared.
///
/// # Errors
/// Returns [`TopicError::Share`] if the group or filter is missing, or the group contains a wildcard (MQTT 5.0, 4.8.2).
pub fn split_shared(filter: &str) -> Result<Option<(&str, &str)>, TopicError> {
    let Some(rest) = filter.strip_prefix(SHARE) else {
        return Ok(None);
    };
    match rest.split_once('/') {
        Some((group, inner)) if !group.is_empty() && !inner.is_empty() && !group.contains(['+', '#']) => {
            Ok(Some((group, inner)))
        }
        _ => Err(TopicError::Share),
    }
}

/// Returns true if a valid, unshared `filter` matches a valid `topic`. Filters that begin with a wildcard do not match
/// topics that begin with `$` [MQTT-4.7.2-1].
#[must_use]
pub fn matches(filter: &str, topic: &str) -> bool {
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    // Levels are short, and searching for a byte has much less setup overhead than searching for a `char`.
    let [levels, mut names] = [filter, topic].map(|text| text.as_bytes().split(|byte| *byte == b'/'));
    for level in levels {
        if level == b"#" {
            return true; // `a/#` matches `a` too (4.7.1.2)
        }
        match names.next() {
            Some(name) if level == b"+" || level == name => {}
            _ => return false,
        }
    }
    names.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_byte_is_detected_at_any_offset() {
        for (before, after) in (0..20).flat_map(|before| (0..20).map(move |after| (before, after))) {
            let is_valid =
                |letter| check_topic(&format!("{}{letter}{}", "a".repeat(before), "a".repeat(after))).is_ok();
            assert_eq!(['+', '#', '\0', 'é'].map(is_valid), [false, false, false, true], "{before} {after}");
        }
    }

    #[test]
    fn invalid_topics_and_filters_report_specific_error() {
        for good in ["a", "/", "//", "é", "$é", "a b", "$SYS/x", "a//b"] {
            check_topic(good).unwrap();
            check_filter(good).unwrap();
        }
        assert_eq!(check_topic(""), Err(TopicError::Empty));
        assert_eq!(check_topic("a\0"), Err(TopicError::Nul));
        for bad in ["a\tb", "a\u{9f}", "\u{ffff}"] {
            assert_eq!((check_topic(bad), check_filter(bad)), (Err(TopicError::Character), Err(TopicError::Character)));
        }
        assert_eq!(check_topic("é/#"), Err(TopicError::Wildcard));
        assert_eq!(check_topic("a/+"), Err(TopicError::Wildcard));
        assert_eq!(check_topic(&"x".repeat(65_536)), Err(TopicError::TooLong));
        for bad in ["a/#/b", "#/", "a#", "##"] {
            assert_eq!(check_filter(bad), Err(TopicError::MultiLevel), "{bad}");
        }
        for bad in ["a+/b", "++", "+a"] {
            assert_eq!(check_filter(bad), Err(TopicError::SingleLevel), "{bad}");
        }
        for bad in ["$share/", "$share/g", "$share/g/", "$share//x", "$share/+/x", "$share/a#/x"] {
            assert_eq!(check_filter(bad), Err(TopicError::Share), "{bad}");
        }
        assert_eq!(split_shared("$share/g//x"), Ok(Some(("g", "/x"))));
    }

    #[test]
    fn wildcard_matching_follows_spec() {
        for (filter, topic) in [
            ("sport/tennis/player1/#", "sport/tennis/player1"),
            ("sport/tennis/player1/#", "sport/tennis/player1/score/wimbledon"),
            ("sport/#", "sport"),
            ("#", "a/b"),
            ("+", "a"),
            ("+/+", "/finance"),
            ("/+", "/finance"),
            ("sport/+", "sport/"),
            ("$SYS/#", "$SYS/broker"),
            ("+/#", "a"),
        ] {
            assert!(matches(filter, topic), "{filter} {topic}");
        }
        for (filter, topic) in
            [("sport/+", "sport"), ("+", "/finance"), ("#", "$SYS/x"), ("+/x", "$SYS/x"), ("a/b", "a/b/"), ("a", "A")]
        {
            assert!(!matches(filter, topic), "{filter} {topic}");
        }
    }
}
