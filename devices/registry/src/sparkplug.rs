//! Sparkplug Aware MQTT Server (Eclipse Sparkplug 3.0, section 10.1.4).
//!
//! Edge nodes and their devices appear in the registry as `spBv1.0/GROUP/NODE` and `spBv1.0/GROUP/NODE/DEVICE`.

use std::{collections::BTreeSet, net::SocketAddr, ops::Bound, sync::Arc};

use hashbrown::HashMap;
use parking_lot::Mutex;
use primer::Message;
use primer_broker::{
    access::Identity,
    devices::{ClosedConnection, DeviceHost, PublishDecision, TrafficTotals},
};
use primer_core::shares::TenantId;
use primer_devices::{
    presence::DeviceConnection,
    registration::is_id,
    sparkplug::{self, Lifecycle, SparkplugMetadata, SparkplugTopic, TOPIC_PREFIX},
};

use crate::{
    presences::PresenceTracker,
    status::Product,
    write_requests::{Continuation, SaveQueue},
};

/// Tracks the births and deaths of edge nodes and devices.
#[derive(Debug)]
pub(crate) struct Sparkplug {
    host: DeviceHost,
    saver: Arc<SaveQueue>,
    /// The `bdSeq` of each birth whose certificate has not been retained yet.
    pending_births: Arc<Mutex<HashMap<String, Option<u64>>>>,
    /// Edge nodes and devices, keyed by the connection that published their births.
    by_connection: Mutex<HashMap<ConnectionKey, BTreeSet<String>>>,
}

/// Identifies a connection. The address alone is not enough, because all clients on a Unix socket share one.
#[derive(Debug, PartialEq, Eq, Hash)]
struct ConnectionKey {
    client_id: Arc<str>,
    peer: SocketAddr,
}

impl ConnectionKey {
    fn of(identity: &Identity) -> Self {
        Self { client_id: Arc::clone(&identity.client_id), peer: identity.peer }
    }
}

impl Sparkplug {
    pub(crate) fn new(host: &DeviceHost, saver: &Arc<SaveQueue>) -> Self {
        Self {
            host: host.clone(),
            saver: Arc::clone(saver),
            pending_births: Arc::default(),
            by_connection: Mutex::default(),
        }
    }

    /// Handles a publish under `spBv1.0/`. `link` is the publisher's connection.
    pub(crate) fn handle_publish(
        &self,
        presences: &PresenceTracker,
        by: Option<&Identity>,
        link: DeviceConnection,
        topic: &str,
        payload: &[u8],
    ) -> PublishDecision {
        let Some(parsed) = SparkplugTopic::parse(topic) else { return PublishDecision::Pass(None) };
        let levels = [parsed.group, parsed.node].into_iter().chain(parsed.device);
        let id = format!("{TOPIC_PREFIX}{}", levels.collect::<Vec<_>>().join("/"));
        let bd_seq = SparkplugMetadata::read(payload).and_then(|facts| facts.bd_seq);
        if parsed.lifecycle == Lifecycle::Birth {
            let tenant = by.map_or(TenantId::NOBODY, Identity::tenant);
            if let Err(why) = self.saver.admits(tenant) {
                return PublishDecision::Refused(why);
            }
            if is_id(&id) && (presences.has_capacity_for(&link) || presences.get(&id).is_some()) {
                if let Some(by) = by {
                    self.by_connection.lock().entry(ConnectionKey::of(by)).or_default().insert(id.clone());
                }
                presences.connect(&id, link, TrafficTotals::default());
            }
            self.retain(tenant, id, bd_seq, Message::new(payload).topic(parsed.certificate_topic()));
            return PublishDecision::Pass(None);
        }
        if parsed.device.is_some() {
            presences.end(&id, "DDEATH");
            return PublishDecision::Pass(None);
        }
        // An earlier connection's will may arrive after the next birth.
        let pending = self.pending_births.lock().get(&id).copied();
        let birth_seq = pending.unwrap_or_else(|| self.facts(&id)?.bd_seq);
        if birth_seq.zip(bd_seq).is_none_or(|(birth, death)| birth == death) {
            edge_node_devices(presences, &id).iter().chain([&id]).for_each(|id| presences.end(id, "NDEATH"));
        }
        PublishDecision::Pass(sparkplug::with_timestamp(payload, self.host.node().backend().clock().unix_ms()))
    }

    /// Marks the edge nodes and devices born on a connection as disconnected, since not all of them have a will that
    /// does so.
    pub(crate) fn handle_disconnect(
        &self,
        presences: &PresenceTracker,
        identity: &Identity,
        departure: &ClosedConnection<'_>,
    ) {
        let ids = self.by_connection.lock().remove(&ConnectionKey::of(identity));
        for id in ids.into_iter().flatten() {
            // A later birth may have arrived on another connection.
            if presences.get(&id).is_some_and(|presence| presence.link.address == Some(identity.peer)) {
                presences.disconnect(&id, ClosedConnection { totals: TrafficTotals::default(), ..*departure });
            }
        }
    }

    /// Returns the product information from an edge node's or device's last birth.
    pub(crate) fn product(&self, id: &str) -> Option<Product> {
        let SparkplugMetadata { manufacturer, model, firmware, .. } = self.facts(id)?;
        let topic = certificate_topic(id)?;
        Some(Product { name: None, manufacturer, model, firmware, topics: vec![topic] })
    }

    /// Returns the command that makes an edge node resend its births.
    pub(crate) fn rebirth(&self, id: &str) -> Option<Message> {
        let mut levels = id.strip_prefix(TOPIC_PREFIX).unwrap_or(id).split('/');
        let command =
            sparkplug::rebirth_command(levels.next()?, levels.next()?, self.host.node().backend().clock().unix_ms());
        command.map(|(topic, payload)| Message::new(payload).topic(topic).qos(0))
    }

    fn retain(&self, tenant: TenantId, id: String, bd_seq: Option<u64>, certificate: Message) {
        self.pending_births.lock().insert(id.clone(), bd_seq);
        let pending_births = Arc::clone(&self.pending_births);
        let saver = Arc::clone(&self.saver);
        let bytes = certificate.len();
        let next = Box::new(move |_| {
            // By the end of the next save, the certificate is retained.
            saver.then(0, move |_| {
                let mut pending_births = pending_births.lock();
                if pending_births.get(&id) == Some(&bd_seq) {
                    pending_births.remove(&id);
                }
                Vec::new()
            });
            vec![certificate.qos(1).retain(true)]
        });
        self.saver.add(tenant, bytes, Continuation { next, published: None });
    }

    fn facts(&self, id: &str) -> Option<SparkplugMetadata> {
        // A birth can be large, so parse it outside the retained store's lock.
        let mut birth = None;
        self.host.visit_retained(&certificate_topic(id)?, |retained| birth = Some(retained.message.clone()));
        SparkplugMetadata::read(birth?.payload())
    }
}

/// Returns an edge node's devices, or nothing for any other identifier.
pub(crate) fn edge_node_devices(presences: &PresenceTracker, id: &str) -> Vec<String> {
    let prefix = format!("{id}/");
    let mut all = Vec::new();
    if certificate_topic(id).is_some() {
        presences.table.scan(Bound::Included(&prefix), |id, _| {
            all.extend(id.starts_with(&prefix).then(|| id.to_owned()));
            id.starts_with(&prefix)
        });
    }
    all
}

fn certificate_topic(id: &str) -> Option<String> {
    let (group, rest) = id.strip_prefix(TOPIC_PREFIX).filter(|rest| !rest.contains(['+', '#']))?.split_once('/')?;
    let (node, device) = rest.split_once('/').map_or((rest, None), |(node, device)| (node, Some(device)));
    Some(SparkplugTopic { group, lifecycle: Lifecycle::Birth, node, device }.certificate_topic())
}
