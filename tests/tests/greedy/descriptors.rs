//! Per-process resources that the OS limits: file descriptors, and a log pipe that nobody reads.

use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use primer_harness::port::free_port;
use primer_harness::program::{Signal, signal};
use primer_harness::{Client, ScratchDir, TIMEOUT, program};

/// Regression: a broker whose stderr was an unread pipe hung after 349 connections.
#[test]
#[ignore = "slow"]
fn unread_log_pipe_does_not_block_broker() {
    let port = free_port();
    let mut broker = program::command();
    broker.args(["serve", "--port", &port.to_string()]).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut broker = Running(broker.spawn().expect("failed to start primer"));
    let address = ([127, 0, 0, 1], port).into();
    await_broker(address);
    for n in 0..1_500 {
        Client::v5(address, &format!("client-{n}")).disconnect();
    }
    // Start reading the pipe. The broker should exit, and the delayed log lines should arrive, including the last one.
    let mut pipe = broker.0.stderr.take().expect("its pipe");
    let reader = thread::spawn(move || {
        let mut text = String::new();
        pipe.read_to_string(&mut text).map(|_| text)
    });
    broker.stop();
    let log = reader.join().expect("a reader").expect("the log");
    assert!(log.contains("New client connected") && log.contains("broker stopped"), "{log}");
}

/// Regression: connections that never sent CONNECT used up all file descriptors. The store couldn't open its next file,
/// and publishes were rejected.
#[test]
#[ignore = "slow"]
fn idle_connections_leave_file_descriptors_for_store() {
    let folder = ScratchDir::new("files");
    let port = free_port();
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 300 && exec \"$0\" \"$@\""]).arg(program::command().get_program());
    limited.args(["serve", "--port", &port.to_string(), "--disk-limit", "64M", "--data"]).arg(folder.file("data"));
    let mut broker = Running(limited.stderr(Stdio::null()).spawn().expect("failed to start primer"));
    let address = ([127, 0, 0, 1], port).into();
    await_broker(address);
    let mut publisher = Client::v5(address, "publisher");
    let idle: Vec<_> = (0..400).filter_map(|_| TcpStream::connect(address).ok()).collect();
    for n in 0..200 {
        let code = publisher.publish_retained(&format!("kept/{}", n % 50), vec![1; 100_000], 1);
        assert!(code < 0x80, "message {n}: {code:#x}");
    }
    drop(idle);
    broker.stop();
}

/// A broker process that is killed when the test ends.
struct Running(Child);

impl Running {
    fn stop(&mut self) {
        signal(&self.0, Signal::TERM);
        assert!(self.0.wait().expect("its end").success());
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn await_broker(address: SocketAddr) {
    let started = Instant::now();
    while TcpStream::connect(address).is_err() {
        assert!(started.elapsed() < TIMEOUT, "it listens");
        thread::sleep(Duration::from_millis(10));
    }
}
