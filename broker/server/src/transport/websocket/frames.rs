//! Server-side RFC 6455 framing: in-place decoding, and encoding.
//!
//! ```text
//! byte 0     fin, three reserved bits (no extension is ever agreed on), opcode (4 bits)
//! byte 1     masked (always set by a client), length (7 bits): 126 for two more bytes of length, 127 for eight
//! 4 bytes    the mask of a client's payload
//! ...        the payload
//! ```

use std::mem;

/// Maximum length in bytes of a frame header from a client.
const HEAD_BYTES_MAX: usize = 14;

/// Maximum payload in bytes of a control frame (RFC 6455, section 5.5).
const CONTROL_BYTES_MAX: u64 = 125;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Opcode {
    Continuation = 0,
    Text = 1,
    Binary = 2,
    Close = 8,
    Ping = 9,
    Pong = 10,
}

impl Opcode {
    fn of(byte: u8) -> Option<Self> {
        use Opcode::{Binary, Close, Continuation, Ping, Pong, Text};
        [Continuation, Text, Binary, Close, Ping, Pong].into_iter().find(|opcode| *opcode as u8 == byte & 0x0f)
    }

    fn is_control(self) -> bool {
        self as u8 >= 8
    }
}

/// A close frame's status code, or `None` if it has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CloseStatus(Option<u16>);

impl CloseStatus {
    pub(super) const NORMAL: Self = Self(Some(1000));
    const PROTOCOL_ERROR: Self = Self(Some(1002));
    const UNSUPPORTED_DATA: Self = Self(Some(1003));

    /// Reads the status code from a client's close frame. Returns an error if the frame is invalid.
    fn read(payload: &[u8]) -> Result<Self, &'static str> {
        let Some((code, reason)) = payload.split_first_chunk::<2>() else {
            return if payload.is_empty() {
                Ok(Self(None))
            } else {
                Err("WebSocket close frame has a truncated status code")
            };
        };
        let code = u16::from_be_bytes(*code);
        if !matches!(code, 1000..=1003 | 1007..=1014 | 3000..=4999) {
            return Err("WebSocket close frame has an invalid status code");
        }
        match std::str::from_utf8(reason) {
            Ok(_) => Ok(Self(Some(code))),
            Err(_) => Err("WebSocket close reason is not valid UTF-8"),
        }
    }

    pub(super) fn frame(self) -> Vec<u8> {
        match self.0 {
            Some(code) => control(Opcode::Close, &code.to_be_bytes()),
            None => control(Opcode::Close, &[]),
        }
    }
}

/// Why the client's data ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StreamEnd {
    /// The protocol violation, or `None` if the client closed normally.
    pub(super) fault: Option<&'static str>,
    /// The close frame to send back, with either the client's own status code or the code for the violation.
    pub(super) answer: CloseStatus,
}

impl StreamEnd {
    fn fault(why: &'static str) -> Self {
        Self { fault: Some(why), answer: CloseStatus::PROTOCOL_ERROR }
    }

    fn closed(answer: CloseStatus) -> Self {
        Self { fault: None, answer }
    }
}

/// Returns the header for an unfragmented frame of at most 65,535 bytes. Server frames are not masked.
pub(super) fn head(opcode: Opcode, payload_bytes: usize) -> FrameHeader {
    let first = 0x80 | opcode as u8;
    match u8::try_from(payload_bytes) {
        Ok(length @ ..=125) => FrameHeader { bytes: [first, length, 0, 0], len: 2 },
        _ => {
            let [high, low] = u16::try_from(payload_bytes).unwrap_or(u16::MAX).to_be_bytes();
            FrameHeader { bytes: [first, 126, high, low], len: 4 }
        }
    }
}

/// A frame header, as returned by [`head`].
#[derive(Debug)]
pub(super) struct FrameHeader {
    bytes: [u8; 4],
    len: usize,
}

impl std::ops::Deref for FrameHeader {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }
}

/// Builds a server control frame. The payload must be at most 125 bytes.
pub(super) fn control(opcode: Opcode, payload: &[u8]) -> Vec<u8> {
    let mut frame = head(opcode, payload.len()).to_vec();
    frame.extend_from_slice(payload);
    frame
}

/// Decodes a client's frames, which may arrive in chunks of any size.
#[derive(Debug, Default)]
pub(super) struct FrameDecoder {
    /// The frame header being read. The first `head_len` bytes have arrived.
    head: [u8; HEAD_BYTES_MAX],
    head_len: u8,
    /// Number of payload bytes remaining in the current frame. `mask` applies to the next bytes.
    left: u64,
    mask: [u8; 4],
    /// Type of the control frame whose payload is being read.
    control: Option<Opcode>,
    /// The control frame payload received so far.
    payload: Vec<u8>,
    /// True in the middle of a fragmented binary message.
    is_in_message: bool,
}

impl FrameDecoder {
    /// Moves the payload of data frames to the start of `bytes`. Returns that payload's length, the last ping's
    /// payload, and the end of the stream if it was reached. Nothing can be decoded after the end.
    pub(super) fn decode(&mut self, bytes: &mut [u8]) -> (usize, Option<Vec<u8>>, Option<StreamEnd>) {
        let mut at = 0;
        let mut kept = 0;
        let mut ping = None;
        while at < bytes.len() {
            if self.left == 0 {
                let Some(byte) = bytes.get(at).copied() else { break };
                at += 1;
                match self.push_header_byte(byte) {
                    Ok(true) if self.left == 0 => {} // complete, without a payload
                    Ok(_) => continue,
                    Err(end) => return (kept, ping, Some(end)),
                }
            }
            let rest = bytes.get_mut(at..).unwrap_or_default();
            let n = usize::try_from(self.left).unwrap_or(usize::MAX).min(rest.len());
            let payload = rest.get_mut(..n).unwrap_or_default();
            unmask(payload, &mut self.mask);
            self.left -= n as u64;
            let Some(opcode) = self.control else {
                bytes.copy_within(at..at + n, kept);
                at += n;
                kept += n;
                continue;
            };
            self.payload.extend_from_slice(payload);
            at += n;
            if self.left > 0 {
                continue;
            }
            self.control = None;
            let payload = mem::take(&mut self.payload);
            match opcode {
                Opcode::Ping => ping = Some(payload),
                Opcode::Close => {
                    return (
                        kept,
                        ping,
                        Some(CloseStatus::read(&payload).map_or_else(StreamEnd::fault, StreamEnd::closed)),
                    );
                }
                _ => {}
            }
        }
        (kept, ping, None)
    }

    /// Adds a byte to the frame header. Returns true if the header is complete.
    fn push_header_byte(&mut self, byte: u8) -> Result<bool, StreamEnd> {
        if let Some(place) = self.head.get_mut(usize::from(self.head_len)) {
            *place = byte;
            self.head_len += 1;
        }
        let [first, second, rest @ ..] = &self.head;
        match self.head_len {
            1 => return Self::check_first(*first, self.is_in_message).map(|()| false),
            2 if second & 0x80 == 0 => return Err(StreamEnd::fault("WebSocket frame from client must be masked")),
            _ => {}
        }
        let (length_bytes, length) = match second & 0x7f {
            126 => (2, u64::from(u16::from_be_bytes([rest[0], rest[1]]))),
            127 => (8, rest.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))),
            short => (0, u64::from(short)),
        };
        if usize::from(self.head_len) < 2 + length_bytes + 4 {
            return Ok(false);
        }
        self.head_len = 0;
        if (length_bytes == 2 && length < 126) || (length_bytes == 8 && length <= u64::from(u16::MAX)) {
            return Err(StreamEnd::fault("WebSocket frame length is not minimally encoded"));
        }
        if length >> 63 != 0 {
            return Err(StreamEnd::fault("invalid WebSocket frame length"));
        }
        let mask = rest.get(length_bytes..).and_then(|rest| rest.first_chunk());
        self.mask = mask.copied().unwrap_or_default();
        self.left = length;
        let is_last = first & 0x80 != 0;
        let opcode = Opcode::of(*first).filter(|opcode| opcode.is_control());
        self.control = opcode;
        match opcode {
            Some(_) if length > CONTROL_BYTES_MAX => Err(StreamEnd::fault("WebSocket control frame exceeds 125 bytes")),
            Some(_) => Ok(true),
            None => {
                self.is_in_message = !is_last;
                Ok(true)
            }
        }
    }

    /// Checks the first byte of a frame header.
    fn check_first(first: u8, is_in_message: bool) -> Result<(), StreamEnd> {
        if first & 0x70 != 0 {
            return Err(StreamEnd::fault("WebSocket frame has reserved bits set, but no extension was negotiated"));
        }
        match Opcode::of(first) {
            None => Err(StreamEnd::fault("unknown WebSocket opcode")),
            Some(Opcode::Text) => {
                let fault = Some("received a WebSocket text frame, but MQTT requires binary frames [MQTT-6.0.0-1]");
                Err(StreamEnd { fault, answer: CloseStatus::UNSUPPORTED_DATA })
            }
            Some(Opcode::Binary) if is_in_message => {
                Err(StreamEnd::fault("expected a WebSocket continuation frame, but received a new message"))
            }
            Some(Opcode::Continuation) if !is_in_message => {
                Err(StreamEnd::fault("unexpected WebSocket continuation frame"))
            }
            Some(opcode) if opcode.is_control() && first & 0x80 == 0 => {
                Err(StreamEnd::fault("WebSocket control frame must not be fragmented"))
            }
            Some(_) => Ok(()),
        }
    }
}

/// Unmasks a payload, and rotates the mask for the next byte.
fn unmask(payload: &mut [u8], mask: &mut [u8; 4]) {
    let key = u32::from_ne_bytes(*mask);
    let (quads, rest) = payload.as_chunks_mut::<4>();
    for quad in quads {
        *quad = (u32::from_ne_bytes(*quad) ^ key).to_ne_bytes();
    }
    for (byte, key) in rest.iter_mut().zip(&*mask) {
        *byte ^= key;
    }
    mask.rotate_left(rest.len());
}

#[cfg(test)]
mod tests;
