//! A pair set up with `primer init` and `primer init --join`, whose link can be cut.

use primer_harness::{
    Broker, Client, Launch, ScratchDir,
    cli::{self, against},
    port::free_port,
    program,
};
use serde_json::Value;

use super::fixture::{Relay, await_ready, eventually, status_of};

pub(super) struct Site {
    pub(super) nodes: [Broker; 2],
    relays: [Relay; 2],
    _directories: [ScratchDir; 2],
}

impl Site {
    pub(super) fn start() -> Self {
        let directories = [(); 2].map(|()| ScratchDir::new("site"));
        let ports = [free_port(), free_port()];
        let relays = ports.map(Relay::to);
        let start = |at: usize, arguments: &[&str]| {
            let addresses = [("PRIMER_CLUSTER__BIND", ports[at]), ("PRIMER_CLUSTER__ADVERTISE", relays[at].port)]
                .map(|(name, port)| (name, format!("127.0.0.1:{port}")));
            let mut init = program::command();
            init.args(["init", &directories[at].arg("."), "--node", &format!("node{at}")]).args(arguments);
            let output = init.envs(addresses.clone()).output().expect("failed to run primer");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            let config = std::fs::read_to_string(directories[at].file("primer.toml")).expect("a configuration");
            directories[at].write("primer.toml", without_listeners(&config));
            let launch = Launch::new().args(&["--config", &directories[at].arg("primer.toml")]);
            addresses.iter().fold(launch, |launch, (name, address)| launch.env(name, address)).start()
        };
        let first = start(0, &[]);
        let port = first.port().to_string();
        cli::run(&["user", "create", "app", "--permissions", "app", "-p", &port], b"secret").text();
        let invitation = against(&first, "cluster invite --json").json();
        let second = start(1, &["--join", invitation["join"].as_str().expect("an invitation")]);
        let site = Self { nodes: [first, second], relays, _directories: directories };
        site.heal();
        site
    }

    /// Connects a client that may use all topics and queues.
    #[track_caller]
    pub(super) fn client(&self, at: usize) -> Client {
        Client::v5_with(self.nodes[at].addr(), "", |connect| connect.user("app").password(b"secret"))
    }

    #[track_caller]
    pub(super) fn subscriber(&self, at: usize, filter: &str) -> Client {
        let mut client = self.client(at);
        assert_eq!(client.subscribe(filter, 1), 1);
        client
    }

    /// Cuts the link. Returns before the nodes have noticed.
    pub(super) fn split(&self) {
        self.relays.iter().for_each(Relay::cut);
    }

    /// Restores the link, and waits until the nodes have merged.
    #[track_caller]
    pub(super) fn heal(&self) {
        self.relays.iter().for_each(Relay::heal);
        for (at, node) in self.nodes.iter().enumerate() {
            eventually("the nodes are connected", || status_of(node, 1 - at)["state"] == "connected");
        }
        self.nodes.iter().for_each(await_ready);
    }

    /// Returns the node's active alarm with the given name.
    pub(super) fn alarm(&self, at: usize, name: &str) -> Option<Value> {
        let status: Value = serde_json::from_str(&against(&self.nodes[at], "status --json").stdout).ok()?;
        status["alarms"].as_array()?.iter().find(|alarm| alarm["name"] == name).cloned()
    }
}

/// Removes the tables that use fixed ports, because tests run in parallel.
fn without_listeners(config: &str) -> String {
    let mut is_kept = true;
    let kept = config.split_inclusive('\n').filter(|line| {
        if line.starts_with('[') {
            is_kept = !line.starts_with("[listeners") && !line.starts_with("[http");
        }
        is_kept
    });
    kept.collect()
}
