//! Limits for the command-line clients.

use std::time::Duration;

/// Bytes read from the connection at a time.
pub(crate) const READ_BYTES: usize = 64 * 1024;

/// Reading from standard input pauses while more than this many bytes are unsent.
pub(crate) const UNSENT_BYTES_MAX: usize = 256 * 1024;

/// Lines read ahead from standard input.
pub(crate) const LINES_AHEAD: usize = 64;

/// Maximum payload size in bytes. The topic and properties reduce the space available in a packet, so the encoder
/// checks the exact size.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 268_435_455;

/// Delay between a lost connection and the next attempt, as in mosquitto_sub.
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// How long to wait for the broker to close the connection after DISCONNECT.
pub(crate) const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of in-flight publishes.
pub(crate) const INFLIGHT_MAX: u16 = 20;
