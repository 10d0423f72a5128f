//! Message IDs that let a remote detect duplicates.

use primer::Delivery;
use primer_broker::bridging::LoopMark;

/// A 128-bit ID that is the same for every delivery of a message: after a crash, on another node and in later versions
/// of Primer. Displayed as a UUID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MessageUuid(u128);

impl MessageUuid {
    /// Returns the ID of a message in an outbox.
    ///
    /// A publish's mark survives dumps and dead-lettering, and its number increases, which keeps indexes compact. A
    /// rule may have copied a mark or pushed a message without one, in which case the message's position in the queue
    /// is used instead.
    pub(super) fn of(delivery: &Delivery) -> Self {
        let content = fnv([delivery.topic().as_bytes(), delivery.payload()]);
        let mark = LoopMark::of(delivery.message().properties()).filter(|_| delivery.sent().hops == 0);
        let Some((origin, number)) = mark.map(|mark| mark.id()) else {
            let place = fnv([delivery.queue().as_bytes(), &delivery.serial()]);
            return Self(u128::from(place) << 64 | u128::from(content ^ delivery.time_unix_ms()));
        };
        let origin = fnv([origin.as_str().as_bytes()]) >> 32;
        Self(u128::from(origin) << 96 | u128::from(number) << 32 | u128::from(content >> 32))
    }
}

impl std::fmt::Display for MessageUuid {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let bits = |skipped: u32, count: u32| (self.0 << skipped >> (128 - count)) as u64;
        write!(
            f,
            "{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
            bits(0, 32),
            bits(32, 16),
            bits(48, 16),
            bits(64, 16),
            bits(80, 48)
        )
    }
}

/// 64-bit FNV-1a. Unlike the standard library's hashers, it is stable across machines and versions.
fn fnv<const N: usize>(parts: [&[u8]; N]) -> u64 {
    let bytes = parts.into_iter().flatten();
    bytes.fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_and_uuid_format_are_stable() {
        assert_eq!(fnv([b"foo", b"bar"]), 0x8594_4171_F739_67E8); // from the authors' test vectors
        let id = MessageUuid(0x0123_4567_89AB_CDEF_0011_2233_4455_6677);
        assert_eq!(id.to_string(), "01234567-89ab-cdef-0011-223344556677");
    }
}
