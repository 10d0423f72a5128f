//! The interface that `primer-bridge` uses to run bridges to other brokers.
//!
//! An [`Outlet`] collects outgoing publishes in queues. An [`Inlet`] feeds a remote's messages through the same path as
//! client publishes, with the same acknowledgement guarantees.

mod inlet;

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Weak, atomic::Ordering},
};

use primer::{
    Node,
    frontend::routing::{RetainedMessage, RetainedPage},
};
use primer_core::message::{Message, MessageParts, NEVER_MS};
use primer_mqtt::codec::packet::QoS;

pub use self::inlet::{IncomingPublish, Inlet};
use crate::{
    access::{BRIDGE_PREFIX, Identity, ReadCoverage, TopicAction, Verification},
    certificate_renewal::CertificateRenewer,
    limits::SWEEP_SLICE,
    loops::{BridgeOrigin, EgressContext},
    options::Options,
    publication::{Publication, qos_of, targets::strip_delay_prefix},
    publish::{batch::PublishBatch, pipeline, to_bridges},
    session::hub::Hub,
};
pub use crate::{
    bridge_routes::{Outlet, OutletRoute, OutletState},
    loops::{BrokerName, DuplicateReason, LoopMark, VIA, WANTS_MARKS},
};

/// A handle to the broker for use by bridges. Cheap to clone.
#[derive(Debug, Clone)]
pub struct BridgeHandle(pub(crate) Arc<Hub>);

/// A [`BridgeHandle`] that does not keep the broker alive, for command handlers and other state that the broker owns.
#[derive(Debug, Clone)]
pub struct WeakBridging(Weak<Hub>);

impl WeakBridging {
    /// Returns the handle, or `None` if the broker has been shut down and dropped.
    #[must_use]
    pub fn upgrade(&self) -> Option<BridgeHandle> {
        self.0.upgrade().map(BridgeHandle)
    }
}

impl BridgeHandle {
    /// Returns a handle that does not keep the broker alive.
    #[must_use]
    pub fn downgrade(&self) -> WeakBridging {
        WeakBridging(Arc::downgrade(&self.0))
    }

    /// Sets the hook that renews the listeners' certificates. Only the first call has an effect.
    pub fn set_certificate_renewer(&self, renewer: Arc<dyn CertificateRenewer>) {
        // A second hook is ignored, as documented.
        let _ = self.0.certificate_renewal.renewer.set(renewer);
    }

    /// Returns a bridge's identity, whose username is `bridge/NAME`.
    #[must_use]
    pub fn identity(name: &str) -> Arc<Identity> {
        Arc::new(Identity {
            client_id: format!("{BRIDGE_PREFIX}{name}").into(),
            username: Some(format!("bridge/{name}").into()),
            peer: SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
            verification: Verification::Proven,
            is_local: false,
            is_certified: false,
            allow_anonymous: None,
            is_operator: false,
            grant: None,
            credential: Default::default(),
        })
    }

    /// Returns the broker's node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.0.plane.node
    }

    /// Returns a fingerprint of the machine and node name that is stable across restarts.
    #[must_use]
    pub fn machine_fingerprint(&self) -> u64 {
        let machine_id = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
        let identity = format!("{machine_id} {} {}", crate::loops::machine::place(None), self.options().node_name);
        primer_access::fingerprint(identity.as_bytes())
            .bytes()
            .fold(0, |hash: u64, byte| hash.wrapping_mul(31) ^ u64::from(byte))
    }

    /// Returns false while a new node is waiting to receive the cluster's users and devices.
    #[must_use]
    pub fn has_accounts(&self) -> bool {
        !crate::accounts::new_node::is_waiting(&self.0.plane, &self.0.access)
    }

    /// Returns true until a node that has joined a cluster has synced with it for the first time.
    #[must_use]
    pub fn is_new_node(&self) -> bool {
        crate::accounts::new_node::is_new(&self.0.plane, &self.0.access)
    }

    /// Returns the catalog of users and ACL rules, or `None` if the host application supplies its own authenticator.
    #[must_use]
    pub fn account_catalog(&self) -> Option<Arc<dyn primer::frontend::definitions::Catalog>> {
        let guard = self.0.access.authenticator.guard()?.clone();
        Some(Arc::new(crate::accounts::catalog::AccountCatalog { hub: Arc::clone(&self.0), guard }))
    }

    /// Returns the broker's current options.
    #[must_use]
    pub fn options(&self) -> Arc<Options> {
        Arc::clone(&self.0.settings.options())
    }

    /// Returns the name that identifies this broker in loop marks.
    #[must_use]
    pub fn name(&self) -> BrokerName {
        self.0.loops.name(&self.0.plane.node, self.0.plane.clock.now_ms())
    }

    /// Returns true if the broker serves device twin requests.
    #[must_use]
    pub fn has_twins(&self) -> bool {
        self.0.access.devices.serves(primer_core::address::SHADOW)
    }

    /// Replaces all outlets.
    pub fn set_outlets(&self, outlets: Vec<Arc<Outlet>>) {
        self.0.outlets.set(outlets);
    }

    /// Returns the reason if the ACL denies a bridge read access to a filter or write access to a topic.
    #[must_use]
    pub fn denial(&self, identity: &Identity, topic: &str, action: TopicAction) -> Option<String> {
        let decider = &self.0.access.decider;
        let topic = if action == TopicAction::Write { strip_delay_prefix(topic) } else { topic };
        let may = match action {
            TopicAction::Read => decider.may_subscribe(identity, topic) != ReadCoverage::None,
            TopicAction::Write => decider.may_publish(identity, topic, QoS::AtLeastOnce, false),
        };
        (!may).then(|| decider.explain(identity, topic, action))
    }

    /// Returns the retained message for a topic.
    #[must_use]
    pub fn retained(&self, topic: &str) -> Option<RetainedMessage> {
        let mut found = self.0.plane.retained.get(topic);
        if found.is_none() && self.0.access.devices.serves(topic) {
            self.0
                .access
                .devices
                .look_up(topic, None, &mut { SWEEP_SLICE }, |retained| found.replace(retained.clone()).is_none());
        }
        found
    }

    /// Returns false only if no retained message can match the filter.
    #[must_use]
    pub fn may_have_retained(&self, filter: &str) -> bool {
        let plane = &self.0.plane;
        let mut steps = SWEEP_SLICE;
        !matches!(plane.retained.look_up(filter, None, &mut steps, plane.clock.now_ms(), |_| false), RetainedPage::End)
    }

    /// Returns the topics matching `filter` whose retained message came from `bridge` at or after the given Unix time,
    /// in seconds.
    #[must_use]
    pub fn retained_by(&self, bridge: &Identity, filter: &str, since_unix_s: u64) -> Vec<String> {
        let plane = &self.0.plane;
        let mut topics = Vec::new();
        let mut after = None;
        loop {
            let take = |retained: &RetainedMessage| {
                if retained.publisher.as_ref() == Some(&bridge.client_id) && u64::from(retained.unix_s) >= since_unix_s
                {
                    topics.push(retained.message.topic().to_owned());
                }
                true
            };
            match plane.retained.look_up(filter, after.as_deref(), &mut { SWEEP_SLICE }, plane.clock.now_ms(), take) {
                RetainedPage::More(last) => after = Some(last),
                _ => return topics,
            }
        }
    }

    /// Copies a route's retained messages into its queue. Returns the count once they are durable, or `None` if the
    /// disk has failed.
    pub async fn copy_retained(&self, outlet: &Outlet, route: &OutletRoute) -> Option<usize> {
        let hub = &*self.0;
        let mut after = None;
        let mut count = 0;
        loop {
            let mut batch = PublishBatch::for_task(hub);
            let mut found = Vec::new();
            let take = |retained: &RetainedMessage| {
                found.push(retained.clone());
                true
            };
            let page =
                hub.plane.retained.look_up(&route.filter, after.as_deref(), &mut { SWEEP_SLICE }, batch.now_ms, take);
            found.retain(|retained| {
                outlet.route_of(retained.message.topic()).is_some_and(|first| std::ptr::eq(first, route))
            });
            for retained in &found {
                let publication =
                    Publication::from_message(&retained.message, qos_of(retained.qos.max(1)), true, batch.now_ms);
                let publication = Publication { publisher: retained.publisher.as_ref(), ..publication };
                count += usize::from(to_bridges::enqueue_retained_in_outlet(hub, &mut batch, &publication, outlet));
            }
            batch.finish(hub);
            if hub.plane.node.sync().await.is_err() {
                return None;
            }
            let RetainedPage::More(last) = page else { return Some(count) };
            after = Some(last);
            tokio::task::yield_now().await;
        }
    }

    /// Appends the loop marks for a message that was pushed directly into an outbox, and so originates at this broker.
    pub fn mark_as_origin(&self, message: &MessageParts<'_>, rules: u8, out: &mut Vec<u8>) {
        let now_ms = self.0.plane.clock.now_ms();
        let exit = EgressContext {
            now_ms,
            own: self.0.loops.name(&self.0.plane.node, now_ms),
            passage: BridgeOrigin::NEW_MESSAGE,
            rules,
            exits: 1,
        };
        self.0.loops.handle_exit(exit, message, out);
    }

    /// Returns how long bridges must pause sending while the broker probes for a loop, in milliseconds.
    #[must_use]
    pub fn held_ms(&self) -> u64 {
        match self.0.loops.held_until_ms.load(Ordering::Relaxed) {
            0 => 0,
            until_ms => until_ms.saturating_sub(self.0.plane.clock.now_ms()),
        }
    }

    /// Returns the number of messages dropped for the given reason, across all bridges and clients.
    #[must_use]
    pub fn repeats(&self, repeat: DuplicateReason) -> u64 {
        self.0.loops.repeats[repeat as usize].load(Ordering::Relaxed)
    }

    /// Returns true if a client has been identified as another broker's bridge.
    #[must_use]
    pub fn has_bridge_clients(&self) -> bool {
        self.0.loops.has_bridge_clients.load(Ordering::Relaxed)
    }

    /// Publishes a retained message on behalf of a bridge, so it bypasses that bridge's outbox. An empty payload clears
    /// the retained message.
    pub fn retain_as(&self, bridge: &Identity, topic: &str, payload: &str) {
        let mut batch = PublishBatch::begin(&self.0);
        let message = Message::new(&MessageParts {
            topic,
            properties: &[],
            payload: payload.as_bytes(),
            expires_at_ms: NEVER_MS,
        });
        let publication = Publication::from_message(&message, QoS::AtLeastOnce, true, batch.now_ms);
        let publication = Publication { publisher: Some(&bridge.client_id), ..publication };
        pipeline::publish_unacknowledged(&self.0, &mut batch, &publication, pipeline::PublishRoute::Destinations);
        batch.finish(&self.0);
    }

    /// Publishes a retained message as the broker itself. An empty payload clears the retained message.
    pub fn publish_state(&self, topic: &str, payload: &str) {
        let mut batch = PublishBatch::begin(&self.0);
        pipeline::publish_text(&self.0, &mut batch, topic, payload.as_bytes(), true);
        batch.finish(&self.0);
    }
}
