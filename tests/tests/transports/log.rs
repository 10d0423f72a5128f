//! Logging of failed connections and of reconnect storms.

use std::net::TcpStream;

use primer_harness::{Broker, Client, Launch, Raw};

use crate::transports::fixture::{TestDir, address};

/// A load balancer's probe connects and then closes or resets the connection. fail2ban looks for `denied:`, and used to
/// lock the balancer out.
#[test]
fn health_probe_is_not_logged_as_denied() {
    let (dir, _) = TestDir::with_certificates();
    let tls = "certfile = 'server.pem'\nkeyfile = 'server.key'";
    let config = format!(
        "[log]\nlevel = 'debug'\n[listeners.ssl.a]\nbind = '127.0.0.1:0'\n{tls}\n\
         [listeners.ws.b]\nbind = '127.0.0.1:0'\n[listeners.tcp.c]\nbind = '127.0.0.1:0'\nproxies = ['127.0.0.1']\n"
    );
    let broker = dir.serve(&config);
    let listeners = ["ssl:a", "ws:b", "tcp:c"].map(|name| address(&broker, name));
    for addr in [broker.addr()].into_iter().chain(listeners) {
        for resets in [false, true] {
            let probe = TcpStream::connect(addr).unwrap();
            let line = format!("closed before any data was received peer={}", probe.local_addr().unwrap());
            let probe = Raw::over(probe);
            if resets {
                probe.abort_rst();
            } else {
                probe.abort();
            }
            let _line = broker.wait_for_line(&line);
        }
    }
    assert!(!broker.stderr().contains("denied"), "{}", broker.stderr());
}

/// A silent probe times out and isn't logged as denied either. A client that sends something other than MQTT is.
#[test]
fn garbage_is_logged_as_denied_but_silence_is_not() {
    let broker = Launch::new().args(&["--set", "mqtt.connect_timeout=1", "-v"]).start();
    let silent = TcpStream::connect(broker.addr()).unwrap();
    let _line = broker.wait_for_line(&format!("any data was received peer={}", silent.local_addr().unwrap()));
    assert!(!broker.stderr().contains("denied"), "{}", broker.stderr());
    let mut noisy = Raw::connect(broker.addr());
    noisy.send(b"GET / HTTP/1.1\r\n\r\n");
    let _line = broker.wait_for_line("denied: expected MQTT, but received an HTTP request");
}

fn lines(broker: &Broker, text: &str) -> usize {
    broker.stderr().lines().filter(|line| line.contains(text)).count()
}

/// Two devices with the same client identifier disconnect each other endlessly, which used to write 11,000 log lines
/// per second.
#[test]
#[ignore = "slow"]
fn takeover_storm_does_not_flood_log() {
    let broker = Broker::start();
    let mut last = Client::v311(broker.addr(), "clone");
    for _ in 0..200 {
        last = Client::v311(broker.addr(), "clone");
    }
    last.ping();
    // This client marks the end.
    let _marker = Client::v311(broker.addr(), "other");
    let _line = broker.wait_for_line("as other");
    // The limit is ten lines per minute, and the test may span two minutes.
    assert!((10..=20).contains(&lines(&broker, "as clone (")), "{}", broker.stderr());
    assert!(lines(&broker, "Client clone disconnected") <= 22, "{}", broker.stderr());
}
