//! Resources that the system limits for a process: open files, and a log pipe without a reader.

use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use primer_harness::port::free_port;
use primer_harness::program::{Signal, signal};
use primer_harness::{Client, ScratchDir, TIMEOUT, program};

/// A broker whose standard error was a pipe without a reader stopped after 349 connections.
#[test]
#[ignore = "slow"]
fn nobody_waits_for_a_log_that_nobody_reads() {
    let port = free_port();
    let mut broker = program::command();
    broker.args(["serve", "--port", &port.to_string()]).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut broker = Running(broker.spawn().expect("the program starts"));
    let address = ([127, 0, 0, 1], port).into();
    await_broker(address);
    for n in 0..1_500 {
        Client::v5(address, &format!("client-{n}")).disconnect();
    }
    // Read the pipe now: the broker ends, and the delayed log lines arrive, up to the last one.
    let mut pipe = broker.0.stderr.take().expect("its pipe");
    let reader = thread::spawn(move || {
        let mut text = String::new();
        pipe.read_to_string(&mut text).map(|_| text)
    });
    broker.stop();
    let log = reader.join().expect("a reader").expect("the log");
    assert!(log.contains("New client connected") && log.contains("broker stopped"), "{log}");
}

/// Connections without a CONNECT took every file descriptor of the process. The store could not open its next file, and
/// publishes were refused.
#[test]
#[ignore = "slow"]
fn connections_leave_files_to_the_store() {
    let folder = ScratchDir::new("files");
    let port = free_port();
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 300 && exec \"$0\" \"$@\""]).arg(program::command().get_program());
    limited.args(["serve", "--port", &port.to_string(), "--disk-limit", "64M", "--data"]).arg(folder.file("data"));
    let mut broker = Running(limited.stderr(Stdio::null()).spawn().expect("the program starts"));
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

/// Broker process that ends with its test.
struct Running(Child);

impl Running {
    fn stop(&mut self) {
        signal(&self.0, Signal::TERM);
        assert!(self.0.wait().expect("its end").success());
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn await_broker(address: SocketAddr) {
    let begun = Instant::now();
    while TcpStream::connect(address).is_err() {
        assert!(begun.elapsed() < TIMEOUT, "it listens");
        thread::sleep(Duration::from_millis(10));
    }
}
