//! Wire format of the frames exchanged between nodes. `docs/protocol.md` describes every field.
//!
//! A [`FrameEncoder`] buffers the frames for one connection, and a [`Decoder`] reads them at the other end. A frame
//! consists of a kind, a Protocol Buffers header, and content in an encoding defined by the host ([`FrameContent`]).
//! Frames are sent in chunks of at most 16 KiB, so heartbeats can be interleaved with the chunks of a large message.
//!
//! Readers ignore unknown frame kinds and header fields, which keeps adjacent versions compatible.

mod chunks;
mod frames;
mod heads;
#[cfg(test)]
mod tests;

pub use self::chunks::{Decoder, FrameEncoder};

/// The host-defined part of a frame: a row's value or a message.
///
/// Times are sent as the time remaining, because clocks differ between nodes. `now_ms` is the host's local time.
pub trait FrameContent: Sized {
    /// Appends the encoded content to `out`.
    fn encode(&self, now_ms: u64, out: &mut Vec<u8>);

    /// Decodes the content, or returns `None` if the bytes are invalid.
    fn decode(now_ms: u64, bytes: &[u8]) -> Option<Self>;
}

/// Another node sent invalid data. The connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The stream does not start with the protocol name.
    #[error("peer is not a Primer node")]
    Foreign,
    /// The other node uses an incompatible version of the protocol.
    #[error("incompatible cluster protocol version {0} (this node uses version {VERSION})")]
    Version(u8),
    /// A frame is longer than [`FRAME_BYTES_MAX`](crate::limits::FRAME_BYTES_MAX).
    #[error("frame exceeds {} MiB", crate::limits::FRAME_BYTES_MAX >> 20)]
    TooLong,
    /// A frame of the given kind is malformed.
    #[error("malformed frame of type {0}")]
    Damaged(u8),
}

/// The protocol version. Nodes with different versions reject each other. Adding a kind of frame or row that other
/// nodes can safely ignore does not require a new version.
pub const VERSION: u8 = 7;

/// Magic bytes that start each direction of a connection, followed by the version.
const NAME: &[u8; 7] = b"PrimerM";
