//! Encoding of frames between nodes. `docs/protocol.md` describes every field.
//!
//! An [`Encoder`] collects the frames for one connection, and a [`Decoder`] reads them at the other end. A frame has a
//! kind, a head in the encoding of Protocol Buffers, and a content whose encoding the host program defines
//! ([`Content`]). Frames travel in chunks of at most 16 KiB. Heartbeats pass between the chunks of a large message.
//!
//! Readers ignore kinds of frames and fields of heads that they do not know, so that neighbouring versions understand
//! each other.

mod chunks;
mod frames;
mod heads;
#[cfg(test)]
mod tests;

pub use self::chunks::{Decoder, Encoder};

/// Part of a frame that the host program defines: the value of a row, or a message.
///
/// Times travel as the time that is left, because the clocks of two nodes differ. `now_ms` is the host's own time.
pub trait Content: Sized {
    /// Appends the encoded content to `out`.
    fn encode(&self, now_ms: u64, out: &mut Vec<u8>);

    /// Decodes a content; `None` if the bytes are invalid.
    fn decode(now_ms: u64, bytes: &[u8]) -> Option<Self>;
}

/// Invalid bytes from another node. The connection has to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The connection does not begin with the name of the protocol.
    #[error("peer is not a Primer node")]
    Foreign,
    /// The other node uses an incompatible version of the protocol.
    #[error("incompatible cluster protocol version {0} (this node uses version {VERSION})")]
    Version(u8),
    /// A frame is longer than [`FRAME_BYTES_MAX`](crate::limits::FRAME_BYTES_MAX).
    #[error("frame exceeds {} MiB", crate::limits::FRAME_BYTES_MAX >> 20)]
    TooLong,
    /// The bytes of a frame are invalid.
    #[error("malformed frame of type {0}")]
    Damaged(u8),
}

/// Version of the protocol. Nodes of different versions refuse each other. A new kind of frame or row that other nodes
/// may ignore needs no new version.
pub const VERSION: u8 = 7;

/// First bytes of each direction of a connection. The version follows.
const NAME: &[u8; 7] = b"PrimerM";
