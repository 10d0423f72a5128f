//! Brokers, clients and commands for this suite.

use primer_harness::{Broker, Client};

/// Starts a broker whose directory contains `files`, given as name and contents.
pub(crate) fn with_files(option: [&str; 2], files: &[(&str, &str)]) -> Broker {
    let mut broker = Broker::start();
    for (name, text) in files {
        std::fs::write(broker.dir().join(name), text).expect("the directory exists");
    }
    broker.add_args(&option);
    broker.restart();
    broker
}

pub(crate) fn subscriber(broker: &Broker, id: &str, filter: &str) -> Client {
    let mut client = Client::v5(broker.addr(), id);
    client.subscribe(filter, 1);
    client
}

pub(crate) use primer_harness::cli::against as primer;

pub(crate) fn with_acl(acl: &str) -> Broker {
    with_files(["--config", "a.toml"], &[("a.toml", "[access]\nacl_file = 'acl'\n"), ("acl", acl)])
}
