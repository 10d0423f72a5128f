//! Handles incoming publishes that exceed `mqtt.max_packet_size`. The link skips their bytes and acknowledges a
//! stand-in. Otherwise the remote would resend the packet on every connection and block everything else.

use primer_mqtt::Version;

/// A publish to skip.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct OversizedPublish {
    pub(super) topic: String,
    /// Length of the whole packet.
    pub(super) len: usize,
    /// A small publish with the same QoS and packet ID.
    pub(super) stand_in: Vec<u8>,
}

/// Parses the start of a PUBLISH (MQTT 5.0, 3.3). Returns `None` until the packet ID has arrived.
pub(super) fn read(bytes: &[u8], version: Version) -> Option<OversizedPublish> {
    let (first, rest) = bytes.split_first()?;
    let (digits, rest) = rest.split_at(rest.iter().take(4).position(|byte| *byte < 0x80)? + 1);
    let remaining = digits.iter().rfold(0, |sum, digit| sum << 7 | usize::from(digit & 0x7F));
    let (topic_len, rest) = rest.split_first_chunk()?;
    let (topic, rest) = rest.split_at_checked(u16::from_be_bytes(*topic_len).into())?;
    let id = rest.get(..if first & 0x06 == 0 { 0 } else { 2 })?;
    let body = [&[0, 1, b'x'], id, &[0][..usize::from(version.is_v5())]].concat();
    Some(OversizedPublish {
        topic: String::from_utf8_lossy(topic).into_owned(),
        len: 1 + digits.len() + remaining,
        stand_in: [&[*first, body.len() as u8], &body[..]].concat(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stand_in_preserves_flags_and_packet_id() {
        let head = [0x3A, 0x80, 0x80, 0x01, 0, 2, b'f', b'w', 0, 7];
        assert!((0..head.len()).all(|len| read(&head[..len], Version::V5).is_none()));
        let stand_in = vec![0x3A, 6, 0, 1, b'x', 0, 7, 0];
        assert_eq!(read(&head, Version::V5), Some(OversizedPublish { topic: "fw".to_owned(), len: 16_388, stand_in }));
    }
}
