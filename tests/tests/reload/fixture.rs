//! A broker whose configuration the tests rewrite. The harness's own listener never changes and receives the commands.

use std::net::{SocketAddr, TcpStream};

use primer_harness::{
    Broker, Client,
    cli::{CommandOutput, against},
    wire::{Version, connect},
};

use crate::transports::fixture::TestDir;

pub(super) const ADMINISTRATIVE_ACTION: Option<u8> = Some(0x98);

pub(super) struct Site {
    pub(super) broker: Broker,
    pub(super) dir: TestDir,
}

impl Site {
    pub(super) fn start(config: &str) -> Self {
        let (dir, _) = TestDir::with_certificates();
        let broker = dir.serve(config);
        let _line = broker.wait_for_line("dashboard started"); // all listeners are open by then
        Self { broker, dir }
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.path().join(name), text).unwrap();
    }

    /// Runs `primer reload` with a new configuration.
    pub(super) fn try_reload(&self, config: &str) -> CommandOutput {
        self.write("primer.toml", config);
        against(&self.broker, "reload")
    }

    #[track_caller]
    pub(super) fn reload(&self, config: &str) {
        self.try_reload(config).printed(0, &[]);
    }

    #[track_caller]
    pub(super) fn client(&self, id: &str) -> Client {
        Client::v5(self.broker.addr(), id)
    }
}

pub(super) fn free_address() -> SocketAddr {
    ([127, 0, 0, 1], primer_harness::port::free_port()).into()
}

/// Returns the TOML table for a TCP listener.
pub(super) fn tcp(name: &str, address: SocketAddr, keys: &str) -> String {
    format!("[listeners.tcp.{name}]\nbind = '{address}'\n{keys}\n")
}

pub(super) fn is_open(address: SocketAddr) -> bool {
    TcpStream::connect(address).is_ok()
}

/// Returns the reason code that an anonymous client is rejected with, or `None` if the connection is closed without
/// being read.
#[track_caller]
pub(super) fn refusal(address: SocketAddr) -> Option<u8> {
    let stream = TcpStream::connect(address).unwrap();
    let mut raw = primer_harness::Raw::over(stream);
    // The broker may have closed the connection already.
    let _ = raw.try_send(&connect(Version::V5, "refused").build());
    let code = raw.recv_packet().map(|connack| connack[3]);
    assert_ne!(code, Some(0), "the client must be rejected");
    code
}
