//! The software on a machine: a broker with bridges, devices and rules, assembled the same way as in `primer serve`.

use std::sync::Arc;

use primer::{
    Definition, LogDefinition,
    frontend::{cluster::Transport, storage::Disk},
};
use primer_bridge::{Bridges, Dialer};
use primer_broker::{
    Broker, BrokerStartError, DataOptions, Options,
    access::{
        AccessGuard, AnonymousAuthenticator, AuthRequest, Authenticator, Authorizer, Credentials, OpenAuthorizer,
        ReasonCode, Verification,
    },
    bridging::BridgeHandle,
    cluster::{BrokerClusterOptions, Secret},
    options::Ports,
    options::StoreOptions,
};
use primer_inspect::Inspector;
use primer_mapping::{Host, Mapping};
use primer_registry::{DeviceRegistry, RegistryOptions};
use serde_json::json;

use crate::{
    schedule::{Workload, Workloads},
    sim::drive::small,
};

/// Filter for the numbered messages, used by the queues, the log, the rule and the bridge.
pub(crate) const NUMBERED: &str = "n/#";

/// Queues that receive all numbered messages.
pub(crate) const QUEUES: [&str; 2] = ["jobs", "archive"];

/// Queue that the rule writes to.
pub(crate) const RULE_OUTPUT: &str = "ruled";

/// Log of all numbered messages.
pub(crate) const LOG: &str = "history";

/// Names and MQTT versions of the inbound bridges. In a partition, they take turns on the session at different rates.
pub(crate) const INBOUND: [(&str, &str); 2] = [("down3", "3.1.1"), ("down5", "5.0")];

pub(crate) struct Configuration<'w> {
    pub(crate) node: primer::ClusterOptions,
    pub(crate) workloads: &'w Workloads,
    pub(crate) log_copies: u32,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) dialer: Dialer,
    pub(crate) access: Option<Access>,
}

/// A site's user permissions, and the memory that its users share on each node.
#[derive(Debug, Clone)]
pub(crate) struct Access {
    pub(crate) access_guard: AccessGuard,
    pub(crate) memory_bytes_max: usize,
    /// `None` for the smallest disk limit, with short segments.
    pub(crate) store: Option<StoreOptions>,
    /// High watermark for each session and for the outbox.
    pub(crate) max_messages: Option<usize>,
}

/// Authenticator that treats every username as proven.
#[derive(Debug)]
struct ByName;

impl Authenticator for ByName {
    fn authenticate(&self, attempt: &AuthRequest<'_>) -> Result<Verification, ReasonCode> {
        Ok(if attempt.username.is_some() { Verification::Proven } else { Verification::Claimed })
    }

    fn is_slow(&self) -> bool {
        false
    }

    fn credentials(&self, _: &str) -> Option<Credentials> {
        None
    }

    fn offers_scram(&self) -> bool {
        false
    }
}

/// Segment size, small enough that ordinary seeds create blocks and summaries, and clean segments. A smaller file would
/// consist mostly of redb's own pages.
const ROTATION_BYTES: u64 = primer_storage::limits::segment_bytes(1);

/// Components that run alongside the broker. They stop when dropped.
#[derive(Default)]
pub(crate) struct Parts {
    bridges: Option<Bridges>,
    registry: Option<DeviceRegistry>,
    mapping: Option<Mapping>,
}

/// Starts a node's broker, along with the components that the workloads use.
pub(crate) fn start(configuration: Configuration<'_>) -> Result<(Broker, Parts), BrokerStartError> {
    let Configuration { node, workloads, log_copies, disk, transport, dialer, access } = configuration;
    let store = access.as_ref().and_then(|access| access.store.clone());
    let store = store.unwrap_or_else(|| StoreOptions { rotation_bytes: ROTATION_BYTES, ..small() });
    let mut options = Options {
        data: Some(DataOptions { directory: "simulated".into(), store }),
        ports: Ports { disk: Some(disk), transport: Some(transport) },
        cluster: BrokerClusterOptions {
            secret: Some(Secret::new("a secret for the tests").unwrap()),
            node,
            ..BrokerClusterOptions::default()
        },
        ..without_listeners()
    };
    if workloads.contains(&Workload::Wan) {
        options.sys_interval = Options::default().sys_interval; // `$SYS` is a part of the idle traffic
    }
    // A message is redelivered after each fault, and must not become a dead letter.
    let patient = Definition { max_deliveries: 1_000, ..Definition::default() };
    let bind = vec![NUMBERED.to_owned()];
    if workloads.contains(&Workload::Queues) {
        let bound = Definition { bind: bind.clone(), ..patient.clone() };
        options.queues.extend(QUEUES.map(|name| (name.to_owned(), bound.clone())));
    }
    if workloads.contains(&Workload::Rule) {
        options.queues.push((RULE_OUTPUT.to_owned(), patient));
    }
    if workloads.contains(&Workload::Log) {
        options.logs.push((LOG.to_owned(), LogDefinition { bind, copies: log_copies, ..LogDefinition::default() }));
    }
    let max_messages = access.as_ref().and_then(|access| access.max_messages);
    options.queue.messages_max = max_messages.unwrap_or(options.queue.messages_max);
    let mut parts = Parts::default();
    let prepare = |bridging: &BridgeHandle| parts = Parts::start(bridging, workloads, dialer, max_messages);
    let broker = match access {
        Some(Access { access_guard, memory_bytes_max, .. }) => {
            options.node.memory_bytes_max = memory_bytes_max;
            start_broker(options, ByName, access_guard, prepare)
        }
        None => start_broker(options, AnonymousAuthenticator, OpenAuthorizer, prepare),
    }?;
    Ok((broker, parts))
}

/// Starts the broker at the far end of the bridge.
pub(crate) fn start_remote() -> Broker {
    start_broker(without_listeners(), AnonymousAuthenticator, OpenAuthorizer, |_| {}).unwrap()
}

/// Starts a broker with its inspector, in the same order as `primer serve`.
fn start_broker(
    options: Options,
    authenticator: impl Authenticator,
    authorizer: impl Authorizer,
    prepare: impl FnOnce(&BridgeHandle),
) -> Result<Broker, BrokerStartError> {
    let mut inspector = None;
    let broker = Broker::start_bridging(options, authenticator, authorizer, |bridging| {
        inspector = Some(Inspector::serve(bridging));
        prepare(bridging);
        Ok(())
    })?;
    inspector.unwrap().start_publishing_alarms();
    Ok(broker)
}

fn without_listeners() -> Options {
    Options { listeners: Vec::new(), sys_interval: std::time::Duration::ZERO, ..Options::default() }
}

impl Parts {
    fn start(bridging: &BridgeHandle, workloads: &Workloads, dialer: Dialer, max_messages: Option<usize>) -> Self {
        let mut parts = Self::default();
        let mut definitions = Vec::new();
        if workloads.contains(&Workload::Bridge) {
            let uplink = json!({"address": "mqtt://remote", "client_id": "site", "out": [{"topic": NUMBERED}], "max_messages": max_messages});
            definitions.push(("uplink", uplink));
        }
        if workloads.contains(&Workload::Commands) {
            definitions.extend(INBOUND.map(|(name, version)| {
                let inward = json!([{"topic": format!("cmd/{name}/#")}]);
                (name, json!({"address": "mqtt://remote", "client_id": name, "version": version, "in": inward}))
            }));
        }
        if !definitions.is_empty() {
            let bridges =
                parts.bridges.insert(Bridges::with_dialer(bridging, dialer, primer::frontend::system::random()));
            for (name, definition) in definitions {
                bridges.define(name, Some(&serde_json::from_value(definition).unwrap())).unwrap();
            }
            bridges.run();
        }
        if workloads.contains(&Workload::Devices) {
            parts.registry = Some(DeviceRegistry::start(bridging, &RegistryOptions::default(), None));
        }
        if workloads.contains(&Workload::Rule) || workloads.contains(&Workload::StatefulRules) {
            parts.mapping = Some(Mapping::start(bridging.node(), Host::new(), None));
        }
        parts
    }
}
