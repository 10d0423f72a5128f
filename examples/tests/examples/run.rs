//! Runs the examples the way a reader would.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    process::{Child, Command, Stdio},
    time::Duration,
};

use primer_harness::Client;

/// A child process that is killed on drop.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have already exited.
        let _ = self.0.kill();
        let _its_state = self.0.wait();
    }
}

fn output(program: &str) -> String {
    let output = Command::new(program).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Starts a program on an ephemeral port. Returns its first line of output, which contains the address.
fn start(program: &str) -> (Running, String) {
    let mut child = Command::new(program).arg("0").stdout(Stdio::piped()).spawn().expect("it starts");
    let stdout = child.stdout.take().expect("stdout is piped");
    let mut first = String::new();
    BufReader::new(stdout).read_line(&mut first).expect("the example must print its listen address");
    (Running(child), first)
}

fn port(line: &str) -> u16 {
    let digits: String = line.rsplit(':').next().unwrap_or_default().chars().filter(char::is_ascii_digit).collect();
    digits.parse().expect("a port")
}

#[test]
fn jobs_example_retries_dead_letters_and_replies() {
    let stdout = output(env!("CARGO_BIN_EXE_jobs"));
    assert!(stdout.contains("19 + 23 = 42"), "{stdout}");
    assert!(stdout.contains(r#"dead letter: {"Divide":{"dividend":1,"divisor":0}} (max_deliveries)"#), "{stdout}");
    assert!((1..=6).all(|page| stdout.matches(&format!("print page {page}\n")).count() == 1), "{stdout}");
    assert_eq!(stdout.matches("failed on attempt").count(), 3, "{stdout}");
}

#[test]
fn pubsub_example_records_every_reading() {
    let stdout = output(env!("CARGO_BIN_EXE_pubsub"));
    assert!(stdout.contains("recorder: 3 readings, 18.5 C on average"), "{stdout}");
    assert!(stdout.contains("display: house/door = open") && stdout.contains("display: missed 0"), "{stdout}");
}

#[test]
fn chat_example_shows_history_to_new_guests() {
    let (_running, line) = start(env!("CARGO_BIN_EXE_chat"));
    let enter = |name: &str| {
        let stream = TcpStream::connect(("127.0.0.1", port(&line))).expect("it listens");
        stream.set_read_timeout(Some(Duration::from_secs(10))).expect("failed to set the read timeout");
        let mut guest = (BufReader::new(stream.try_clone().expect("a clone")), stream);
        assert_eq!(read(&mut guest.0), "your name?");
        writeln!(guest.1, "{name}").expect("failed to send the name");
        guest
    };
    let mut ann = enter("ann");
    assert_eq!(read(&mut ann.0), "welcome");
    writeln!(ann.1, "anybody here?").expect("failed to send the message");
    assert_eq!(read(&mut ann.0), "ann: anybody here?");
    let mut bob = enter("bob");
    assert_eq!(read(&mut bob.0), "ann: anybody here?");
    assert_eq!(read(&mut bob.0), "welcome");
    writeln!(bob.1, "me").expect("failed to send the message");
    assert_eq!((read(&mut ann.0), read(&mut bob.0)), ("bob: me".to_owned(), "bob: me".to_owned()));
}

fn read(from: &mut impl BufRead) -> String {
    let mut line = String::new();
    from.read_line(&mut line).expect("a line must arrive before the timeout");
    line.trim_end().to_owned()
}

#[test]
fn iot_example_processes_device_readings() {
    let (_running, line) = start(env!("CARGO_BIN_EXE_iot"));
    let address = ([127, 0, 0, 1], port(&line)).into();
    let mut panel = Client::v5(address, "panel");
    panel.subscribe("alarms/#", 1);
    let mut device = Client::v311(address, "boiler");
    for celsius in ["20", "hot", "81.5", "40"] {
        device.publish("sensors/boiler/temperature", celsius, 1);
    }
    let alarm = panel.recv();
    assert_eq!((&*alarm.topic, alarm.text()), ("alarms/boiler", "81.5 C".to_owned()));
    let mut dead = Client::v5(address, "operator");
    dead.subscribe("$dead/readings", 1);
    assert_eq!(dead.recv().text(), "hot");
    let mut late = Client::v311(address, "late");
    late.subscribe("alarms/+", 0);
    assert!(late.recv().retain);
}

#[test]
#[ignore = "slow"]
fn cluster_example_finishes_jobs_after_worker_is_killed() {
    let stdout = output(env!("CARGO_BIN_EXE_cluster"));
    assert_eq!(stdout, "killed a worker after 50 jobs\nall 100 jobs are done\n");
}

#[test]
#[ignore = "needs namespaces, mosquitto and paho-mqtt"]
fn embedding_tutorial_works_as_written() {
    primer_harness::tutorial::follow("docs/tutorials/embedding.md", env!("CARGO_BIN_EXE_spooler"));
}
