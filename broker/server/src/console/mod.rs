//! Reading and changing a running broker from another frontend, such as HTTP. The frontend decides who may do what.
//!
//! Queues, rules, the cluster, incidents and traces have commands instead: see
//! [`primer::internal::frontend::Backend::commands`].

mod entrance;
pub mod logging;
mod publish;
mod pulled;
pub mod reload;
mod retained;
mod sessions;

use std::{net::SocketAddr, ops::Range, sync::Arc};

pub use primer::internal::cluster::Replies;
use primer::{Node, error::TableError, internal::frontend::CommandError};

pub use self::{
    entrance::WebEntrance,
    publish::{Outgoing, PublishError},
    retained::Branch,
    sessions::{SessionError, SessionInfo, SessionMessage, SubscriptionInfo},
};
pub use crate::pulls::PullError;
use crate::{
    Options, Snapshot,
    access::Identity,
    accounts::new_node,
    bans::{self, Ban, BanKind},
    front::{Front, readiness},
    hub::Hub,
    inspect::{
        alarms,
        inspector::Inspector,
        model::{
            AuditKind, AuditPage, AuditSelection, Finding, Incident, ListenerRow, LiveTopics, Overview, Selection,
        },
    },
};

/// Client identifier of the console's publishes and changes, as in EMQX.
const CLIENT_ID: &str = "http_api";

/// Handle of a running broker. Cheap to clone. Functions that visit all sessions say "Blocks".
#[derive(Debug, Clone)]
pub struct Console {
    hub: Arc<Hub>,
    front: Arc<Front>,
    inspector: Arc<Inspector>,
}

/// Person or program behind a change.
#[derive(Debug, Clone)]
pub struct Actor {
    /// Name of the user or the key.
    pub name: Arc<str>,
    /// Network address.
    pub peer: SocketAddr,
}

impl Actor {
    /// Returns the identity with all rights, because the frontend has checked the role.
    fn identity(&self) -> Identity {
        Identity { is_operator: true, ..self.as_user() }
    }

    fn as_user(&self) -> Identity {
        Identity::remote(CLIENT_ID.into(), Some(Arc::clone(&self.name)), self.peer)
    }
}

impl Console {
    pub(crate) fn new(front: &Arc<Front>, inspector: Arc<Inspector>) -> Self {
        Self { hub: Arc::clone(&front.hub), front: Arc::clone(front), inspector }
    }

    /// Returns the node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.hub.plane.node
    }

    /// Returns the name of the node.
    #[must_use]
    pub fn node_name(&self) -> String {
        self.hub.diagnostics.node_name()
    }

    /// Returns the options in effect.
    #[must_use]
    pub fn options(&self) -> Arc<Options> {
        Arc::clone(&self.hub.settings.options())
    }

    /// Returns true if timers have run within 30 seconds, or the broker is stopping.
    #[must_use]
    pub fn is_live(&self) -> bool {
        readiness::is_live(&self.hub)
    }

    /// Returns the checks for readiness by name, each with the reason of a failure. Other nodes do not count.
    #[must_use]
    pub fn readiness(&self) -> readiness::Checks {
        readiness::check(&self.front)
    }

    /// Returns false while a new node waits for the users and rules of its cluster.
    #[must_use]
    pub fn has_accounts(&self) -> bool {
        !new_node::is_waiting(&self.hub.plane, &self.hub.access)
    }

    /// Returns the listeners.
    #[must_use]
    pub fn listeners(&self) -> Vec<ListenerRow> {
        self.front.listeners.rows()
    }

    /// Returns all figures. Blocks.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::of(&self.hub)
    }

    /// Returns the present counters, with the sums over sessions from `walked`, and without lists of sessions and
    /// queues. Locks no session and no queue.
    #[must_use]
    pub fn recount(&self, walked: &Snapshot) -> Snapshot {
        Snapshot::recount(&self.hub, walked)
    }

    /// Returns the present alarms, worst first. The growth of queues comes from two snapshots.
    pub async fn alarms(&self, now: &Snapshot, before: &Snapshot) -> Vec<Finding> {
        alarms::between(&self.hub, &now.queues, &before.queues, now.uptime.saturating_sub(before.uptime)).await
    }

    /// Returns the latest overview, and samples publishes for the next 10 seconds. The first call takes a second.
    ///
    /// # Errors
    /// The selected node is unknown, or does not answer.
    pub async fn overview(&self, selection: &Selection) -> Result<Overview, CommandError> {
        self.inspector.overview(selection).await
    }

    /// Returns the `uptime_ms` that an [overview](Self::overview) would have now, without asking other nodes.
    pub async fn overview_ms(&self) -> u64 {
        self.inspector.observer.overview(&self.hub).await.uptime_ms
    }

    /// Returns the topics in use that contain `filter`, and samples publishes for the next 10 seconds.
    ///
    /// # Errors
    /// `node` is unknown, or does not answer.
    pub async fn live_topics(
        &self,
        filter: String,
        limit: usize,
        node: Option<&str>,
    ) -> Result<LiveTopics, CommandError> {
        self.inspector.topics(filter, limit, node).await
    }

    /// Returns the names of all brokers of the cluster, in order.
    #[must_use]
    pub fn node_names(&self) -> Vec<String> {
        self.inspector.node_names()
    }

    /// Sets or lifts a ban, and disconnects the banned clients. [`Node::sync`] waits for the disk. Blocks.
    ///
    /// # Errors
    /// The ban is too long, or there are too many bans. Nothing has changed.
    pub fn set_ban(&self, kind: BanKind, who: &str, ban: Option<&Ban>) -> Result<(), TableError> {
        bans::enforcing::set(&self.hub, kind, who, ban)
    }

    /// Records a change in the log, in the audit trail, and as an incident. [`save_audit`](Self::save_audit) or the
    /// next five seconds make the entry durable.
    pub fn note_change(&self, actor: &Actor, what: &str) {
        self.hub.diagnostics.note_change(&actor.identity(), "request", what);
    }

    /// Records a sign-in in the audit trail.
    pub fn note_sign_in(&self, actor: &Actor, how: &str) {
        self.hub.diagnostics.audit(AuditKind::SignIn, &actor.identity(), how);
    }

    /// Records a refusal in the audit trail.
    pub fn note_refusal(&self, actor: &Actor, what: &str) {
        self.hub.diagnostics.audit(AuditKind::Refusal, &actor.identity(), what);
    }

    /// Waits until the audit trail is durable, two seconds at most.
    pub async fn save_audit(&self) {
        self.hub.diagnostics.audit.save(&self.hub.plane.node).await;
    }

    /// Returns a page of the audit trail of the cluster.
    ///
    /// # Errors
    /// The selected node is unknown, or does not answer.
    pub async fn audit(&self, selection: &AuditSelection) -> Result<AuditPage, CommandError> {
        self.inspector.audit(selection).await
    }

    /// Returns the last incidents of each kind at this node, newest first. The period is in milliseconds since the
    /// start of the node. One that begins with `None` includes [restored](Self::restore_incidents) incidents.
    #[must_use]
    pub fn incidents_during(&self, period: &Range<Option<u64>>, each_max: usize) -> Vec<Incident> {
        self.hub.diagnostics.incidents.during(period, each_max)
    }

    /// Adds incidents of earlier processes, given newest first. These raise no alarm.
    pub fn restore_incidents(&self, incidents: impl Iterator<Item = Incident>) {
        self.hub.diagnostics.incidents.restore(incidents);
    }
}
