//! Holds at-most-once deliveries back until their removal from the queue is durable.

use std::{sync::Arc, task::Waker};

use super::SharedQueue;
use crate::{
    drops::Reason,
    queue::{
        effects::{HeldBatch, HeldDelivery},
        queues::Queues,
        state::QueueState,
    },
    services::Handle,
    store::CommitId,
};

impl SharedQueue {
    /// Delivers messages once their removal is durable. Otherwise an at-most-once message could be redelivered after a
    /// restart.
    pub(super) fn deliver_when_durable(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        state: &mut QueueState,
        held: Vec<HeldDelivery>,
    ) -> Option<CommitId> {
        let commit = state.submit(queues);
        let known = state.await_summary(queues);
        let runtime = queues.services.runtime()?;
        state.holding.pending.push_back(HeldBatch { commit, known, held });
        if !std::mem::replace(&mut state.holding.is_awaited, true) {
            crate::system::spawn_on(runtime, Arc::clone(self).hand_over(queues.handle()));
        }
        commit
    }

    /// Moves held deliveries into the inboxes as their commits complete. Each queue runs only one of these tasks, which
    /// preserves the order.
    async fn hand_over(self: Arc<Self>, queues: Handle<Queues>) {
        loop {
            let first = {
                let holding = &mut self.state.lock().holding;
                let first = holding.pending.pop_front();
                holding.is_awaited = first.is_some();
                first
            };
            let Some(HeldBatch { commit, known, held }) = first else { return };
            if let Some(known) = known {
                // A stopping node keeps the token.
                let _ = known.wait().await;
            }
            let is_durable = match queues.services.storage().zip(commit) {
                Some((storage, commit)) => storage.store().ended(commit).await,
                None => true,
            };
            if is_durable {
                let mut wakers = Vec::new();
                for HeldDelivery { group, consumer, inbox, parcel } in held {
                    if self.state.lock().inboxes.contains_key(&(group, consumer)) {
                        inbox.put(parcel, &mut wakers);
                    } else {
                        queues.services.drops.add(Reason::Abandoned, 1); // the consumer has left
                    }
                }
                if queues.replicator.is_on() {
                    self.with(&queues, |_, _| ()); // sends the messages of proxies
                }
                wakers.into_iter().for_each(Waker::wake);
                continue;
            }
            queues.services.drops.add(Reason::DiskFailed, held.len() as u64);
            self.with(&queues, |state, now_ms| {
                for HeldDelivery { group, consumer, .. } in &held {
                    state.machine.consumers().handle_taken(now_ms, *group, *consumer); // frees the consumer's place for another message
                }
            });
        }
    }
}
