//! Helpers shared by the token and hook tests.

use std::{fs, time::Duration};

use primer_harness::wire::{Connect, Version, connect};
use primer_harness::{Broker, Client, Launch};

use crate::access::test_dir::TestDir;

pub(crate) const WRONG: u8 = 0x86;
pub(crate) const NOT_AUTHORIZED: u8 = 0x87;
pub(crate) const UNAVAILABLE: u8 = 0x88;

pub(crate) fn write(dir: &TestDir, name: &str, text: &str) {
    fs::write(dir.path(name), text).expect("a file");
}

/// Starts a broker with a configuration and a data directory.
pub(crate) fn start(dir: &TestDir, config: &str) -> Broker {
    write(dir, "primer.toml", config);
    Launch::new().args(&["--config", &dir.path("primer.toml"), "--data", &dir.path("data")]).start()
}

pub(crate) fn stop(broker: &mut Broker) {
    broker.terminate();
    assert!(broker.wait(Duration::from_secs(30)).is_some_and(|status| status.success()));
}

pub(crate) fn reload(dir: &TestDir, broker: &mut Broker, config: &str) {
    write(dir, "primer.toml", config);
    broker.sighup_and_wait_for("reloaded configuration access=");
}

pub(crate) fn login(client_id: &str, user: &str, password: &str) -> Connect {
    connect(Version::V5, client_id).user(user).password(password.as_bytes())
}

/// Returns the CONNACK reason code.
pub(crate) fn code(broker: &Broker, connect: &Connect) -> u8 {
    Client::try_open(broker.addr(), connect).map_or_else(
        |refused| refused.code.expect("a CONNACK"),
        |client| {
            client.disconnect();
            0
        },
    )
}

/// Returns whether the client may publish to each topic.
pub(crate) fn may_write<const N: usize>(client: &mut Client, topics: [&str; N]) -> [bool; N] {
    topics.map(|topic| client.publish(topic, "", 1) != NOT_AUTHORIZED)
}
