//! One observer per node: a client without a session, and an operator who polls the cluster status.
//!
//! On each poll, the client publishes a beat to the clients on the other nodes. Beats do not touch the disk.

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

/// Steps between status polls.
pub(crate) const SAMPLE_INTERVAL: u64 = SECOND / 2;

/// Steps during which each watcher publishes a [`Workload::Stream`] message.
pub(crate) const STREAM: Range<u64> = BEGIN + SECOND..BEGIN + 9 * SECOND;

/// Packet identifier of the SUBSCRIBE. A beat uses the number of its poll.
const SUBSCRIBE_PID: u16 = u16::MAX;

/// What one node's status reports about another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReportedPeerState {
    /// Connected, with no reported problems.
    Healthy,
    /// Connected, with a disk or link problem.
    Degraded,
    /// Connected, but messages are delayed by seconds.
    Slow,
    /// Silent or lost.
    Unreachable,
}

/// One status sample from a node that is running and awake.
#[derive(Debug, Clone)]
pub(crate) struct StatusSample {
    pub(crate) step: u64,
    /// The nodes listed in the status, including the node itself.
    pub(crate) listed: BTreeMap<usize, ReportedPeerState>,
}

#[derive(Default)]
pub(crate) struct Watcher {
    client: Client,
    /// Step of the current connection's SUBACK.
    pub(crate) subscribed_at: Option<u64>,
    /// For each earlier connection, the steps from its SUBACK until it closed.
    pub(crate) earlier_subscriptions: Vec<Range<u64>>,
    /// Last payload of each retained register on the current connection.
    pub(crate) last_values: BTreeMap<String, String>,
    /// This client's acknowledged beats, identified by the step at which each was published.
    pub(crate) beats: Vec<u64>,
    /// Beats received, each with its publisher's node.
    pub(crate) heard: BTreeSet<(usize, u64)>,
    pub(crate) samples: Vec<StatusSample>,
    /// Steps of the [`Workload::Stream`] messages in arrival order, by publisher node.
    pub(crate) streams: BTreeMap<usize, Vec<u64>>,
}

impl Watcher {
    pub(crate) fn receive(&mut self, world: &World, at: usize) {
        let now = world.steps;
        if now.is_multiple_of(SAMPLE_INTERVAL) {
            self.sample(world, at);
        }
        if world.has(Workload::Stream) && self.subscribed_at.is_some() && STREAM.contains(&now) {
            let message = wire::publish(Version::V5, &format!("stream/{at}"), now.to_string().as_bytes());
            self.client.send(&message.build());
        }
        while let Some(event) = self.client.poll(now) {
            match event {
                Event::Answer { pid: SUBSCRIBE_PID, is_success: true } => self.subscribed_at = Some(now),
                Event::Answer { pid, is_success: true } => self.beats.push(u64::from(pid) * SAMPLE_INTERVAL),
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

    fn sample(&mut self, world: &World, at: usize) {
        if self.subscribed_at.is_some() {
            let beat = wire::publish(Version::V5, &format!("beat/{at}"), world.steps.to_string().as_bytes());
            self.client.send(&beat.qos(1, (world.steps / SAMPLE_INTERVAL) as u16).build());
        }
        if self.client.is_idle() && self.client.dial(world, at, wire::connect(Version::V5, "")) {
            self.client.send(&wire::subscribe(
                Version::V5,
                SUBSCRIBE_PID,
                &[("beat/+", 1), ("valve/+", 1), ("stream/+", 0)],
            ));
        }
        if world.machines[at].process.as_ref().is_some_and(|process| process.slept().is_none()) {
            self.samples.push(StatusSample { step: world.steps, listed: world.with(at, |node| status(world, node)) });
        }
    }
}

/// Returns a node's view of its peers, which `primer cluster status` and the alarms are based on.
fn status(world: &World, node: &Node) -> BTreeMap<usize, ReportedPeerState> {
    let mut listed = BTreeMap::new();
    for peer in node.cluster().unwrap().peers() {
        let Some(at) = world.machines.iter().position(|machine| machine.id == peer.id) else { continue };
        let is_unsteady = peer.link.as_ref().is_some_and(|link| link.is_unsteady);
        let is_connected = peer.is_steady() && peer.link.as_ref().is_none_or(|link| !link.is_syncing);
        let state = if !is_connected {
            ReportedPeerState::Unreachable
        } else if peer.link.as_ref().is_some_and(|link| link.is_slow) {
            ReportedPeerState::Slow
        } else if is_unsteady || peer.member.is_full || peer.member.is_unwritable {
            ReportedPeerState::Degraded
        } else {
            ReportedPeerState::Healthy
        };
        listed.insert(at, state);
    }
    listed
}
