//! Tests frames split into chunks of any size, and each RFC 6455 rule that a client can violate.

use super::*;

/// Builds a client frame.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let mask = [0x11, 0xa2, 0x33, 0xc4];
    let mut bytes = vec![first];
    match payload.len() {
        short @ ..=125 => bytes.push(0x80 | u8::try_from(short).unwrap()),
        medium @ 126..=0xffff => {
            bytes.push(0x80 | 126);
            bytes.extend(u16::try_from(medium).unwrap().to_be_bytes());
        }
        long => {
            bytes.push(0x80 | 127);
            bytes.extend((long as u64).to_be_bytes());
        }
    }
    bytes.extend(mask);
    bytes.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, key)| byte ^ key));
    bytes
}

/// Decodes the bytes in chunks of the given length.
fn decode(bytes: &[u8], piece: usize) -> (Vec<u8>, Vec<Vec<u8>>, Option<StreamEnd>) {
    let mut decoder = FrameDecoder::default();
    let mut data = Vec::new();
    let mut pings = Vec::new();
    for piece in bytes.chunks(piece) {
        let mut piece = piece.to_vec();
        let (kept, ping, end) = decoder.decode(&mut piece);
        data.extend_from_slice(&piece[..kept]);
        pings.extend(ping);
        if end.is_some() {
            return (data, pings, end);
        }
    }
    (data, pings, None)
}

fn fault(bytes: &[u8]) -> (&'static str, CloseStatus) {
    let (data, _, end) = decode(bytes, bytes.len());
    assert!(data.is_empty(), "no data from an invalid frame may be passed on");
    let end = end.unwrap();
    assert_eq!(decode(bytes, 1).2, Some(end.clone()), "one byte at a time");
    (end.fault.unwrap(), end.answer)
}

#[test]
fn decoding_is_independent_of_chunk_size() {
    let long: Vec<u8> = (0..70_000_u32).map(|n| u8::try_from(n % 251).unwrap()).collect();
    let mut bytes = frame(0x82, b"one");
    bytes.extend(frame(0x02, b"two "));
    bytes.extend(frame(0x89, b"are you there"));
    bytes.extend(frame(0x00, b""));
    bytes.extend(frame(0x80, b"parts"));
    bytes.extend(frame(0x8a, b"a pong that nobody asked for"));
    bytes.extend(frame(0x82, &long[..126]));
    bytes.extend(frame(0x82, &long));
    bytes.extend(frame(0x82, b""));
    bytes.extend(frame(0x82, b"end"));
    let wanted = [b"onetwo parts", &long[..126], &long, b"end"].concat();
    for piece in [1, 2, 3, 5, 7, 11, 13, 64, 1000, bytes.len()] {
        let (data, pings, end) = decode(&bytes, piece);
        assert!(data == wanted, "chunk size {piece}");
        assert_eq!((pings, end), (vec![b"are you there".to_vec()], None));
    }
}

#[test]
fn only_last_ping_in_chunk_is_returned() {
    let bytes = [frame(0x89, b"1"), frame(0x89, b""), frame(0x89, b"3")].concat();
    assert_eq!(decode(&bytes, bytes.len()).1, [b"3"]);
}

#[test]
fn huge_frame_is_streamed_without_buffering() {
    // The declared length of 2^62 bytes allocates no memory.
    let mut bytes = vec![0x82, 0xff, 0x40, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    bytes.extend(b"a beginning");
    let mut decoder = FrameDecoder::default();
    let (kept, _, end) = decoder.decode(&mut bytes);
    assert_eq!((&bytes[..kept], end), (&b"a beginning"[..], None));
    assert_eq!(decoder.payload.capacity(), 0);
}

#[test]
fn data_before_violation_is_delivered() {
    let bytes = [frame(0x82, b"DISCONNECT"), frame(0x81, b"text")].concat();
    let (data, _, end) = decode(&bytes, bytes.len());
    assert_eq!(data, b"DISCONNECT");
    assert!(end.unwrap().fault.is_some());
}

#[test]
fn violations_report_reason_and_close_code() {
    let mut unmasked = frame(0x82, b"abc");
    unmasked[1] &= 0x7f;
    let cases: [(Vec<u8>, &str, u16); 12] = [
        (frame(0x81, b"text"), "binary frames [MQTT-6.0.0-1]", 1003),
        (frame(0x01, b"text"), "binary frames [MQTT-6.0.0-1]", 1003),
        (unmasked, "must be masked", 1002),
        (frame(0xc2, b"compressed"), "reserved bits", 1002),
        (frame(0x83, b""), "unknown WebSocket opcode", 1002),
        (frame(0x8f, b""), "unknown WebSocket opcode", 1002),
        (frame(0x80, b""), "unexpected WebSocket continuation frame", 1002),
        ([frame(0x02, b""), frame(0x82, b"")].concat(), "but received a new message", 1002),
        (frame(0x09, b""), "control frame must not be fragmented", 1002),
        (frame(0x89, &[0; 126]), "exceeds 125 bytes", 1002),
        (vec![0x82, 0xff, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0], "invalid WebSocket frame length", 1002),
        (frame(0x88, &[3]), "truncated status code", 1002),
    ];
    for (bytes, expected, code) in cases {
        let (why, answer) = fault(&bytes);
        assert!(why.contains(expected), "{why}");
        assert_eq!(answer, CloseStatus(Some(code)), "{why}");
    }
}

#[test]
fn close_frame_echoes_valid_status_code() {
    for code in [1000_u16, 1001, 1011, 3000, 4999] {
        let bytes = frame(0x88, &[&code.to_be_bytes()[..], b"bye"].concat());
        assert_eq!(decode(&bytes, 1).2, Some(StreamEnd::closed(CloseStatus(Some(code)))));
    }
    assert_eq!(decode(&frame(0x88, b""), 3).2, Some(StreamEnd::closed(CloseStatus(None))));
    for code in [0_u16, 999, 1004, 1005, 1006, 1015, 2999, 5000] {
        assert!(fault(&frame(0x88, &code.to_be_bytes())).0.contains("status code"), "{code}");
    }
    assert!(fault(&frame(0x88, &[3, 232, 0xff])).0.contains("UTF-8"));
}

#[test]
fn random_input_decodes_consistently() {
    let mut random = primer_random::Random::new(1);
    for _ in 0..2000 {
        let mut noise = random.bytes(300);
        // Make the first frame valid, so the decoder gets past its first byte.
        noise[0] = [0x82, 0x02, 0x89, 0x8a, 0x88][usize::from(noise[2]) % 5];
        noise[1] |= 0x80;
        let mut whole = noise.clone();
        let (kept, _, end) = FrameDecoder::default().decode(&mut whole);
        let (data, _, slow_end) = decode(&noise, 1);
        assert_eq!((&whole[..kept], end), (&data[..], slow_end));
        assert!(kept < noise.len());
    }
}

#[test]
fn server_frames_encode_correctly() {
    assert_eq!(*head(Opcode::Binary, 0), [0x82, 0]);
    assert_eq!(*head(Opcode::Binary, 125), [0x82, 125]);
    assert_eq!(*head(Opcode::Binary, 126), [0x82, 126, 0, 126]);
    assert_eq!(*head(Opcode::Binary, 65_535), [0x82, 126, 0xff, 0xff]);
    assert_eq!(CloseStatus::NORMAL.frame(), [0x88, 2, 3, 232]);
    assert_eq!(CloseStatus(None).frame(), [0x88, 0]);
    assert_eq!(control(Opcode::Pong, b"x"), [0x8a, 1, b'x']);
}
