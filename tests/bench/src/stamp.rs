//! The stamp at the start of each payload, holding the message's sender, sequence number and due time.
//!
//! | bytes | field | |
//! |---|---|---|
//! | 0-3 | run | a random number per run, little-endian; distinguishes messages of this run from others |
//! | 4-7 | publisher | index of the publisher in the run |
//! | 8-15 | sequence | number of the message at its publisher, from 0 |
//! | 16-23 | due | nanoseconds since the Unix epoch at which the message was due |
//! | 24-27 | check | hash of all other fields; detects damaged payloads and payloads of other programs |
//!
//! The rest of the payload is filler. The stamp records when the message was *due*, not when it was actually sent. If a
//! broker stalls for a second, the delay shows up in the latency of every message due during that second, which avoids
//! coordinated omission.
//!
//! A JSON payload holds the same bytes in hexadecimal, in its first field.

/// Size of a binary stamp in bytes.
const STAMP_BYTES: usize = 28;

/// The parts of a JSON payload before and after the stamp.
const JSON_PREFIX: &[u8] = br#"{"stamp":""#;
const JSON_SUFFIX: &[u8] = br#"","celsius":21.5}"#;

/// The format of the payloads that publishers send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PayloadFormat {
    /// A binary stamp, padded with letters.
    Binary,
    /// A sensor reading that a rule can parse, padded with spaces: `{"stamp":"...","celsius":21.5}`.
    Json,
}

impl PayloadFormat {
    /// Returns the size of a payload without padding.
    pub(crate) const fn min_bytes(self) -> usize {
        match self {
            Self::Binary => STAMP_BYTES,
            Self::Json => JSON_PREFIX.len() + 2 * STAMP_BYTES + JSON_SUFFIX.len(),
        }
    }

    /// Returns a payload of `len` bytes with a placeholder for the stamp.
    pub(crate) fn template(self, len: usize) -> Vec<u8> {
        match self {
            Self::Binary => (b'a'..=b'z').cycle().take(len).collect(),
            Self::Json => {
                let mut payload = [JSON_PREFIX, &[b'0'; 2 * STAMP_BYTES], JSON_SUFFIX].concat();
                payload.resize(len, b' ');
                payload
            }
        }
    }

    /// Writes a stamp into a [template](Self::template), unless the template is too short.
    #[inline]
    pub(crate) fn write_stamp(self, stamp: &Stamp, payload: &mut [u8]) {
        if payload.len() < self.min_bytes() {
            return;
        }
        match self {
            Self::Binary => payload[..STAMP_BYTES].copy_from_slice(&stamp.to_bytes()),
            Self::Json => {
                let (pairs, _) = payload[JSON_PREFIX.len()..].as_chunks_mut();
                for (pair, byte) in pairs.iter_mut().zip(stamp.to_bytes()) {
                    *pair = [byte >> 4, byte & 0xF].map(|digit| b"0123456789abcdef"[usize::from(digit)]);
                }
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) run: u32,
    pub(crate) publisher: u32,
    pub(crate) sequence: u64,
    pub(crate) due_ns: u64,
}

impl Stamp {
    /// Reads the stamp from a payload in either format; returns `None` if there is no valid stamp.
    #[inline]
    pub(crate) fn read(payload: &[u8]) -> Option<Self> {
        Self::read_binary(payload).or_else(|| Self::read_json(payload))
    }

    fn read_json(payload: &[u8]) -> Option<Self> {
        let (pairs, _) = payload.strip_prefix(JSON_PREFIX)?.get(..2 * STAMP_BYTES)?.as_chunks::<2>();
        let mut bytes = [0; STAMP_BYTES];
        for (byte, pair) in bytes.iter_mut().zip(pairs) {
            *byte = u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok()?;
        }
        Self::read_binary(&bytes)
    }

    #[inline]
    fn read_binary(payload: &[u8]) -> Option<Self> {
        let (run, rest) = payload.split_first_chunk()?;
        let (publisher, rest) = rest.split_first_chunk()?;
        let (sequence, rest) = rest.split_first_chunk()?;
        let (due_ns, rest) = rest.split_first_chunk()?;
        let (check, _) = rest.split_first_chunk()?;
        let stamp = Self {
            run: u32::from_le_bytes(*run),
            publisher: u32::from_le_bytes(*publisher),
            sequence: u64::from_le_bytes(*sequence),
            due_ns: u64::from_le_bytes(*due_ns),
        };
        (u32::from_le_bytes(*check) == stamp.check()).then_some(stamp)
    }

    #[inline]
    pub(crate) fn to_bytes(self) -> [u8; STAMP_BYTES] {
        let mut bytes = [0; STAMP_BYTES];
        bytes[..4].copy_from_slice(&self.run.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.publisher.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.due_ns.to_le_bytes());
        bytes[24..].copy_from_slice(&self.check().to_le_bytes());
        bytes
    }

    #[inline]
    fn check(self) -> u32 {
        // Odd multipliers spread each field; the high half of a product depends on all lower bits.
        let who = (u64::from(self.run) << 32 | u64::from(self.publisher)) ^ 0x5072_696D_6572_4D51;
        let mixed = who.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(32) ^ self.sequence;
        let mixed = mixed.wrapping_mul(0xC2B2_AE3D_27D4_EB4F).rotate_left(32) ^ self.due_ns;
        let [a, b, c, d, ..] = mixed.wrapping_mul(0x1656_67B1_9E37_79F9).to_be_bytes();
        u32::from_be_bytes([a, b, c, d])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamp_round_trips() {
        let stamp = Stamp { run: 7, publisher: 0xFFFF_FFFE, sequence: u64::MAX - 1, due_ns: 1 << 60 };
        assert_eq!(Stamp::read(&[&stamp.to_bytes()[..], b"filler"].concat()), Some(stamp));
        assert_eq!(Stamp::read(&stamp.to_bytes()[..STAMP_BYTES - 1]), None);
    }

    #[test]
    fn json_payload_is_valid_json_with_stamp() {
        let stamp = Stamp { run: 7, publisher: 0xFFFF_FFFE, sequence: u64::MAX - 1, due_ns: 1 << 60 };
        for len in [PayloadFormat::Json.min_bytes(), 200] {
            let mut payload = PayloadFormat::Json.template(len);
            PayloadFormat::Json.write_stamp(&stamp, &mut payload);
            assert_eq!((Stamp::read(&payload), payload.len()), (Some(stamp), len));
            assert_eq!(serde_json::from_slice::<serde_json::Value>(&payload).unwrap()["celsius"], 21.5);
            payload[JSON_PREFIX.len()] = b'f';
            assert_eq!(Stamp::read(&payload), None);
        }
    }

    #[test]
    fn foreign_or_corrupt_payload_has_no_stamp() {
        assert_eq!(Stamp::read(br#"{"temperature": 21.5, "unit": "celsius"}"#), None);
        assert_eq!(Stamp::read(&[0; 64]), None);
        let bytes = Stamp { run: 1, publisher: 2, sequence: 3, due_ns: 4 }.to_bytes();
        for at in 0..STAMP_BYTES {
            let mut damaged = bytes;
            damaged[at] ^= 1;
            assert_eq!(Stamp::read(&damaged), None, "byte {at}");
        }
    }
}
