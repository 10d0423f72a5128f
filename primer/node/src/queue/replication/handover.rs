//! Checks that other nodes have this node's queued messages before it stops.

use std::sync::{Arc, atomic::Ordering};

use primer_core::commit::Refused;

use crate::queue::{queues::Queues, state::QueueState};

/// Queries the other nodes and returns the queues that still depend on this node.
pub(crate) async fn queues_at_risk(queues: &Arc<Queues>) -> Vec<Arc<str>> {
    let is_draining = queues
        .services
        .cluster()
        .is_some_and(|cluster| cluster.peers().first().is_some_and(|own| own.member.is_draining));
    let ask = |state: &mut QueueState| {
        let replicated = state.replicated.as_ref()?;
        let last = replicated.replica.inspect().last_position();
        Some((is_draining && replicated.has_role(), last, state.await_summary(queues)?))
    };
    let all = queues.registry.all().into_iter().filter(|queue| queue.is_known());
    let asked: Vec<_> = all
        .filter_map(|queue| {
            Some((
                queue.with(queues, |state, now_ms| {
                    queue.replicate(queues, state, now_ms);
                    ask(state)
                })?,
                queue,
            ))
        })
        .collect();
    let mut at_risk = Vec::new();
    for ((is_needed, last, answered), queue) in asked {
        // The replica has already recorded the replies.
        let _ = answered.wait().await;
        let is_safe = queue
            .state
            .lock()
            .replicated
            .as_ref()
            .zip(last)
            .is_none_or(|(replicated, last)| replicated.check_copies(last));
        if is_needed || !is_safe {
            at_risk.push(Arc::clone(&queue.name));
        }
    }
    at_risk
}

/// Aborts all pending waits for other nodes.
pub(crate) fn end_replication(queues: &Arc<Queues>) {
    queues.replicator.is_on.store(false, Ordering::Release);
    for queue in queues.registry.all() {
        queue.with(queues, |state, _| {
            let Some(replicated) = &mut state.replicated else { return };
            for waiter in replicated.replica.waiters().take_all() {
                waiter.token.confirm(Err(Refused::Stopping));
            }
        });
    }
}
