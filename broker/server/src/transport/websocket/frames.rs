//! Frames of RFC 6455 on the server side: decoding in place, and encoding.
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

/// Status code of a close frame; `None` for a frame without one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Close(Option<u16>);

impl Close {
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

/// End of the data from a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct End {
    /// Rule that the client has broken; `None` if the client has closed.
    pub(super) fault: Option<&'static str>,
    /// Close frame for the client, with the client's own status code or the code of the fault.
    pub(super) answer: Close,
}

impl End {
    fn fault(why: &'static str) -> Self {
        Self { fault: Some(why), answer: Close::PROTOCOL_ERROR }
    }

    fn closed(answer: Close) -> Self {
        Self { fault: None, answer }
    }
}

/// Returns the header of an unfragmented frame with at most 65,535 bytes. Frames from a server have no mask.
pub(super) fn head(opcode: Opcode, payload_bytes: usize) -> Head {
    let first = 0x80 | opcode as u8;
    match u8::try_from(payload_bytes) {
        Ok(length @ ..=125) => Head { bytes: [first, length, 0, 0], len: 2 },
        _ => {
            let [high, low] = u16::try_from(payload_bytes).unwrap_or(u16::MAX).to_be_bytes();
            Head { bytes: [first, 126, high, low], len: 4 }
        }
    }
}

/// Frame header, as returned by [`head`].
#[derive(Debug)]
pub(super) struct Head {
    bytes: [u8; 4],
    len: usize,
}

impl std::ops::Deref for Head {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }
}

/// Returns a control frame from the server. The payload must have at most 125 bytes.
pub(super) fn control(opcode: Opcode, payload: &[u8]) -> Vec<u8> {
    let mut frame = head(opcode, payload.len()).to_vec();
    frame.extend_from_slice(payload);
    frame
}

/// Decoder for a client's frames, which may arrive in pieces of any size.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    /// Frame header that is being read. The first `head_len` bytes have arrived.
    head: [u8; HEAD_BYTES_MAX],
    head_len: u8,
    /// Number of bytes that are missing from the payload of the present frame. `mask` is the mask for the next bytes.
    left: u64,
    mask: [u8; 4],
    /// Type of the control frame whose payload is being read.
    control: Option<Opcode>,
    /// Payload of the control frame so far.
    payload: Vec<u8>,
    /// True while a binary message has begun and not ended.
    is_in_message: bool,
}

impl Decoder {
    /// Moves the payload of data frames to the start of `bytes`. Returns the length of this payload, the payload of the
    /// last ping, and the end if it has arrived. After the end, there is nothing to decode.
    pub(super) fn decode(&mut self, bytes: &mut [u8]) -> (usize, Option<Vec<u8>>, Option<End>) {
        let mut at = 0;
        let mut kept = 0;
        let mut ping = None;
        while at < bytes.len() {
            if self.left == 0 {
                let Some(byte) = bytes.get(at).copied() else { break };
                at += 1;
                match self.take_head_byte(byte) {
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
                    return (kept, ping, Some(Close::read(&payload).map_or_else(End::fault, End::closed)));
                }
                _ => {}
            }
        }
        (kept, ping, None)
    }

    /// Adds a byte to the frame header. Returns true if the header is complete.
    fn take_head_byte(&mut self, byte: u8) -> Result<bool, End> {
        if let Some(place) = self.head.get_mut(usize::from(self.head_len)) {
            *place = byte;
            self.head_len += 1;
        }
        let [first, second, rest @ ..] = &self.head;
        match self.head_len {
            1 => return Self::check_first(*first, self.is_in_message).map(|()| false),
            2 if second & 0x80 == 0 => return Err(End::fault("WebSocket frame from client must be masked")),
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
            return Err(End::fault("WebSocket frame length is not minimally encoded"));
        }
        if length >> 63 != 0 {
            return Err(End::fault("invalid WebSocket frame length"));
        }
        let mask = rest.get(length_bytes..).and_then(|rest| rest.first_chunk());
        self.mask = mask.copied().unwrap_or_default();
        self.left = length;
        let is_last = first & 0x80 != 0;
        let opcode = Opcode::of(*first).filter(|opcode| opcode.is_control());
        self.control = opcode;
        match opcode {
            Some(_) if length > CONTROL_BYTES_MAX => Err(End::fault("WebSocket control frame exceeds 125 bytes")),
            Some(_) => Ok(true),
            None => {
                self.is_in_message = !is_last;
                Ok(true)
            }
        }
    }

    /// Checks the first byte of a frame header.
    fn check_first(first: u8, is_in_message: bool) -> Result<(), End> {
        if first & 0x70 != 0 {
            return Err(End::fault("WebSocket frame has reserved bits set, but no extension was negotiated"));
        }
        match Opcode::of(first) {
            None => Err(End::fault("unknown WebSocket opcode")),
            Some(Opcode::Text) => {
                let fault = Some("received a WebSocket text frame, but MQTT requires binary frames [MQTT-6.0.0-1]");
                Err(End { fault, answer: Close::UNSUPPORTED_DATA })
            }
            Some(Opcode::Binary) if is_in_message => {
                Err(End::fault("expected a WebSocket continuation frame, but received a new message"))
            }
            Some(Opcode::Continuation) if !is_in_message => Err(End::fault("unexpected WebSocket continuation frame")),
            Some(opcode) if opcode.is_control() && first & 0x80 == 0 => {
                Err(End::fault("WebSocket control frame must not be fragmented"))
            }
            Some(_) => Ok(()),
        }
    }
}

/// Removes the mask from a payload, and rotates the mask for the byte that comes next.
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
