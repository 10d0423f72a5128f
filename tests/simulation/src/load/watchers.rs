//! One observer at each node: a client without a session, and an operator who looks at the cluster's status.
//!
//! At each look, the client publishes a beat for the clients at the other nodes. A beat needs no disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use primer::Node;
use primer_harness::wire::{self, Version};

use super::client::{Client, Event};
use crate::{
    schedule::{BEGIN, Workload},
    world::{SECOND, World},
};

/// Steps between two looks at the status.
pub(crate) const LOOK: u64 = SECOND / 2;

/// Steps in which each watcher publishes a message of [`Workload::Stream`].
pub(crate) const STREAM: Range<u64> = BEGIN + SECOND..BEGIN + 9 * SECOND;

/// Packet identifier of the SUBSCRIBE. That of a beat is the number of its look.
const SUBSCRIBE_PID: u16 = u16::MAX;

/// What the status of a node says about another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Said {
    /// Connected, and nothing is reported about it.
    Well,
    /// Connected, with a trouble of its disk or its link.
    Troubled,
    /// Connected, and messages wait for seconds.
    Slow,
    /// Silent or lost.
    Away,
}

/// One look at a node that runs and is awake.
#[derive(Debug, Clone)]
pub(crate) struct Look {
    pub(crate) step: u64,
    /// The nodes that the status lists, with the node itself.
    pub(crate) listed: BTreeMap<usize, Said>,
}

#[derive(Default)]
pub(crate) struct Watcher {
    client: Client,
    /// Step of the SUBACK of the present connection.
    pub(crate) subscribed_at: Option<u64>,
    /// Times from the SUBACK to the end of each earlier connection.
    pub(crate) earlier_subscriptions: Vec<Range<u64>>,
    /// Last payload of each retained register on the present connection.
    pub(crate) last_values: BTreeMap<String, String>,
    /// Beats of this client that were acknowledged, each as the step of its publish.
    pub(crate) beats: Vec<u64>,
    /// Beats that have arrived, each with the node of its publisher.
    pub(crate) heard: BTreeSet<(usize, u64)>,
    pub(crate) looks: Vec<Look>,
    /// Steps of the messages of [`Workload::Stream`] in the order of their arrival, by the node of their publisher.
    pub(crate) streams: BTreeMap<usize, Vec<u64>>,
}

impl Watcher {
    pub(crate) fn receive(&mut self, world: &World, at: usize) {
        let now = world.steps;
        if now.is_multiple_of(LOOK) {
            self.look(world, at);
        }
        if world.has(Workload::Stream) && self.subscribed_at.is_some() && STREAM.contains(&now) {
            let message = wire::publish(Version::V5, &format!("stream/{at}"), now.to_string().as_bytes());
            self.client.send(&message.build());
        }
        while let Some(event) = self.client.poll(now) {
            match event {
                Event::Answer { pid: SUBSCRIBE_PID, is_success: true } => self.subscribed_at = Some(now),
                Event::Answer { pid, is_success: true } => self.beats.push(u64::from(pid) * LOOK),
                Event::Message(message) => {
                    if let Some(from) = message.topic.strip_prefix("beat/") {
                        self.heard.insert((from.parse().unwrap(), message.text().parse().unwrap()));
                    } else if let Some(from) = message.topic.strip_prefix("stream/") {
                        self.streams.entry(from.parse().unwrap()).or_default().push(message.text().parse().unwrap());
                    } else {
                        self.last_values.insert(message.topic.clone(), message.text());
                    }
                }
                Event::Closed => {
                    self.earlier_subscriptions.extend(self.subscribed_at.take().map(|start| start..now));
                    self.last_values.clear();
                }
                Event::Connected { .. } | Event::Answer { .. } => {}
            }
        }
    }

    fn look(&mut self, world: &World, at: usize) {
        if self.subscribed_at.is_some() {
            let beat = wire::publish(Version::V5, &format!("beat/{at}"), world.steps.to_string().as_bytes());
            self.client.send(&beat.qos(1, (world.steps / LOOK) as u16).build());
        }
        if self.client.is_idle() && self.client.dial(world, at, wire::connect(Version::V5, "")) {
            self.client.send(&wire::subscribe(
                Version::V5,
                SUBSCRIBE_PID,
                &[("beat/+", 1), ("valve/+", 1), ("stream/+", 0)],
            ));
        }
        if world.machines[at].process.as_ref().is_some_and(|process| process.slept().is_none()) {
            self.looks.push(Look { step: world.steps, listed: world.with(at, |node| status(world, node)) });
        }
    }
}

/// Returns the view of a node from which `primer cluster status` makes its list, and the alarms theirs.
fn status(world: &World, node: &Node) -> BTreeMap<usize, Said> {
    let mut listed = BTreeMap::new();
    for peer in node.cluster().unwrap().peers() {
        let Some(at) = world.machines.iter().position(|machine| machine.id == peer.id) else { continue };
        let is_unsteady = peer.link.as_ref().is_some_and(|link| link.is_unsteady);
        let is_connected = peer.is_steady() && peer.link.as_ref().is_none_or(|link| !link.is_syncing);
        let said = if !is_connected {
            Said::Away
        } else if peer.link.as_ref().is_some_and(|link| link.is_slow) {
            Said::Slow
        } else if is_unsteady || peer.member.is_full || peer.member.is_unwritable {
            Said::Troubled
        } else {
            Said::Well
        };
        listed.insert(at, said);
    }
    listed
}
