//! Open file limits: a low soft limit is raised, and running out of descriptors doesn't affect connected clients.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::{Duration, Instant};

use primer_harness::port::free_port;
use primer_harness::wire;
use primer_harness::{Broker, Client, Raw, SILENCE, TIMEOUT, Version};

use crate::interop::support::Program;

/// Starts a broker from a shell with this `ulimit`, for example `-S -n 64`.
fn start_with_ulimit(ulimit: &str) -> (Program, SocketAddr) {
    // Only the harness knows the binary's path, so look it up from a running process.
    let other = Broker::start();
    let exe = std::fs::read_link(format!("/proc/{}/exe", other.pid())).expect("failed to locate the broker binary");
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let script = format!(
        "ulimit {ulimit} && exec \"$0\" serve --bind 127.0.0.1 -p {} --set mqtt.connect_timeout=1h",
        addr.port()
    );
    let program = Program::start(Command::new("sh").args(["-c", &script]).arg(exe));
    let deadline = Instant::now() + TIMEOUT;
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
    let open = |number: usize| {
        let mut raw = Raw::connect(addr);
        raw.send(&wire::connect(Version::V311, &format!("c{number}")).build());
        raw
    };
    // Connections are accepted in order, and the descriptors run out somewhere among the fillers.
    let mut clients: Vec<Raw> = (0..10).map(open).collect();
    let fillers: Vec<Raw> = (10..40).map(open).collect();
    let mut waiting: Vec<Raw> = (40..60).map(open).collect();
    for client in &mut clients {
        assert_eq!(client.recv_packet(), Some(vec![0x20, 2, 0, 0]));
    }
    waiting[0].expect_silence(SILENCE);
    clients.iter_mut().for_each(Raw::expect_alive);
    // Each client that disconnects frees a descriptor for a waiting one.
    clients.drain(..5).chain(fillers).for_each(Raw::abort);
    for late in waiting.iter_mut().take(5) {
        assert_eq!(late.recv_packet(), Some(vec![0x20, 2, 0, 0]));
    }
    clients.iter_mut().for_each(Raw::expect_alive);
    drop((clients, waiting));
    program.terminate();
    assert_eq!(program.wait(TIMEOUT).code, Some(0), "the broker must exit cleanly");
}
