//! Connections that send too little, nothing or garbage, on every transport. The broker closes them in time, their
//! memory use is bounded, and other clients are still served.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use primer_harness::{Broker, Client, TIMEOUT};

use crate::transports::fixture::{TestDir, address};

const CONFIG: &str = "[mqtt]\nconnect_timeout = '2s'\n\
    [listeners.ssl.default]\nbind = '127.0.0.1:0'\ncertfile = 'server.pem'\nkeyfile = 'server.key'\n\
    [listeners.ws.default]\nbind = '127.0.0.1:0'\n\
    [listeners.wss.default]\nbind = '127.0.0.1:0'\ncertfile = 'server.pem'\nkeyfile = 'server.key'\n\
    [listeners.tcp.behind]\nbind = '127.0.0.1:0'\nproxies = ['127.0.0.1']\n";

/// Returns a truncated handshake for each transport.
fn truncated_handshakes(broker: &Broker) -> Vec<(&'static str, SocketAddr, Vec<u8>)> {
    // A TLS record that declares more bytes than follow.
    let hello = [&[0x16, 3, 1, 1, 0, 1, 0, 0, 0xfc, 3, 3][..], &[7; 60]].concat();
    let request = b"GET /mqtt HTTP/1.1\r\nHost: here\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n".to_vec();
    vec![
        ("tcp", broker.addr(), b"\x10\x10\0\x04MQTT\x04".to_vec()),
        ("ssl", address(broker, "ssl:default"), hello.clone()),
        ("ws", address(broker, "ws:default"), request),
        ("wss", address(broker, "wss:default"), hello),
        ("proxy", address(broker, "tcp:behind"), b"PROXY TCP4 192.0.2.1 ".to_vec()),
    ]
}

/// Returns true if the broker closes the connection in time. Received bytes are ignored.
fn closes(stream: &mut TcpStream, within: Duration) -> bool {
    let deadline = Instant::now() + within;
    let mut sink = [0; 1024];
    loop {
        stream.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        match stream.read(&mut sink) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) if matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut) => {
                if Instant::now() > deadline {
                    return false;
                }
            }
            Err(_) => return true,
        }
    }
}

#[test]
fn incomplete_handshake_times_out_while_others_are_served() {
    let (dir, _) = TestDir::with_certificates();
    let broker = dir.serve(CONFIG);
    let mut held = Vec::new();
    for (name, address, beginning) in truncated_handshakes(&broker) {
        for length in [0, 1, beginning.len()] {
            for _ in 0..20 {
                let mut stream = TcpStream::connect(address).unwrap();
                stream.write_all(&beginning[..length]).unwrap();
                held.push((name, length, stream));
            }
        }
    }
    let mut client = Client::v5(broker.addr(), "served");
    client.subscribe("x", 1);
    assert_eq!(client.publish("x", "y", 1), 0);
    client.recv();
    for (name, length, stream) in &mut held {
        assert!(closes(stream, TIMEOUT), "{name} after {length} bytes");
    }
    client.ping();
}

/// Trickling single bytes doesn't keep a connection open, because one timeout covers everything before the session
/// starts.
#[test]
fn trickled_bytes_do_not_extend_timeout() {
    let (dir, _) = TestDir::with_certificates();
    let broker = dir.serve(CONFIG);
    let slow = truncated_handshakes(&broker).into_iter().map(|(name, address, beginning)| {
        std::thread::spawn(move || {
            let mut stream = TcpStream::connect(address).unwrap();
            let deadline = Instant::now() + TIMEOUT;
            for byte in beginning.iter().cycle() {
                if stream.write_all(&[*byte]).is_err() || closes(&mut stream, Duration::from_millis(50)) {
                    return;
                }
                assert!(Instant::now() < deadline, "{name}: still open");
            }
        })
    });
    for thread in slow.collect::<Vec<_>>() {
        thread.join().unwrap();
    }
    Client::v5(broker.addr(), "served").ping();
}

#[test]
#[ignore = "slow"]
fn garbage_closes_connection_on_every_transport() {
    let (dir, _) = TestDir::with_certificates();
    let broker = dir.serve(CONFIG);
    let mut random = primer_random::Random::new(1);
    for (name, address, _) in truncated_handshakes(&broker) {
        for length in [1, 2, 7, 100, 20_000] {
            let mut stream = TcpStream::connect(address).unwrap();
            // The broker may have closed the connection.
            let _ = stream.write_all(&random.bytes(length));
            assert!(closes(&mut stream, TIMEOUT), "{name}: {length} bytes");
        }
    }
    Client::v5(broker.addr(), "served").ping();
    assert!(!broker.stderr().contains("panicked"), "{}", broker.stderr());
}

/// Returns the anonymous resident memory of the broker, in bytes.
fn resident(broker: &Broker) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", broker.pid())).unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon")).unwrap();
    line.split_ascii_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
}

/// A frame can claim any length, but the broker only buffers packets of an allowed size. Headers have a size limit too.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn claimed_frame_length_allocates_no_memory() {
    let (dir, _) = TestDir::with_certificates();
    let broker = dir.serve(CONFIG);
    let ws = address(&broker, "ws:default");
    let before = resident(&broker);
    let mut held = Vec::new();
    for _ in 0..50 {
        let mut stream = TcpStream::connect(ws).unwrap();
        stream
            .write_all(
                b"GET /mqtt HTTP/1.1\r\nHost: h\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                  Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
                  Sec-WebSocket-Protocol: mqtt\r\n\r\n",
            )
            .unwrap();
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"HTTP/1.1 101");
        // A 2^40-byte frame containing a CONNECT, followed by a PUBLISH that claims 256 MB.
        stream.write_all(&[0x82, 0xff, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0]).unwrap();
        stream.write_all(b"\x10\x0c\0\x04MQTT\x04\x02\0\x3c\0\0").unwrap();
        stream.write_all(b"\x30\xff\xff\xff\x7f\0\x01a").unwrap();
        held.push(stream);
    }
    for stream in &mut held {
        assert!(closes(stream, TIMEOUT), "the broker waited for an oversized packet");
    }
    let mut endless = TcpStream::connect(ws).unwrap();
    let line = [b"X-Filler: ".as_slice(), &[b'x'; 1000], b"\r\n"].concat();
    // The broker may have closed the connection.
    let _ = endless.write_all(b"GET /mqtt HTTP/1.1\r\n");
    for _ in 0..1000 {
        if endless.write_all(&line).is_err() {
            break;
        }
    }
    assert!(closes(&mut endless, TIMEOUT));
    let grown = resident(&broker).saturating_sub(before);
    assert!(grown < 32 << 20, "{grown} bytes");
    Client::v5(broker.addr(), "served").ping();
}

/// A few wrong passwords delay further attempts from that address only. The right password is still accepted.
#[test]
fn failed_logins_throttle_only_their_address() {
    let dir = TestDir::new();
    let config = "[access]\nallow_anonymous = false\nusers = ['van:secret']\n\
                  [listeners.tcp.behind]\nbind = '127.0.0.1:0'\nproxies = ['127.0.0.1']\n";
    let broker = dir.serve(config);
    let behind = address(&broker, "tcp:behind");
    let try_it = |from: &str, password: &str| {
        let mut stream = TcpStream::connect(behind).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let head = format!("PROXY TCP4 {from} 192.0.2.1 1 1\r\n");
        let rest = [&b"\0\x04MQTT\x04\xc2\0\x3c\0\x01c\0\x03van\0\x06"[..], password.as_bytes()].concat();
        let connect = [&[0x10, u8::try_from(rest.len()).unwrap()][..], &rest].concat();
        stream.write_all(&[head.as_bytes(), &connect].concat()).unwrap();
        let mut connack = [0; 4];
        stream.read_exact(&mut connack).unwrap();
        connack[3]
    };
    for _ in 0..5 {
        assert_eq!(try_it("192.0.2.66", "wrong!"), 4);
    }
    assert!(!broker.stderr().contains("delaying login"), "the first attempts must not be delayed");
    assert_eq!(try_it("192.0.2.66", "wrong!"), 4);
    let _line = broker.wait_for_line("failed attempts address=192.0.2.66 ");
    assert_eq!(try_it("192.0.2.7", "secret"), 0, "another address must not be throttled");
    assert!(!broker.stderr().contains("failed attempts address=192.0.2.7 "));
    assert_eq!(try_it("192.0.2.66", "secret"), 0, "the correct password must be accepted after the delay");
}

/// Sends a CONNECT with a username and password. Returns the CONNACK code, or `None` if there was no CONNACK.
fn connect(address: SocketAddr, head: &str, user: &str, password: &str) -> Option<u8> {
    let text = |text: &str| [&u16::try_from(text.len()).unwrap().to_be_bytes()[..], text.as_bytes()].concat();
    let rest = [&b"\0\x04MQTT\x04\xc2\0\x3c"[..], &text("c"), &text(user), &text(password)].concat();
    let packet = [&[0x10, u8::try_from(rest.len()).unwrap()][..], &rest].concat();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(&[head.as_bytes(), &packet].concat()).unwrap();
    let mut connack = [0; 4];
    stream.read_exact(&mut connack).ok().map(|()| connack[3])
}

/// Several devices share one address, and one of them keeps retrying an old password. The others are accepted
/// immediately, even with the same username if it has succeeded before. One device's success doesn't reset another's
/// failures.
#[test]
fn failed_logins_do_not_delay_others_on_same_address() {
    let dir = TestDir::new();
    let broker = dir.serve("[access]\nallow_anonymous = false\nusers = ['van:secret', 'boat:other']\n");
    let try_it = |user: &str, password: &str| connect(broker.addr(), "", user, password);
    assert_eq!(try_it("van", "secret"), Some(0));
    for _ in 0..5 {
        assert_eq!(try_it("van", "wrong!"), Some(4));
    }
    assert_eq!(try_it("van", "secret"), Some(0));
    assert_eq!(try_it("boat", "other"), Some(0));
    assert!(!broker.stderr().contains("delaying login"), "{}", broker.stderr());
    assert_eq!(try_it("van", "wrong!"), Some(4));
    let _line = broker.wait_for_line("delaying login");
}

/// An aborted exchange does not count as a correct password, and does not reset the count of wrong ones.
#[test]
fn aborted_auth_exchange_does_not_reset_failures() {
    let dir = TestDir::new();
    let broker = dir.serve("[access]\nallow_anonymous = false\nusers = ['van:secret']\n");
    for _ in 0..4 {
        assert_eq!(connect(broker.addr(), "", "van", "wrong!"), Some(4));
        let mut stream = TcpStream::connect(broker.addr()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let data = b"n,,n=van,r=abcdefghijklmnop";
        let method = b"SCRAM-SHA-256";
        let properties = [&[0x15, 0, 13][..], method, &[0x16, 0, 27], data].concat();
        let length = u8::try_from(properties.len()).unwrap();
        let rest = [&b"\0\x04MQTT\x05\x02\0\x3c"[..], &[length], &properties, b"\0\x01s"].concat();
        stream.write_all(&[&[0x10, u8::try_from(rest.len()).unwrap()][..], &rest].concat()).unwrap();
        let mut auth = [0; 2];
        stream.read_exact(&mut auth).unwrap();
        assert_eq!(auth[0], 0xf0, "AUTH");
    }
    assert_eq!(connect(broker.addr(), "", "van", "wrong!"), Some(4));
    assert_eq!(connect(broker.addr(), "", "van", "secret"), Some(0));
    let _line = broker.wait_for_line("delaying login");
}

/// Opening many connections in parallel allows no more attempts than a single one.
#[test]
#[ignore = "slow"]
fn parallel_connections_do_not_bypass_login_throttle() {
    let dir = TestDir::new();
    let broker = dir.serve("[access]\nallow_anonymous = false\nusers = ['van:secret']\n");
    let address = broker.addr();
    let guesses = (0..60).map(|_| std::thread::spawn(move || connect(address, "", "van", "wrong!")));
    let answers: Vec<Option<u8>> = guesses.collect::<Vec<_>>().into_iter().map(|guess| guess.join().unwrap()).collect();
    // Five attempts run concurrently until five have failed. Then one runs after 1 s, 2 s, 4 s and so on, for ten
    // seconds.
    let checked = answers.iter().filter(|answer| **answer == Some(4)).count();
    assert!((5..=16).contains(&checked), "{checked} login attempts were checked");
}
