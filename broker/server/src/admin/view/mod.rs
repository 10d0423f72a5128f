//! A read-only view of one broker, which `primer-inspect` uses to compute overviews, diagnoses and alarms.

mod access;
mod health;
mod records;
mod routing;
mod sessions;

use std::sync::Arc;

use primer::{Node, frontend::system::Clock};

pub use self::{
    health::{BridgeLoop, MemoryUsage, TenantUsage},
    records::{MessageCounts, PublishSamples},
    routing::{MatchingSubscriptions, ShareMembership, TopicSubscribers},
    sessions::{BacklogStatus, ConnectionStatus, SessionStatus, SessionTraffic, SessionView},
};
use crate::{bridging::BridgeHandle, cluster, options::Options, session::hub::Hub};
pub use crate::{
    diagnostics::{
        topics::TopicList,
        trace::{PublishSample, TraceLines},
    },
    limits::{TRACES_MAX, WATCH_LEASE_MS},
    publication::targets::strip_delay_prefix,
    session::subscription_rights::split as split_share_group,
};

/// Read-only access to the state of one broker. Cheap to clone. Get one from [`BridgeHandle::view`].
///
/// The methods return copies, so the caller never holds one of the broker's locks. The broker keeps running between two
/// calls, which may therefore disagree. No method contacts another node or checks the caller's permissions.
///
/// Reading has one side effect. The broker only samples and traces while someone is watching, so the methods that
/// return samples, active topics or trace lines also keep their recording on for the next [`WATCH_LEASE_MS`].
///
/// Queues, logs, the store and the cluster belong to the [node](Self::node), and are read through its own API.
#[derive(Debug, Clone)]
pub struct BrokerView {
    hub: Arc<Hub>,
}

impl BridgeHandle {
    /// Returns a read-only view of the broker.
    #[must_use]
    pub fn view(&self) -> BrokerView {
        BrokerView { hub: Arc::clone(&self.0) }
    }
}

impl BrokerView {
    /// Returns the broker's node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.hub.plane.node
    }

    /// Returns the node's name as it appears in topics.
    #[must_use]
    pub fn node_name(&self) -> String {
        self.hub.diagnostics.node_name()
    }

    /// Returns the node's clock, which every `now_ms` and `at_ms` in this module refers to.
    #[must_use]
    pub fn clock(&self) -> &Clock {
        &self.hub.plane.clock
    }

    /// Returns the options in effect.
    #[must_use]
    pub fn options(&self) -> Arc<Options> {
        Arc::clone(&self.hub.settings.options())
    }

    /// Returns the address at which other nodes can reach this one.
    #[must_use]
    pub fn cluster_address(&self) -> String {
        cluster::own_address(&self.hub.settings)
    }

    /// Returns true once shutdown has begun.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.hub.shutdown.is_stopping()
    }
}
