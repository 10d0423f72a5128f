//! A directory with certificates and a configuration, a broker that uses it, and Primer's own clients.

use std::net::SocketAddr;
use std::path::Path;

use primer_harness::certificates::{Authority, write};
use primer_harness::cli::{self, CommandOutput};
use primer_harness::{Broker, Launch, ScratchDir};

/// A temporary directory for a broker's files.
#[derive(Debug)]
pub(crate) struct TestDir(ScratchDir);

impl TestDir {
    pub(crate) fn new() -> Self {
        Self(ScratchDir::new("transports"))
    }

    /// Creates a directory with a CA certificate in `ca.pem`, a server certificate for this machine in `server.pem` and
    /// `server.key`, and a client certificate for van7 in `van.pem` and `van.key`.
    pub(crate) fn with_certificates() -> (Self, Authority) {
        let dir = Self::new();
        let mut authority = Authority::new("tests");
        let _path = write(dir.path(), "ca.pem", &authority.certificate_pem);
        let _paths = authority.server(&["localhost", "127.0.0.1"]).write(dir.path(), "server");
        let _paths = authority.client("van7", Some("Vans")).write(dir.path(), "van");
        (dir, authority)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns a file's path, for use as an argument.
    pub(crate) fn arg(&self, name: &str) -> String {
        self.0.arg(name)
    }

    /// Starts a broker with this configuration.
    #[track_caller]
    pub(crate) fn serve(&self, config: &str) -> Broker {
        self.launch(config).start()
    }

    pub(crate) fn launch(&self, config: &str) -> Launch {
        self.0.write("primer.toml", config);
        Launch::new().args(&["--config", &self.arg("primer.toml")])
    }
}

/// Returns a listener's address, as logged by the broker.
#[track_caller]
pub(crate) fn address(broker: &Broker, listener: &str) -> SocketAddr {
    let line = broker.wait_for_line(&format!("listening for MQTT connections listener={listener} "));
    let word = line.split_ascii_whitespace().find_map(|word| word.strip_prefix("address=")?.parse().ok());
    word.unwrap_or_else(|| panic!("no address in {line:?}"))
}

#[track_caller]
pub(crate) fn port(broker: &Broker, listener: &str) -> String {
    address(broker, listener).port().to_string()
}

/// Runs the binary with these arguments and waits for it to exit.
#[track_caller]
pub(crate) fn run(arguments: &[&str]) -> CommandOutput {
    cli::run(arguments, b"")
}

/// Publishes with these arguments. Asserts that this succeeds and that a subscriber on the plain listener receives the
/// message.
#[track_caller]
pub(crate) fn assert_publish_delivered(broker: &Broker, arguments: &[&str]) {
    let mut sub = primer_harness::Client::v5(broker.addr(), "sub");
    sub.subscribe("through/#", 1);
    let words = [&["pub", "-q", "1", "-t", "through/1", "-m", "here"][..], arguments].concat();
    let output = run(&words);
    assert_eq!((output.code, &*output.stderr), (Some(0), ""), "{arguments:?}");
    let got = sub.recv();
    assert_eq!((&*got.topic, &*got.payload), ("through/1", &b"here"[..]));
}

/// Asserts that a client with these arguments is rejected.
#[track_caller]
pub(crate) fn assert_client_rejected(arguments: &[&str]) -> CommandOutput {
    let output = run(&[&["pub", "-q", "1", "-t", "through/1", "-m", "x"][..], arguments].concat());
    assert_ne!(output.code, Some(0), "{arguments:?}: {output:?}");
    output
}
