//! The note attached to a delayed message, stored as its key in the `$delayed` queue.

/// The retain flag in a note. The two lowest bits hold the QoS.
const RETAIN: u8 = 4;

/// Encodes the start of a delayed message's note, which is one byte of flags.
#[must_use]
pub fn delayed_note(qos: u8, retain: bool) -> Vec<u8> {
    vec![qos | if retain { RETAIN } else { 0 }]
}
