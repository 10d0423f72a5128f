//! Note of a delayed message, which is its key in the queue `$delayed`.

/// Flag of a retained message in a note. The two lowest bits are the QoS.
const RETAIN: u8 = 4;

/// Encodes the beginning of the note of a delayed message: u8 flags.
#[must_use]
pub fn delayed_note(qos: u8, retain: bool) -> Vec<u8> {
    vec![qos | if retain { RETAIN } else { 0 }]
}
