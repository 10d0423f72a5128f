//! A node's timer task. Services a queue when a lease, delay or message expires, and periodically sweeps all queues to
//! free unused memory.

use std::{
    sync::{Arc, Weak},
    task::Wake,
    time::Duration,
};

use parking_lot::Mutex;
use primer_core::deadlines::Deadlines;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};

use super::{disk_limit, shared_queue::QueueKey};
use crate::{
    clock::Clock,
    queue::queues::Queues,
    store::{EvictionRequest, NodeStorage, Positions},
};

/// Interval between sweeps of all queues.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Interval between wall-clock checks. If the process exits between a clock change and the next check, the next process
/// miscalculates the downtime.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// If the task runs this late, the process is considered to have stalled. No lease expires for the same duration
/// afterward, because timely acknowledgements may still be waiting in their sockets.
const STALL: Duration = Duration::from_millis(primer_mesh::limits::PROCESS_STALL_MS);

/// Number of queues processed before the task yields.
const SLICE: usize = 64;

/// The queues' deadlines.
#[derive(Debug, Default)]
pub(crate) struct QueueTimers {
    deadlines: Mutex<Deadlines<QueueKey>>,
    changed: Notify,
}

impl QueueTimers {
    /// Schedules a wakeup for a queue.
    pub(crate) fn arm(&self, at_ms: u64, key: QueueKey) {
        let mut deadlines = self.deadlines.lock();
        let was_first = deadlines.next();
        if deadlines.get(&key).is_none_or(|armed_ms| armed_ms > at_ms) {
            deadlines.insert(at_ms, key);
        }
        let is_first = deadlines.next();
        drop(deadlines);
        if was_first != is_first {
            self.changed.notify_one();
        }
    }

    /// Wakes the task when the node is stopping or messages have been dead-lettered.
    pub(crate) fn nudge(&self) {
        self.changed.notify_one();
    }
}

/// Lets the store wake the task, which handles its eviction requests.
impl Wake for QueueTimers {
    fn wake(self: Arc<Self>) {
        self.nudge();
    }
}

/// Runs until the node stops or all of its handles are dropped. The task only keeps the node alive while working, not
/// while waiting.
pub(crate) async fn run(weak: Weak<Queues>, timers: Arc<QueueTimers>, clock: Clock) {
    let mut next_sweep = Instant::now() + SWEEP_INTERVAL;
    let mut next_check = Instant::now();
    let mut counted_ms = 0;
    loop {
        let mut next = next_sweep.min(next_check);
        if let Some(at_ms) = timers.deadlines.lock().next() {
            next = next.min(clock.instant(at_ms).into());
        }
        tokio::select! {
            biased;
            () = sleep_until(next) => {}
            () = timers.changed.notified() => {}
        }
        if next.elapsed() > STALL {
            sleep(STALL).await;
        }
        let Some(queues) = weak.upgrade().map(|queues| queues.handle()).filter(|queues| !queues.services.is_stopping())
        else {
            return;
        };
        service_due_queues(&queues).await;
        queues.dead_letters.complete(&queues);
        make_room(&queues);
        if Instant::now() >= next_check {
            queues.services.storage().into_iter().for_each(NodeStorage::check_wall_clock);
            apply_missed_time(&queues, &mut counted_ms);
            handle_damage(&queues);
            next_check = Instant::now() + CLOCK_INTERVAL;
        }
        if Instant::now() >= next_sweep {
            sweep(&queues).await;
            next_sweep = Instant::now() + SWEEP_INTERVAL;
        }
    }
}

/// Corrects the expiry of restored messages once the node [learns](Clock::newly_missed_ms) how long it was down.
fn apply_missed_time(queues: &Arc<Queues>, counted_ms: &mut i64) {
    let Some(by_ms) = queues.services.clock.newly_missed_ms(counted_ms) else { return };
    queues.services.storage().into_iter().for_each(|storage| storage.set_missed_ms(*counted_ms));
    for shared_queue in queues.registry.all() {
        shared_queue.with(queues, |state, _| {
            let restored_below = state.kept.as_ref().map_or(0, |kept| kept.restored_below);
            state.machine.storage().shorten_expiry(by_ms, primer_core::queue::Position(restored_below));
        });
    }
}

async fn service_due_queues(queues: &Arc<Queues>) {
    for serviced in 1.. {
        let due = queues.timers.deadlines.lock().pop_due(queues.services.clock.now_ms());
        let Some(shared_queue) = due.map(|key| queues.registry.by_key(key)) else { return };
        if let Some(shared_queue) = shared_queue {
            shared_queue.with(queues, |state, now_ms| {
                state.armed_ms = u64::MAX;
                state.is_loading = false;
                state.machine.handle_timeout(now_ms);
            });
        }
        if serviced % SLICE == 0 {
            tokio::task::yield_now().await;
        }
    }
}

async fn sweep(queues: &Arc<Queues>) {
    queues.dead_letters.retry_failed_moves(queues);
    queues.dead_letters.log.sum_up(queues.services.clock.now_ms());
    for (index, shared_queue) in queues.registry.all().into_iter().enumerate() {
        if index % SLICE == SLICE - 1 {
            tokio::task::yield_now().await;
        }
        if queues.registry.forget_unused(queues, &shared_queue, queues.services.clock.now_ms())
            || queues.registry.evict_idle(queues, &shared_queue)
        {
            continue;
        }
        shared_queue.with(queues, |state, now_ms| {
            if state.kept.is_some() {
                state.machine.storage().remove_rejected();
                state.machine.memory_mut().page_out();
            }
            state.expire_idle_groups(&shared_queue.name, queues);
            state.machine.expire(now_ms);
            state.machine.memory_mut().release_idle_memory();
        });
    }
}

/// Evicts messages from queues when the store's budget is exhausted. If the node has a frontend, it does this instead,
/// because it has its own messages in the store.
fn make_room(queues: &Arc<Queues>) {
    let Some(storage) = queues.services.storage().filter(|_| !queues.services.has_frontend()) else { return };
    match storage.store().take_eviction_request() {
        Some(EvictionRequest::Holders) => disk_limit::set_holders(queues, Vec::new()),
        Some(EvictionRequest::Remove(victims)) => disk_limit::evict(queues, victims),
        None => {}
    }
}

/// Removes messages that the store has lost from the queues. As with eviction, a frontend does this instead if there is
/// one.
fn handle_damage(queues: &Arc<Queues>) {
    let storage = queues.services.storage().filter(|_| !queues.services.has_frontend());
    if let Some(lost) = storage.and_then(|storage| storage.store().take_lost()) {
        lose(queues, &lost);
    }
}

/// Removes lost messages from their queues. A replica refetches them from other nodes.
pub(crate) fn lose(queues: &Arc<Queues>, lost: &Positions) {
    for shared_queue in queues.registry.all() {
        shared_queue.with(queues, |state, _| {
            let Some(positions) = state.kept.as_ref().and_then(|kept| lost.get(&kept.id)) else { return };
            positions.bitmaps().for_each(|positions| state.machine.storage().handle_lost(&positions));
        });
    }
}
