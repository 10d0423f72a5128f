//! Service manager integration: notifications, sockets and the unit file.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use primer_harness::{Launch, TIMEOUT, peers};

use crate::transports::fixture::{TestDir, assert_publish_delivered};

/// Reads notifications until one contains a line that starts with `word`.
#[track_caller]
fn expect_notification(socket: &UnixDatagram, word: &str) {
    let mut buffer = [0; 4096];
    let mut received = Vec::new();
    for _ in 0..1000 {
        let n = socket
            .recv(&mut buffer)
            .unwrap_or_else(|error| panic!("did not receive {word} ({error}), only {received:?}"));
        let text = String::from_utf8_lossy(&buffer[..n]).into_owned();
        if text.lines().any(|line| line.starts_with(word)) {
            return;
        }
        received.push(text);
    }
    panic!("did not receive {word}, only {received:?}");
}

#[test]
fn broker_notifies_service_manager_of_state() {
    let dir = TestDir::new();
    let socket = UnixDatagram::bind(dir.path().join("notify")).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut broker = Launch::new().env("NOTIFY_SOCKET", &dir.arg("notify")).env("WATCHDOG_USEC", "300000").start();
    expect_notification(&socket, "READY=1");
    expect_notification(&socket, "WATCHDOG=1");
    expect_notification(&socket, "WATCHDOG=1");
    broker.sighup();
    expect_notification(&socket, "RELOADING=1");
    expect_notification(&socket, "READY=1");
    broker.terminate();
    expect_notification(&socket, "STOPPING=1");
    assert!(broker.wait(Duration::from_secs(10)).is_some_and(|status| status.success()));
}

/// Socket activation as done by `systemd-socket-activate`: descriptor 3 is already listening, and LISTEN_PID names the
/// process.
#[test]
#[ignore = "needs Python"]
fn activated_socket_is_served() {
    let dir = TestDir::new();
    let script = "import os, socket, sys\n\
                  s = socket.socket(); s.bind(('127.0.0.1', 0)); s.listen(16)\n\
                  open(sys.argv[1], 'w').write(str(s.getsockname()[1]))\n\
                  os.dup2(s.fileno(), 3)\n\
                  os.set_inheritable(3, True)\n\
                  os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS='1', LISTEN_FDNAMES='primer.socket')\n\
                  os.execv(sys.argv[2], sys.argv[2:])\n";
    let program = primer_harness::program::command();
    let mut command = peers::command("python3");
    command.args(["-c", script, &dir.arg("port")]).arg(program.get_program()).arg("serve");
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("PRIMER_") {
            command.env_remove(name);
        }
    }
    let log = std::fs::File::create(dir.path().join("log")).unwrap();
    let mut child = command.stderr(log).spawn().expect("python3");
    let deadline = std::time::Instant::now() + TIMEOUT;
    let words = loop {
        let port = std::fs::read_to_string(dir.path().join("port")).unwrap_or_default();
        let log = std::fs::read_to_string(dir.path().join("log")).unwrap_or_default();
        if !port.is_empty() && log.contains("listening for MQTT connections listener=primer.socket ") {
            // The broker opens no other listener, because the service manager has chosen the address.
            assert!(!log.contains(":1883"), "{log}");
            break ["pub".to_owned(), "-p".to_owned(), port];
        }
        assert!(std::time::Instant::now() < deadline, "the broker is not serving: {log}");
        std::thread::sleep(Duration::from_millis(20));
    };
    let words: Vec<&str> = words.iter().map(String::as_str).chain(["-t", "x", "-m", "y", "-q", "1"]).collect();
    let output = crate::transports::fixture::run(&words);
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(output.code, Some(0), "{output:?}");
}

/// The installed systemd must support the unit file. Debian 12's systemd ignored an unsupported service type, and then
/// didn't wait for the broker.
#[test]
#[ignore = "needs systemd-analyze"]
fn unit_file_passes_systemd_analyze() {
    let dir = TestDir::new();
    let unit = include_str!("../../../packaging/primer.service");
    let program = primer_harness::program::command();
    let unit = unit.replace("/usr/bin/primer", program.get_program().to_str().unwrap());
    let path = primer_harness::certificates::write(dir.path(), "primer.service", &unit);
    let output = peers::command("systemd-analyze").args(["verify", "--man=no"]).arg(path).output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

#[test]
fn missing_notify_socket_is_harmless() {
    let broker = Launch::new().env("NOTIFY_SOCKET", "/nonexistent/notify").start();
    assert_publish_delivered(&broker, &["-p", &broker.port().to_string()]);
}
