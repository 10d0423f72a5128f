//! The interface that `primer-registry` uses to run the device registry.

use std::{
    fmt::Display,
    sync::{Arc, Weak},
    time::Duration,
};

use primer::{
    Node,
    frontend::{command::CommandError, routing::RetainedMessage},
};
use primer_mqtt::ReasonCode;

use crate::{
    access::Identity,
    accounts::ban_enforcement,
    bans::{Ban, BanKind},
    bridging::BridgeHandle,
    commands::ban::CreateBan,
    diagnostics::{
        incidents::{CONNECT_REFUSED, IncidentEvent},
        model::Kind,
    },
    lifecycle::end,
    options::Options,
    publish::direct_messages::DirectSender,
    session::{authorization, hub::Hub},
};
pub use crate::{
    device_service::{ClosedConnection, DeviceLogin, DeviceService, PublishDecision, RetainedVisitor},
    stats::traffic::TrafficTotals,
};

/// A handle to the broker for use by its [`DeviceService`]. Cheap to clone.
#[derive(Debug, Clone)]
pub struct DeviceHost(Arc<Hub>);

impl From<&BridgeHandle> for DeviceHost {
    fn from(bridging: &BridgeHandle) -> Self {
        Self(Arc::clone(&bridging.0))
    }
}

impl DeviceHost {
    /// Returns the broker's node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.0.plane.node
    }

    /// Returns the broker's current options.
    #[must_use]
    pub fn options(&self) -> Arc<Options> {
        Arc::clone(&self.0.settings.options())
    }

    /// Installs the service and the topic prefixes it handles. Later calls have no effect.
    pub fn set_service(&self, service: Weak<dyn DeviceService>, prefixes: Vec<&'static str>) {
        self.0.access.devices.set(service, prefixes);
    }

    /// Returns false only if a publish to the topic cannot reach anyone.
    #[must_use]
    pub fn has_audience(&self, topic: &str) -> bool {
        let hub = &self.0;
        let node = self.node();
        let mut is_routed = false;
        hub.plane.routes.read().matching(topic, |_| is_routed = true);
        is_routed
            || node.backend().has_subscribers()
            || node.backend().has_bound_logs()
            || node.backend().queues_of(topic).is_ok_and(|queues| !queues.is_empty())
            || hub.outlets.is_any() && hub.outlets.all().iter().any(|outlet| outlet.route_of(topic).is_some())
            || node.cluster().is_some_and(|cluster| cluster.routes().has_subscribers(topic))
    }

    /// Returns true if the password file or ACL file contains this user.
    #[must_use]
    pub fn knows_user(&self, name: &str) -> bool {
        self.0.access.authenticator.knows_user(name)
    }

    /// Returns the traffic totals for a client connected to this node.
    #[must_use]
    pub fn totals(&self, client_id: &str) -> Option<TrafficTotals> {
        let session = self.0.registry.get(client_id)?;
        let state = session.lock();
        state.is_connected().then(|| state.traffic.totals())
    }

    /// Calls `visit` for each retained message that matches a filter.
    pub fn visit_retained(&self, filter: &str, visit: impl FnMut(&RetainedMessage)) {
        self.0.plane.retained.for_each_match(filter, self.0.plane.clock.now_ms(), visit);
    }

    /// Sends a QoS 0 message to one connected client, regardless of its subscriptions.
    pub fn send_to(&self, client_id: &str, topic: &str, payload: &[u8]) {
        if let Some(session) = self.0.registry.get(client_id) {
            DirectSender::to(&self.0, &session).send(topic, &[], payload);
        }
    }

    /// Disconnects a client if it is [no longer allowed to stay](DeviceService::may_stay).
    pub fn recheck_client(&self, client_id: &str) {
        self.0.access.count_change();
        self.0.registry.get(client_id).inspect(|session| authorization::access_changed(&self.0, &mut session.lock()));
    }

    /// Disconnects a client without publishing its will, and discards its session and messages, if the session is on
    /// this node.
    pub async fn end_session(&self, client_id: &str) {
        const TIMEOUT: Duration = Duration::from_secs(5);
        let Some(session) = self.0.registry.get(client_id) else { return };
        let connection = {
            let mut state = session.lock();
            if !state.is_connected() && state.replica.as_ref().is_some_and(|replica| !replica.ownership.is_leader()) {
                return;
            }
            state.cancel_will(&self.0.replication);
            if state.is_connected() {
                state.attachment.request_close(ReasonCode::ADMINISTRATIVE_ACTION);
                state.attachment.wake();
            }
            state.connections.current()
        };
        let is_over = session.until(|state| state.is_free() || state.connections.current() != connection);
        if tokio::time::timeout(TIMEOUT, is_over).await.is_ok() && session.lock().is_free() {
            // The caller waits for the commit.
            let _ = end::end_session(&self.0, &session);
        }
    }

    /// Logs a client's rejected request and records it as an incident.
    pub fn note_refusal(&self, identity: &Identity, why: &dyn Display) {
        self.0.diagnostics.note(&IncidentEvent::of(Kind::Refusal, identity, CONNECT_REFUSED, why));
        self.0.stats.denials.log(self.0.plane.clock.now_ms(), || {
            identity.span().in_scope(|| tracing::info!(error = %why, "device request rejected"));
        });
    }

    /// Records a change made by a client in the log and the audit trail.
    pub fn record_change(&self, by: &Identity, what: &str) {
        self.0.diagnostics.record_change(by, "device", what);
    }

    /// Executes [`CreateBan`] without waiting for the disk.
    ///
    /// # Errors
    /// Fails without changing anything if the request is invalid or there are too many bans.
    pub fn create_ban(&self, request: CreateBan) -> Result<Ban, CommandError> {
        ban_enforcement::create(&self.0, request)
    }

    /// Lifts a ban without waiting for the disk. Returns the ban, or `None` if there was none.
    ///
    /// # Errors
    /// Fails without changing anything if `who` is not valid for this kind of ban.
    pub fn delete_ban(&self, kind: BanKind, who: &str) -> Result<Option<Ban>, CommandError> {
        ban_enforcement::delete(&self.0, kind, who)
    }
}
