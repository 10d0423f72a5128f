//! Publishes of the remote above `mqtt.max_packet_size`. The link skips the bytes, and acknowledges a stand-in. The
//! remote would otherwise send the packet again on each connection, and block everything else.

use primer_mqtt::Version;

/// Publish to skip.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Oversized {
    pub(super) topic: String,
    /// Length of the whole packet.
    pub(super) len: usize,
    /// Small publish with the same QoS and identifier.
    pub(super) stand_in: Vec<u8>,
}

/// Reads the beginning of a PUBLISH (MQTT 5.0, 3.3). Returns `None` until the identifier has arrived.
pub(super) fn read(bytes: &[u8], version: Version) -> Option<Oversized> {
    let (first, rest) = bytes.split_first()?;
    let (digits, rest) = rest.split_at(rest.iter().take(4).position(|byte| *byte < 0x80)? + 1);
    let remaining = digits.iter().rfold(0, |sum, digit| sum << 7 | usize::from(digit & 0x7F));
    let (topic_len, rest) = rest.split_first_chunk()?;
    let (topic, rest) = rest.split_at_checked(u16::from_be_bytes(*topic_len).into())?;
    let id = rest.get(..if first & 0x06 == 0 { 0 } else { 2 })?;
    let body = [&[0, 1, b'x'], id, &[0][..usize::from(version.is_v5())]].concat();
    Some(Oversized {
        topic: String::from_utf8_lossy(topic).into_owned(),
        len: 1 + digits.len() + remaining,
        stand_in: [&[*first, body.len() as u8], &body[..]].concat(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stand_in_has_the_flags_and_the_identifier() {
        let head = [0x3A, 0x80, 0x80, 0x01, 0, 2, b'f', b'w', 0, 7];
        assert!((0..head.len()).all(|len| read(&head[..len], Version::V5).is_none()));
        let stand_in = vec![0x3A, 6, 0, 1, b'x', 0, 7, 0];
        assert_eq!(read(&head, Version::V5), Some(Oversized { topic: "fw".to_owned(), len: 16_388, stand_in }));
    }
}
