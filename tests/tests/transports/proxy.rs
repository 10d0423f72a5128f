//! PROXY protocol headers, which a proxy uses to pass on the client's address.

use primer_harness::Raw;

use crate::transports::fixture::{TestDir, address, assert_client_rejected};

const CONNECT: &[u8] = b"\x10\x10\0\x04MQTT\x04\x02\0\x3c\0\x04test";

#[test]
fn proxy_header_sets_client_address() {
    let dir = TestDir::new();
    let broker = dir.serve("[listeners.tcp.behind]\nbind = '127.0.0.1:0'\nproxies = ['127.0.0.1']\n");
    let address = address(&broker, "tcp:behind");
    let v2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x09\xc0\0\x02\x01\x12\x67\x07\x5b";
    for (header, from) in [
        (&b"PROXY TCP4 192.0.2.7 192.0.2.1 4711 1883\r\n"[..], "192.0.2.7:4711"),
        (b"PROXY TCP6 2001:db8::7 ::1 4711 1883\r\n", "[2001:db8::7]:4711"),
        (v2, "192.0.2.9:4711"),
    ] {
        let mut client = Raw::connect(address);
        client.send_bytewise(&[header, CONNECT].concat());
        assert_eq!(client.recv_packet().unwrap(), [0x20, 2, 0, 0]);
        let _line = broker.wait_for_line(&format!("New client connected from {from} as test"));
    }
    let mut bare = Raw::connect(address);
    bare.send(CONNECT);
    bare.expect_closed();
    let _line = broker.wait_for_line("send-proxy-v2");
}

/// Otherwise any client could claim to be on this machine.
#[test]
fn proxy_header_is_accepted_only_from_trusted_proxies() {
    let dir = TestDir::new();
    let broker = dir.serve("[listeners.tcp.behind]\nbind = '127.0.0.1:0'\nproxies = ['192.0.2.0/24']\n");
    let mut client = Raw::connect(address(&broker, "tcp:behind"));
    client.send(b"PROXY TCP4 127.0.0.1 127.0.0.1 1 1\r\n");
    client.expect_closed();
    let _line = broker.wait_for_line("not a trusted proxy");
    // On a listener without proxies the header is not valid MQTT.
    let mut client = Raw::connect(broker.addr());
    client.send(&[b"PROXY TCP4 127.0.0.1 127.0.0.1 1 1\r\n", CONNECT].concat());
    client.expect_closed();
    let _line = broker.wait_for_line("expected MQTT, but received a PROXY protocol header");
}

/// Proxies in TLS passthrough mode send the header before the TLS handshake.
#[test]
fn proxy_header_precedes_tls_handshake() {
    let (dir, _) = TestDir::with_certificates();
    let config = "[listeners.ssl.behind]\nbind = '127.0.0.1:0'\ncertfile = 'server.pem'\nkeyfile = 'server.key'\n\
                  proxies = ['127.0.0.0/8']\n";
    let broker = dir.serve(config);
    let inner = address(&broker, "ssl:behind");
    // A proxy that handles a single connection.
    let outer = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = outer.local_addr().unwrap().port().to_string();
    let proxy = std::thread::spawn(move || {
        use std::io::Write;
        let (client, _) = outer.accept().unwrap();
        let mut server = std::net::TcpStream::connect(inner).unwrap();
        server.write_all(b"PROXY TCP4 198.51.100.3 192.0.2.1 5 8883\r\n").unwrap();
        let mut a = client.try_clone().unwrap();
        let mut b = server.try_clone().unwrap();
        let up = std::thread::spawn(move || drop(std::io::copy(&mut a, &mut b)));
        let mut a = client;
        let mut b = server;
        // Copies until the connection closes.
        let _ = std::io::copy(&mut b, &mut a);
        // The socket may be closed already.
        let _ = a.shutdown(std::net::Shutdown::Both);
        up.join().unwrap();
    });
    crate::transports::fixture::assert_publish_delivered(
        &broker,
        &["-h", "localhost", "-p", &port, "--cafile", &dir.arg("ca.pem")],
    );
    let _line = broker.wait_for_line("New client connected from 198.51.100.3:5");
    proxy.join().unwrap();
    assert_client_rejected(&["-h", "localhost", "-p", &inner.port().to_string(), "--cafile", &dir.arg("ca.pem")]);
}
