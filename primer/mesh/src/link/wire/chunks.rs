//! Splits frames into chunks for transmission on a connection.
//!
//! ```text
//!  0  u16  length of the part, 1 to 16,384, little-endian
//!  2  u8   flags: 1 = last part of its frame, 2 = urgent frame
//!  3       the part
//! ```
//!
//! The chunks of an ordinary frame are sent in sequence, but chunks of urgent frames may be interleaved with them.

use super::{
    FrameContent, NAME, VERSION, WireError,
    frames::{FramePriority, decode, encode, frame_priority},
};
use crate::{
    limits::{CHUNK_BYTES_MAX, FRAME_BYTES_MAX},
    link::{frame::Frame, mesh::MeshValue},
};

const HEAD_BYTES: usize = 3;
const LAST: u8 = 1;
const URGENT: u8 = 2;

/// Buffers the frames waiting to be written to a connection.
#[derive(Debug)]
pub struct FrameEncoder {
    /// Chunks of urgent frames.
    urgent: Vec<u8>,
    /// Chunks of all other frames. The first `taken` bytes have already been handed out.
    ordinary: Vec<u8>,
    taken: usize,
    /// Offset in `ordinary` just past the last switch frame.
    switch_end: usize,
}

impl Default for FrameEncoder {
    fn default() -> Self {
        let urgent = NAME.iter().copied().chain([VERSION]).collect();
        Self { urgent, ordinary: Vec::new(), taken: 0, switch_end: 0 }
    }
}

impl FrameEncoder {
    /// Encodes and enqueues a frame.
    pub fn push<V: FrameContent, C: FrameContent>(&mut self, now_ms: u64, frame: &Frame<MeshValue<V>, C>) {
        let order = frame_priority(frame);
        let is_urgent =
            order == FramePriority::First || order == FramePriority::AfterSwitch && self.taken >= self.switch_end;
        let (out, flags) = if is_urgent { (&mut self.urgent, URGENT) } else { (&mut self.ordinary, 0) };
        let at = out.len();
        out.extend([0; HEAD_BYTES]);
        encode(now_ms, frame, out);
        let len = out.len() - at - HEAD_BYTES;
        if len <= CHUNK_BYTES_MAX {
            out[at..at + HEAD_BYTES].copy_from_slice(&head(len, flags | LAST));
            if order == FramePriority::Switch {
                self.switch_end = self.ordinary.len();
            }
            return;
        }
        let frame = out.split_off(at + HEAD_BYTES);
        out.truncate(at);
        for part in frame.chunks(CHUNK_BYTES_MAX) {
            let is_last = std::ptr::eq(part.as_ptr_range().end, frame.as_ptr_range().end);
            out.extend(head(part.len(), if is_last { flags | LAST } else { flags }));
            out.extend_from_slice(part);
        }
    }

    /// Moves the next chunks to `out`: all urgent chunks, then ordinary ones up to about `bytes_max`.
    pub fn take(&mut self, out: &mut Vec<u8>, bytes_max: usize) {
        out.append(&mut self.urgent);
        let waiting = self.ordinary.get(self.taken..).unwrap_or_default();
        let mut len = 0;
        while len < bytes_max
            && let Some([low, high]) = waiting.get(len..).and_then(<[u8]>::first_chunk)
        {
            len += HEAD_BYTES + usize::from(u16::from_le_bytes([*low, *high]));
        }
        out.extend_from_slice(waiting.get(..len).unwrap_or_default());
        self.taken += len;
        if self.taken == self.ordinary.len() {
            self.ordinary.clear();
            self.ordinary.shrink_to(bytes_max); // a large message is over
            self.taken = 0;
            self.switch_end = 0;
        } else if self.taken > self.ordinary.len() / 2 {
            self.switch_end = self.switch_end.saturating_sub(self.taken);
            self.ordinary.drain(..std::mem::take(&mut self.taken));
        }
    }

    /// Returns the number of buffered bytes.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.urgent.len() + self.ordinary.len() - self.taken
    }

    /// Returns true if nothing is buffered.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

const fn head(len: usize, flags: u8) -> [u8; HEAD_BYTES] {
    assert!(len <= CHUNK_BYTES_MAX, "a part must fit in its chunk");
    let [low, high] = (len as u16).to_le_bytes();
    [low, high, flags]
}

/// Reassembles frames from the bytes received on a connection.
#[derive(Debug, Default)]
pub struct Decoder {
    /// The start of an incomplete chunk.
    pending: Vec<u8>,
    /// Reassembly buffers for an ordinary frame and an urgent frame, in that order.
    parts: [Vec<u8>; 2],
    has_begun: bool,
}

impl Decoder {
    /// Consumes received bytes and appends any complete frames to `frames`.
    ///
    /// # Errors
    /// Fails if the bytes are invalid, in which case the connection must be closed.
    pub fn read<V: FrameContent, C: FrameContent>(
        &mut self,
        now_ms: u64,
        bytes: &[u8],
        frames: &mut Vec<Frame<MeshValue<V>, C>>,
    ) -> Result<(), WireError> {
        if self.pending.is_empty() {
            let used = self.read_chunks(now_ms, bytes, frames)?;
            self.pending.extend_from_slice(bytes.get(used..).unwrap_or_default());
            return Ok(());
        }
        let mut pending = std::mem::take(&mut self.pending);
        pending.extend_from_slice(bytes);
        let used = self.read_chunks(now_ms, &pending, frames)?;
        pending.drain(..used);
        self.pending = pending;
        Ok(())
    }

    /// Decodes all complete chunks and returns the number of bytes consumed.
    fn read_chunks<V: FrameContent, C: FrameContent>(
        &mut self,
        now_ms: u64,
        bytes: &[u8],
        frames: &mut Vec<Frame<MeshValue<V>, C>>,
    ) -> Result<usize, WireError> {
        let mut rest = bytes;
        if !self.has_begun {
            let Some((begin, after)) = rest.split_first_chunk::<8>() else {
                let is_possible = NAME.starts_with(rest.get(..rest.len().min(NAME.len())).unwrap_or_default());
                return if is_possible { Ok(0) } else { Err(WireError::Foreign) };
            };
            match begin {
                [name @ .., VERSION] if name == NAME => {}
                [name @ .., version] if name == NAME => return Err(WireError::Version(*version)),
                _ => return Err(WireError::Foreign),
            }
            self.has_begun = true;
            rest = after;
        }
        while let Some(([low, high, flags], after)) = rest.split_first_chunk::<HEAD_BYTES>()
            && let Some((part, after)) = after.split_at_checked(usize::from(u16::from_le_bytes([*low, *high])))
        {
            rest = after;
            let parts = &mut self.parts[usize::from(flags & URGENT != 0)];
            if flags & LAST == 0 {
                if parts.len() + part.len() > FRAME_BYTES_MAX {
                    return Err(WireError::TooLong);
                }
                parts.extend_from_slice(part);
                continue;
            }
            let frame = if parts.is_empty() {
                decode(now_ms, part)?
            } else {
                parts.extend_from_slice(part);
                decode(now_ms, &std::mem::take(parts))?
            };
            frames.extend(frame);
        }
        Ok(bytes.len() - rest.len())
    }
}
