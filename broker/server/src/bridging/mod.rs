//! Interface for bridges to other brokers, which the crate `primer-bridge` runs.
//!
//! An [`Outlet`] collects publishes in queues. An [`Inlet`] takes the messages of a remote on the path of a client's
//! publish, and returns the same proof.

mod inlet;

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, atomic::Ordering},
};

use primer::{
    Node,
    internal::frontend::{RetainedMessage, RetainedPage},
};
use primer_core::message::{Message, NEVER_MS, Parts};
use primer_mqtt::codec::packet::QoS;

pub use self::inlet::{IncomingPublish, Inlet};
use crate::{
    access::{Action, BRIDGE_PREFIX, Identity, Reading, Verification},
    certificate_renewal::CertificateRenewer,
    limits::SWEEP_SLICE,
    loops::{Exit, Passage},
    options::Options,
    publication::{Publication, qos_of, targets::undelayed},
    publish::{batch::Batch, bridged, pipeline},
    session::hub::Hub,
};
pub use crate::{
    bridge_routes::{Outlet, OutletRoute, OutletState},
    loops::{BrokerName, Mark, Repeat, VIA, WANTS_MARKS},
};

/// Handle of a broker for bridges. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Bridging(pub(crate) Arc<Hub>);

impl Bridging {
    /// Sets the hook that renews the listeners' certificates. Only the first call has an effect.
    pub fn set_certificate_renewer(&self, renewer: Arc<dyn CertificateRenewer>) {
        // A second hook is ignored, as documented.
        let _ = self.0.certificate_renewal.renewer.set(renewer);
    }

    /// Returns the identity of a bridge: the user `bridge/NAME`.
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

    /// Returns the node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.0.plane.node
    }

    /// Returns a number that stays the same across restarts, and differs between machines and node names.
    #[must_use]
    pub fn machine_fingerprint(&self) -> u64 {
        let machine_id = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
        let identity = format!("{machine_id} {} {}", crate::loops::machine::place(None), self.options().node_name);
        primer_access::fingerprint(identity.as_bytes())
            .bytes()
            .fold(0, |hash: u64, byte| hash.wrapping_mul(31) ^ u64::from(byte))
    }

    /// Returns false while a new node waits for the users and devices of its cluster.
    #[must_use]
    pub fn has_accounts(&self) -> bool {
        !crate::accounts::new_node::is_waiting(&self.0.plane, &self.0.access)
    }

    /// Returns the catalog of users and ACL rules, or `None` if the host program has its own authenticator.
    #[must_use]
    pub fn account_catalog(&self) -> Option<Arc<dyn primer::internal::frontend::Catalog>> {
        let guard = self.0.access.authenticator.guard()?.clone();
        Some(Arc::new(crate::accounts::catalog::AccountCatalog { hub: Arc::clone(&self.0), guard }))
    }

    /// Returns the options of the broker.
    #[must_use]
    pub fn options(&self) -> Arc<Options> {
        Arc::clone(&self.0.settings.options())
    }

    /// Returns the name of this broker in marks.
    #[must_use]
    pub fn name(&self) -> BrokerName {
        self.0.loops.name(&self.0.plane.node, self.0.plane.clock.now_ms())
    }

    /// Returns true if the broker answers the requests for twins.
    #[must_use]
    pub fn has_twins(&self) -> bool {
        self.0.access.devices.serves(primer_core::address::SHADOW)
    }

    /// Replaces all outlets.
    pub fn set_outlets(&self, outlets: Vec<Arc<Outlet>>) {
        self.0.outlets.set(outlets);
    }

    /// Returns the reason if the ACL keeps a bridge from reading a filter, or from writing a topic.
    #[must_use]
    pub fn denial(&self, identity: &Identity, topic: &str, action: Action) -> Option<String> {
        let decider = &self.0.access.decider;
        let topic = if action == Action::Write { undelayed(topic) } else { topic };
        let may = match action {
            Action::Read => decider.may_subscribe(identity, topic) != Reading::None,
            Action::Write => decider.may_publish(identity, topic, QoS::AtLeastOnce, false),
        };
        (!may).then(|| decider.explain(identity, topic, action))
    }

    /// Returns the retained message of a topic.
    #[must_use]
    pub fn retained(&self, topic: &str) -> Option<RetainedMessage> {
        let mut found = self.0.plane.retained.get(topic);
        if found.is_none() && self.0.access.devices.serves(topic) {
            self.0
                .access
                .devices
                .look_up(topic, None, &mut { SWEEP_SLICE }, |one| found.replace(one.clone()).is_none());
        }
        found
    }

    /// Returns false if certainly no retained message matches a filter.
    #[must_use]
    pub fn may_have_retained(&self, filter: &str) -> bool {
        let plane = &self.0.plane;
        let mut steps = SWEEP_SLICE;
        !matches!(plane.retained.look_up(filter, None, &mut steps, plane.clock.now_ms(), |_| false), RetainedPage::End)
    }

    /// Returns the topics below a filter whose retained messages a bridge has brought since a time, in seconds since
    /// 1970.
    #[must_use]
    pub fn retained_by(&self, bridge: &Identity, filter: &str, since_unix_s: u64) -> Vec<String> {
        let plane = &self.0.plane;
        let mut topics = Vec::new();
        let mut after = None;
        loop {
            let take = |one: &RetainedMessage| {
                if one.publisher.as_ref() == Some(&bridge.client_id) && u64::from(one.unix_s) >= since_unix_s {
                    topics.push(one.message.topic().to_owned());
                }
                true
            };
            match plane.retained.look_up(filter, after.as_deref(), &mut { SWEEP_SLICE }, plane.clock.now_ms(), take) {
                RetainedPage::More(last) => after = Some(last),
                _ => return topics,
            }
        }
    }

    /// Puts the retained messages of a route into the route's queue. Returns the number of messages once durable,
    /// and `None` if the disk has failed.
    pub async fn copy_retained(&self, outlet: &Outlet, route: &OutletRoute) -> Option<usize> {
        let hub = &*self.0;
        let mut after = None;
        let mut count = 0;
        loop {
            let mut batch = Batch::of_task(hub);
            let mut found = Vec::new();
            let take = |one: &RetainedMessage| {
                found.push(one.clone());
                true
            };
            let page =
                hub.plane.retained.look_up(&route.filter, after.as_deref(), &mut { SWEEP_SLICE }, batch.now_ms, take);
            found.retain(|one| outlet.route_of(one.message.topic()).is_some_and(|first| std::ptr::eq(first, route)));
            for one in &found {
                let publication = Publication::of_message(&one.message, qos_of(one.qos.max(1)), true, batch.now_ms);
                let publication = Publication { publisher: one.publisher.as_ref(), ..publication };
                count += usize::from(bridged::give_again(hub, &mut batch, &publication, outlet));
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

    /// Appends the properties for a message that was pushed into an outbox directly, and so begins at this broker.
    pub fn mark_anew(&self, message: &Parts<'_>, rules: u8, out: &mut Vec<u8>) {
        let now_ms = self.0.plane.clock.now_ms();
        let exit = Exit {
            now_ms,
            own: self.0.loops.name(&self.0.plane.node, now_ms),
            passage: Passage::ANEW,
            rules,
            exits: 1,
        };
        self.0.loops.handle_exit(exit, message, out);
    }

    /// Returns the milliseconds for which bridges have to send nothing, because the broker probes for a ring.
    #[must_use]
    pub fn held_ms(&self) -> u64 {
        match self.0.loops.held_until_ms.load(Ordering::Relaxed) {
            0 => 0,
            until_ms => until_ms.saturating_sub(self.0.plane.clock.now_ms()),
        }
    }

    /// Returns the number of messages that were dropped for a reason, from all bridges and clients.
    #[must_use]
    pub fn repeats(&self, repeat: Repeat) -> u64 {
        self.0.loops.repeats[repeat as usize].load(Ordering::Relaxed)
    }

    /// Returns true if another broker connects to this one by a bridge of its own, as far as clients have shown it.
    #[must_use]
    pub fn has_bridge_clients(&self) -> bool {
        self.0.loops.has_bridge_clients.load(Ordering::Relaxed)
    }

    /// Publishes a retained message in the name of a bridge, which keeps the message out of the bridge's own outbox.
    /// An empty payload deletes the message.
    pub fn retain_as(&self, bridge: &Identity, topic: &str, payload: &str) {
        let mut batch = Batch::begin(&self.0);
        let message =
            Message::new(&Parts { topic, properties: &[], payload: payload.as_bytes(), expires_at_ms: NEVER_MS });
        let publication = Publication::of_message(&message, QoS::AtLeastOnce, true, batch.now_ms);
        let publication = Publication { publisher: Some(&bridge.client_id), ..publication };
        pipeline::publish_unacknowledged(&self.0, &mut batch, &publication, pipeline::Via::Destinations);
        batch.finish(&self.0);
    }

    /// Publishes a retained message of the broker itself. An empty payload deletes the message.
    pub fn publish_state(&self, topic: &str, payload: &str) {
        let mut batch = Batch::begin(&self.0);
        pipeline::publish_text(&self.0, &mut batch, topic, payload.as_bytes(), true);
        batch.finish(&self.0);
    }
}
