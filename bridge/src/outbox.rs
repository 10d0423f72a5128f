//! A bridge's outbox: one queue per lane, and the logic that picks the next message.

use std::{
    collections::BTreeSet,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use primer::{
    ConsumeOptions, Consumer, Definition, Delivery, Durability, Full, Group, KeyOf, Node, Queue, error::QueueError,
};
use primer_broker::bridging::{BridgeHandle, OutletRoute};
use primer_core::{limits::PRIORITY_DEFAULT, queue::name::BRIDGE_PREFIX};
use tokio::time::Instant;

use crate::{
    definition::{LaneOverflow, TimeSpan},
    limits::{LIVE_BYTES, PARTS_MAX, REFUSAL_PAUSE},
    plan::{BridgePlan, LIVE, RETAINED},
};

/// Consumer group names: one for a single connection, and one for multiple connections, which keeps each topic in
/// order.
const GROUPS: [&str; 2] = ["bridge", "bridge.by-topic"];
/// Lower-priority lanes get one in every this many messages, so that none starves.
const LOWER_TURN: usize = 8;
/// Bytes that a connection leases from a lane, estimated from the average message size.
const LEASED_BYTES: usize = 8 << 20;

/// A lane's queue and settings.
#[derive(Debug, Clone)]
pub(crate) struct LaneSpec {
    pub(crate) queue: Queue,
    pub(crate) group: Arc<Group>,
    pub(crate) priority: u8,
    pub(crate) is_live: bool,
    /// True if no mapping refers to the lane anymore. Such a lane is deleted once it is empty.
    pub(crate) is_former: bool,
}

impl LaneSpec {
    /// Returns the publish time of the oldest message, in milliseconds since the Unix epoch.
    pub(crate) async fn oldest_unix_ms(&self) -> Option<u64> {
        self.queue.oldest().await.map(|oldest| oldest.time_unix_ms())
    }
}

/// Returns the number of messages in all lanes.
pub(crate) fn backlog(lanes: &[LaneSpec]) -> usize {
    lanes.iter().map(|lane| lane.queue.info().messages).sum()
}

/// Creates or updates a bridge's queues. Returns the lanes, main lane first, and the routes into them.
pub(crate) fn prepare(
    broker: &BridgeHandle,
    bridge: &str,
    plan: &BridgePlan,
) -> Result<(Vec<LaneSpec>, Vec<OutletRoute>), QueueError> {
    let node = broker.node();
    let mut lanes = Vec::<LaneSpec>::new();
    let mut lane_of = |(lane, priority): (Option<&str>, u8)| -> Result<LaneSpec, QueueError> {
        let name = queue_name(bridge, lane);
        if let Some(known) = lanes.iter().find(|known| known.queue.name() == name) {
            return Ok(known.clone());
        }
        let queue = define(node, &name, definition(broker, &name, plan, lane))?;
        let is_live = lane == Some(LIVE);
        lanes.push(LaneSpec { group: group(&queue, plan)?, queue, priority, is_live, is_former: false });
        Ok(lanes[lanes.len() - 1].clone())
    };
    lane_of((None, plan.lane_mappings(None).find_map(|mapping| mapping.priority).unwrap_or(PRIORITY_DEFAULT)))?;
    let mut routes = Vec::new();
    for route in &plan.out {
        let lane = lane_of(plan.lane_of(route))?;
        let keeps_state = lane.is_live && plan.is_mqtt();
        let retained = keeps_state.then(|| lane_of((Some(RETAINED), lane.priority))).transpose()?;
        let mapping = &route.mapping;
        routes.push(OutletRoute {
            filter: mapping.topic.clone(),
            except: mapping.except.clone(),
            queue: lane.queue,
            ttl_ms: mapping.ttl.map(TimeSpan::ms),
            is_live_only: lane.is_live,
            retained_queue: retained.map(|lane| lane.queue),
            is_live_first: mapping.live_first.unwrap_or(plan.definition.live_first),
        });
    }
    let prefix = queue_name(bridge, Some(""));
    for queue in node.queues(Some(&prefix), 4 * PARTS_MAX).into_iter().filter(|queue| queue.name().starts_with(&prefix))
    {
        let is_lane = queue.info().groups.iter().any(|group| GROUPS.contains(&&*group.name));
        if is_lane && lanes.iter().all(|lane| lane.queue.name() != queue.name()) {
            let is_live = queue.name()[prefix.len()..] == *LIVE;
            lanes.push(LaneSpec { group: group(&queue, plan)?, queue, priority: 0, is_live, is_former: true });
        }
    }
    Ok((lanes, routes))
}

/// Returns the name and definition of each queue that the plan routes messages to.
pub(crate) fn queue_definitions(broker: &BridgeHandle, bridge: &str, plan: &BridgePlan) -> Vec<(String, Definition)> {
    let lanes = BTreeSet::from_iter(plan.out.iter().map(|route| plan.lane_of(route).0).chain([None]));
    let define = |lane| {
        let name = queue_name(bridge, lane);
        let definition = definition(broker, &name, plan, lane);
        (name, definition)
    };
    lanes.into_iter().map(define).collect()
}

fn queue_name(bridge: &str, lane: Option<&str>) -> String {
    lane.map_or_else(|| format!("{BRIDGE_PREFIX}{bridge}"), |lane| format!("{BRIDGE_PREFIX}{bridge}/{lane}"))
}

fn definition(broker: &BridgeHandle, name: &str, plan: &BridgePlan, lane: Option<&str>) -> Definition {
    let bridge = &plan.definition;
    let options = broker.options();
    let has_disk = options.data.is_some() && lane != Some(LIVE);
    let size_limit = if has_disk { u64::MAX } else { options.node.memory_bytes_max as u64 / 4 };
    let bytes = plan.lane_mappings(lane).find_map(|mapping| mapping.max_bytes).or(bridge.max_bytes);
    let messages = plan.lane_mappings(lane).find_map(|mapping| mapping.max_messages).or(bridge.max_messages);
    let overflow = plan.lane_mappings(lane).find_map(|mapping| mapping.overflow).unwrap_or(bridge.overflow);
    let queued = Definition {
        max_bytes: bytes.map_or(size_limit, |bytes| bytes.0.min(size_limit)),
        max_messages: messages.unwrap_or(usize::MAX),
        retry_delay: Some(Duration::ZERO), // the connection has a back-off of its own
        overflow: if overflow == LaneOverflow::Reject { Full::Reject } else { Full::DropOldest },
        ttl: bridge.ttl.map(|ttl| ttl.0).filter(|ttl| *ttl != Duration::MAX),
        max_deliveries: 0,
        group_expiry: None,
        key: KeyOf::Topic, // also for one connection, because more can be added while messages wait
        by_key: bridge.connections > 1,
        ..Definition::default()
    };
    let Definition { sync, copies, under_replicated, copy_sync, .. } =
        broker.node().backend().default_definition_for(name);
    if lane == Some(LIVE) {
        let bytes_max = queued.max_bytes.min(LIVE_BYTES);
        return Definition { max_bytes: bytes_max, overflow: Full::DropOldest, sync: Durability::Memory, ..queued };
    }
    let overflow = if lane == Some(RETAINED) { Full::DropOldest } else { queued.overflow };
    Definition { overflow, sync, copies, under_replicated, copy_sync, ..queued }
}

fn define(node: &Node, name: &str, definition: Definition) -> Result<Queue, QueueError> {
    match node.find_queue(name) {
        Some(queue) if *queue.definition() == definition => Ok(queue),
        Some(queue) => queue.redefine(definition).map(|()| queue),
        None => node.create_queue(name, definition),
    }
}

/// Returns the bridge's consumer group. After `connections` changes, the new group receives all queued messages.
fn group(queue: &Queue, plan: &BridgePlan) -> Result<Arc<Group>, QueueError> {
    let is_shared = plan.definition.connections > 1;
    let options = Definition { by_key: is_shared, ..Definition::default() }.group();
    let group = queue.group_with(GROUPS[usize::from(is_shared)], options, false)?;
    let other = GROUPS[usize::from(!is_shared)];
    if queue.info().groups.iter().any(|existing| existing.name == other) {
        queue.group(other)?.remove();
    }
    Ok(Arc::new(group))
}

/// One connection's consumers. Dropping them releases any prefetched messages.
#[derive(Debug)]
pub(crate) struct LaneConsumers {
    /// Lanes, highest priority first.
    all: Vec<Lane>,
    prefetch: usize,
    /// Number of messages dequeued so far.
    turn: usize,
}

#[derive(Debug)]
struct Lane {
    spec: LaneSpec,
    consumer: Option<Consumer>,
    /// Number of messages that the consumer may lease.
    credit: usize,
    /// Number of leased messages that are being held for a retry.
    held: usize,
    /// See [`Consumer::set_pipelined`].
    is_pipelined: bool,
    /// A message that was dequeued but could not be sent yet.
    first: Option<Delivery>,
    /// Delay after the last rejection; zero once the remote has accepted a message.
    pause: Duration,
    resume_at: Option<Instant>,
}

impl LaneConsumers {
    pub(crate) fn new(specs: &[LaneSpec], prefetch: usize) -> Self {
        let mut lanes = Self { all: Vec::new(), prefetch, turn: 0 };
        lanes.change(specs, prefetch);
        lanes
    }

    /// Applies a new set of lanes. Lanes that remain keep their consumer and message order.
    pub(crate) fn change(&mut self, specs: &[LaneSpec], prefetch: usize) {
        let mut before = std::mem::take(&mut self.all);
        for spec in specs.iter().cloned() {
            let known = before.extract_if(.., |lane| lane.spec.queue.name() == spec.queue.name()).next();
            let mut lane = known.unwrap_or_else(|| Lane::new(spec.clone()));
            lane.spec = spec;
            self.all.push(lane);
        }
        self.all.sort_by_key(|lane| std::cmp::Reverse(lane.spec.priority));
        self.prefetch = prefetch;
    }

    /// Dequeues the next message. The flag is true if it came from the QoS 0 lane. `is_busy` returns true if a queue
    /// has unacknowledged messages.
    pub(crate) fn next(
        &mut self,
        cx: &Context<'_>,
        now: Instant,
        is_busy: impl Fn(&str) -> bool,
    ) -> Option<(Delivery, bool)> {
        let found = (0..2 * self.all.len()).find_map(|step| {
            let at = pick_lane(|at| Some(self.all.get(at)?.spec.priority), self.all.len(), self.turn, step)?;
            let lane = &mut self.all[at];
            Some((lane.next(cx, now, self.prefetch, &is_busy)?, lane.spec.is_live))
        });
        self.turn += usize::from(found.is_some());
        found
    }

    /// Puts a message back at the front of its lane.
    pub(crate) fn put_back(&mut self, delivery: Delivery) {
        if let Some(lane) = self.lane_of(&delivery) {
            lane.first = Some(delivery);
        }
    }

    /// Records that a message remains leased for a retry. Once such messages use half of a consumer's credit, the
    /// consumer is replaced so that later messages keep flowing. Their leases outlive the consumer.
    pub(crate) fn record_held(&mut self, delivery: &Delivery) {
        if let Some(lane) = self.lane_of(delivery) {
            lane.held += 1;
            if 2 * lane.held >= lane.credit {
                lane.close();
            }
        }
    }

    /// Returns true if a leased message blocks later messages on the same topic.
    pub(crate) fn is_by_topic(&self) -> bool {
        self.all.iter().any(|lane| lane.spec.queue.definition().by_key)
    }

    pub(crate) fn set_pipelined(&mut self, is_pipelined: bool) {
        for lane in self.all.iter_mut().filter(|lane| lane.is_pipelined != is_pipelined) {
            lane.is_pipelined = is_pipelined;
            lane.consumer.iter().for_each(|consumer| consumer.set_pipelined(is_pipelined));
        }
    }

    /// Returns the limits of a message's lane, in messages and in bytes.
    pub(crate) fn limits_of(&self, delivery: &Delivery) -> (u64, u64) {
        let lane = self.all.iter().find(|lane| lane.spec.queue.name() == delivery.queue());
        let definition = lane.map(|lane| lane.spec.queue.definition());
        definition.map_or((u64::MAX, u64::MAX), |definition| (definition.max_messages as u64, definition.max_bytes))
    }

    /// Requeues a message after a transient rejection. The lane pauses, then sends one message at a time until the
    /// remote accepts one.
    pub(crate) fn postpone(&mut self, now: Instant, delivery: Delivery) {
        if let Some(lane) = self.lane_of(&delivery) {
            lane.close();
            if lane.resume_at.is_none() {
                lane.pause = REFUSAL_PAUSE.after(lane.pause);
                lane.resume_at = Some(now + lane.pause);
            }
        }
        // Outbox leases never expire, so the release cannot fail.
        let _ = delivery.release();
    }

    /// Records that the remote has accepted a message.
    pub(crate) fn recover(&mut self, delivery: &Delivery) {
        let probing = self.all.iter_mut().filter(|lane| !lane.pause.is_zero() && lane.resume_at.is_none());
        probing.filter(|lane| lane.spec.queue.name() == delivery.queue()).for_each(|lane| lane.pause = Duration::ZERO);
    }

    /// Replaces the consumer of any lane whose messages have become much larger or smaller, since leases use memory.
    pub(crate) fn review(&mut self) {
        for lane in self.all.iter_mut().filter(|lane| lane.consumer.is_some()) {
            if lane.fitting(self.prefetch).is_some_and(|fits| fits < lane.credit / 2 || fits / 2 > lane.credit) {
                lane.close();
            }
        }
    }

    /// Ends all pauses immediately.
    pub(crate) fn hurry(&mut self, now: Instant) {
        self.all.iter_mut().for_each(|lane| lane.resume_at = lane.resume_at.map(|_| now));
    }

    /// Returns when the next pause ends.
    pub(crate) fn resume_at(&self, now: Instant) -> Option<Instant> {
        self.all.iter().filter_map(|lane| lane.resume_at).filter(|at| *at > now).min()
    }

    pub(crate) fn is_any_paused(&self) -> bool {
        self.all.iter().any(|lane| !lane.pause.is_zero())
    }

    pub(crate) fn backlog(&self) -> usize {
        self.all.iter().map(|lane| lane.spec.queue.info().messages).sum()
    }

    /// Releases all prefetched messages, so that requeued messages are not dispatched to this connection again.
    pub(crate) fn close(&mut self) {
        self.all.iter_mut().for_each(Lane::close);
    }

    fn lane_of(&mut self, delivery: &Delivery) -> Option<&mut Lane> {
        self.all.iter_mut().find(|lane| lane.spec.queue.name() == delivery.queue())
    }
}

/// Returns the lane to poll at a given step of a turn. The first `count` steps poll the lower-priority lanes, but only
/// on every eighth turn. The remaining steps go in priority order, rotating among equal priorities.
fn pick_lane(priority_of: impl Fn(usize) -> Option<u8>, count: usize, turn: usize, step: usize) -> Option<usize> {
    let priority_of = &priority_of;
    let equals = |at| (0..count).filter(move |other| priority_of(*other) == priority_of(at));
    let round = turn / LOWER_TURN;
    let Some(at) = step.checked_sub(count) else {
        let upper = (turn % LOWER_TURN == LOWER_TURN - 1).then(|| equals(0).count())?;
        return (step < count - upper).then(|| upper + (round + step) % (count - upper));
    };
    let begin = equals(at).next()?;
    Some(begin + (at - begin + turn - round) % equals(at).count())
}

impl Lane {
    const fn new(spec: LaneSpec) -> Self {
        Self {
            spec,
            consumer: None,
            credit: 0,
            held: 0,
            is_pipelined: false,
            first: None,
            pause: Duration::ZERO,
            resume_at: None,
        }
    }

    fn next(
        &mut self,
        cx: &Context<'_>,
        now: Instant,
        prefetch: usize,
        is_busy: impl Fn(&str) -> bool,
    ) -> Option<Delivery> {
        if !self.pause.is_zero() && (self.resume_at.is_some_and(|at| now < at) || is_busy(self.spec.queue.name())) {
            return None;
        }
        self.resume_at = None;
        if self.first.is_some() {
            return self.first.take();
        }
        if self.consumer.is_none() {
            self.credit = self.fitting(prefetch).unwrap_or(prefetch);
            let prefetch = u32::try_from(self.credit).unwrap_or(u32::MAX);
            // Messages are leased as soon as there is credit, so pipelining must be turned on before that.
            let initial = if self.is_pipelined { 0 } else { prefetch };
            let options = ConsumeOptions { keeps_leases: true, ..ConsumeOptions::prefetch(initial) };
            self.consumer = self.spec.group.consume_with(options).ok();
            if let Some(consumer) = self.consumer.as_ref().filter(|_| self.is_pipelined) {
                consumer.set_pipelined(true);
                consumer.set_prefetch(prefetch);
            }
        }
        match self.consumer.as_mut()?.poll_next_delivery(&mut Context::from_waker(cx.waker())) {
            Poll::Ready(delivery) => {
                self.consumer.take_if(|_| delivery.is_none()); // the supervisor creates a deleted queue again
                delivery
            }
            Poll::Pending => None,
        }
    }

    /// Returns the credit that suits the current message sizes, or `None` if the lane is empty.
    fn fitting(&self, prefetch: usize) -> Option<usize> {
        let info = self.spec.queue.info();
        let fitting = (LEASED_BYTES as u64).saturating_mul(info.messages as u64).checked_div(info.bytes)?;
        Some(fitting.max(4).min(prefetch as u64) as usize)
    }

    fn close(&mut self) {
        self.consumer = None;
        self.held = 0;
        // Outbox leases never expire, so the release cannot fail.
        let _ = self.first.take().map(Delivery::release);
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 160 messages each lane sends if the lanes in `busy` never run empty.
    fn shares(priorities: &[u8], busy: &[usize]) -> Vec<usize> {
        let count = priorities.len();
        let mut sent = vec![0; priorities.len()];
        for turn in 0..160 {
            let mut asked =
                (0..2 * count).filter_map(|step| pick_lane(|at| priorities.get(at).copied(), count, turn, step));
            sent[asked.find(|at| busy.contains(at)).unwrap()] += 1;
        }
        sent
    }

    #[test]
    fn lane_scheduling_follows_priority_without_starvation() {
        assert_eq!(shares(&[4], &[0]), [160]);
        assert_eq!(shares(&[5, 4], &[0, 1]), [140, 20]);
        assert_eq!(shares(&[5, 5, 4, 1], &[0, 1, 2, 3]), [70, 70, 10, 10]);
        assert_eq!(shares(&[5, 4, 1], &[1, 2]), [0, 150, 10]);
    }
}
