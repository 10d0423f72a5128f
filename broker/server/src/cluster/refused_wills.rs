//! Wills that a node could not publish because its disk has failed. Another node publishes them, because they would
//! end with the next restart of this one.

use std::sync::Arc;

use primer::cluster::{Answer, Request, replica::Candidate};

use super::sessions::rows::Rows;
use crate::{hub::Hub, schema, session::will::Will};

/// Will of a client of the sender.
///
/// ```text
/// u16 length of the client identifier (little-endian), client identifier, will as in the store
/// ```
#[derive(Debug)]
pub(super) struct RefusedWill {
    client_id: Arc<str>,
    will: Box<Will>,
}

/// Answer of a node that is going to publish the will. An older version gives none.
#[derive(Debug)]
pub(super) struct Taken;

impl Request for RefusedWill {
    const CHANNEL: &'static str = "$cluster/will";
    type Answer = Taken;

    fn to_bytes(&self) -> Vec<u8> {
        let len = u16::try_from(self.client_id.len()).expect("a client identifier is a string of MQTT");
        [&len.to_le_bytes()[..], self.client_id.as_bytes(), &self.will.to_stored()].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut value = schema::ValueReader(bytes);
        let len = u16::from_le_bytes(value.array()?);
        let client_id = std::str::from_utf8(value.bytes(len.into())?).ok()?.into();
        Some(Self { client_id, will: Box::new(Will::from_stored(value.0)?) })
    }
}

impl Answer for Taken {
    fn to_code(&self) -> Option<u8> {
        Some(1)
    }

    fn from_code(code: Option<u8>) -> Option<Self> {
        code.map(|_| Self)
    }
}

/// Sends the waiting wills to a node with a sound disk, if the local disk takes no writes.
pub(crate) fn hand_over(hub: &Hub) {
    let has_failed = hub.plane.journal().is_some_and(|journal| journal.takes_writes().is_err());
    let Some(cluster) = hub.plane.node.cluster().filter(|_| has_failed) else { return };
    let view = hub.replication.view();
    let is_sound = |one: &&Candidate| one.node != view.own && !one.is_unwritable && !one.is_draining;
    let sound: Vec<&Candidate> = view.nodes.iter().filter(is_sound).collect();
    // At random, so that the next attempt gets past a node of an older version.
    let chosen = sound.get(primer::system::random() as usize % sound.len().max(1));
    let (Some(node), Some(hub)) = (chosen.map(|one| one.node), hub.me()) else { return };
    let wills: Vec<_> = std::iter::from_fn(|| hub.waiting_wills.take()).collect();
    for (client_id, will) in wills {
        // The other node would take a row that keeps its will for a connection, and drop the will.
        let is_kept =
            |rows: Rows<'_>| rows.session(&client_id).is_some_and(|(_, stamp)| rows.keeps_will(&client_id, stamp));
        if Rows::lock(&hub).is_some_and(is_kept) {
            hub.waiting_wills.put_back(&client_id, will);
            continue;
        }
        let hub = Arc::clone(&hub);
        let cluster = cluster.clone();
        tokio::spawn(async move {
            let request = RefusedWill { client_id, will };
            if cluster.ask(node, &request).await.is_none() {
                hub.waiting_wills.put_back(&request.client_id, request.will);
            }
        });
    }
}

/// Takes over a will, which the housekeeper then publishes.
pub(super) fn handle(hub: &Hub, RefusedWill { client_id, will }: RefusedWill) -> Taken {
    hub.waiting_wills.add(&client_id, will);
    hub.timers_changed.notify_one();
    Taken
}
