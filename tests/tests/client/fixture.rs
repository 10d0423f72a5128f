//! Runs the clients as processes.

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use primer_harness::{Broker, Client, TIMEOUT, program};

/// A client's exit code and output. The output may be arbitrary bytes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientOutput {
    /// Exit code, or `None` if the client was killed by a signal.
    pub(crate) code: Option<i32>,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: String,
}

impl ClientOutput {
    /// Asserts that the run succeeded without error messages, and returns its output.
    #[track_caller]
    pub(crate) fn text(&self) -> &str {
        assert_eq!((self.code, &*self.stderr), (Some(0), ""), "{self:?}");
        self.stdout()
    }

    /// Returns the output, regardless of the exit code.
    #[track_caller]
    pub(crate) fn stdout(&self) -> &str {
        std::str::from_utf8(&self.stdout).expect("text")
    }

    /// Checks that the client printed nothing to stdout, exited with this code and printed these words to stderr.
    #[track_caller]
    pub(crate) fn failed(&self, code: i32, words: &[&str]) {
        assert_eq!((self.code, self.stdout()), (Some(code), ""), "{self:?}");
        for word in words {
            assert!(self.stderr.contains(word), "expected {word:?} in stderr: {}", self.stderr);
        }
    }
}

/// Returns the command for a client.
pub(crate) fn client_command(port: u16, tool: &str, args: &[&str]) -> Command {
    let mut command = program::command();
    command.args([tool, "-h", "127.0.0.1", "-p", &port.to_string()]).args(args);
    command
}

/// Starts the command with pipes for stdin, stdout and stderr.
#[track_caller]
pub(crate) fn start(command: &mut Command) -> Child {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().unwrap_or_else(|error| panic!("failed to start {command:?}: {error}"))
}

/// Writes the input to the client's standard input and waits until the client exits.
#[track_caller]
pub(crate) fn end(mut child: Child, input: &[u8]) -> ClientOutput {
    let mut stdin = child.stdin.take().expect("stdin is piped");
    let input = input.to_vec();
    // Ignore write errors, since a client that does not read its input may have already exited.
    let writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
    let output = child.wait_with_output().expect("its end");
    writer.join().expect("the writer");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!stderr.contains("panicked"), "{stderr}");
    ClientOutput { code: output.status.code(), stdout: output.stdout, stderr }
}

/// Runs a Primer client against the broker.
#[track_caller]
pub(crate) fn run(broker: &Broker, tool: &str, args: &[&str], input: &[u8]) -> ClientOutput {
    end(start(&mut client_command(broker.port(), tool, args)), input)
}

/// Publishes with `primer pub`.
#[track_caller]
pub(crate) fn publish(broker: &Broker, args: &[&str]) {
    assert_eq!(run(broker, "pub", args, b"").text(), "");
}

/// Starts `primer sub` and waits until it has subscribed. The client also subscribes to a unique topic whose messages
/// it does not print. An MQTT 5.0 publish to that topic returns 0x10 until the subscription exists.
#[track_caller]
pub(crate) fn subscribe(broker: &Broker, args: &[&str]) -> Child {
    let ready = ready_topic();
    let mut args = args.to_vec();
    args.extend(["-t", &ready, "-T", &ready]);
    let child = start(&mut client_command(broker.port(), "sub", &args));
    await_subscription(broker, &ready);
    child
}

/// Returns a topic that no other run uses.
fn ready_topic() -> String {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    format!("ready/{}", NUMBER.fetch_add(1, Ordering::Relaxed))
}

/// Waits until the topic has a subscriber.
#[track_caller]
pub(crate) fn await_subscription(broker: &Broker, topic: &str) {
    let mut prober = Client::v5(broker.addr(), &topic.replace('/', "-"));
    let deadline = Instant::now() + TIMEOUT;
    while prober.publish(topic, "", 1) == 0x10 {
        assert!(Instant::now() < deadline, "nobody subscribed to {topic} within {TIMEOUT:?}");
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}
