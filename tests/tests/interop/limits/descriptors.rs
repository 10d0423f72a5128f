//! Open file limits: a low soft limit is raised, and running out of descriptors doesn't affect connected clients.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::{Duration, Instant};

use primer_harness::port::free_port;
use primer_harness::wire;
use primer_harness::{Broker, Client, Raw, Received, Version};

use crate::interop::support::Program;

/// Starts a broker from a shell with this `ulimit`, for example `-S -n 64`.
fn start_with_ulimit(ulimit: &str) -> (Program, SocketAddr) {
    // Only the harness knows the binary's path, so look it up from a running process.
    let other = Broker::start();
    let exe = std::fs::read_link(format!("/proc/{}/exe", other.pid())).expect("failed to locate the broker binary");
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let script = format!(
        "ulimit {ulimit} && exec \"$0\" serve --bind 127.0.0.1 -p {} --set mqtt.connect_timeout=5",
        addr.port()
    );
    let program = Program::start(Command::new("sh").args(["-c", &script]).arg(exe));
    let deadline = Instant::now() + primer_harness::TIMEOUT;
    while std::net::TcpStream::connect(addr).is_err() {
        assert!(Instant::now() < deadline, "the broker is not accepting connections");
        std::thread::sleep(Duration::from_millis(10));
    }
    (program, addr)
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn low_soft_limit_is_raised() {
    let (program, addr) = start_with_ulimit("-S -n 64");
    let mut clients: Vec<Client> = (0..150).map(|n| Client::v5(addr, &format!("c{n}"))).collect();
    for client in &mut clients {
        client.ping();
    }
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", program.pid()))
        .expect("failed to read the broker's resource limits");
    assert!(!limits.contains("Max open files            64 "), "{limits}");
}

#[test]
fn descriptor_exhaustion_delays_only_new_clients() {
    let (program, addr) = start_with_ulimit("-n 40");
    let mut clients = Vec::new();
    let mut waiting = Vec::new();
    for number in 0..60 {
        let mut raw = Raw::connect(addr);
        raw.send(&wire::connect(Version::V311, &format!("c{number}")).build());
        match raw.recv_within(Duration::from_millis(if waiting.is_empty() { 1_500 } else { 10 })) {
            Received::Packet(connack) if waiting.is_empty() => {
                assert_eq!(connack, [0x20, 2, 0, 0]);
                clients.push(raw);
            }
            Received::Silence => waiting.push(raw),
            other => panic!("connection {number}: {other:?}"),
        }
    }
    assert!(clients.len() >= 10 && waiting.len() >= 10, "{} connected, {} waiting", clients.len(), waiting.len());
    for client in &mut clients {
        client.expect_alive();
    }
    // Each client that disconnects frees a descriptor for a waiting one.
    for client in clients.drain(..10) {
        client.abort();
    }
    for late in waiting.iter_mut().take(10) {
        assert_eq!(late.recv_packet(), Some(vec![0x20, 2, 0, 0]));
    }
    clients.iter_mut().for_each(Raw::expect_alive);
    drop((clients, waiting));
    program.terminate();
    assert_eq!(program.wait(Duration::from_secs(8)).code, Some(0), "the broker must exit cleanly");
}
