//! This crate's limits and the reasons for them.

/// Largest remaining length that fits in four bytes (MQTT 5.0, 1.5.5).
pub const REMAINING_LENGTH_MAX: u32 = 268_435_455;

/// Largest variable byte integer.
pub const VARINT_MAX: u32 = 268_435_455;

/// Maximum number of filters in one SUBSCRIBE or UNSUBSCRIBE. The specification sets no limit; this one keeps the count
/// within 16 bits and the SUBACK small. A packet with more filters is rejected with 0x97 (quota exceeded).
pub const FILTERS_MAX: u16 = u16::MAX;

/// Maximum length in bytes of a string or binary field, imposed by its two-byte length prefix (MQTT 5.0, 1.5.4 and
/// 1.5.6).
pub const FIELD_BYTES_MAX: usize = 65_535;

/// Maximum length of a packet in bytes, including its fixed header.
pub const PACKET_BYTES_MAX: u32 = REMAINING_LENGTH_MAX + 5;
