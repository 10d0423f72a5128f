//! Evicts queued messages when the store reaches its disk limit.

use std::sync::Arc;

use super::{SharedQueue, queues::Queues};
use crate::store::{Holder, Victims, queue_positions};

/// Reports to the store which queues allow eviction, each under its own account. `others` are the frontend's queues.
pub(crate) fn set_holders(queues: &Arc<Queues>, mut others: Vec<Holder>) {
    let holder = |shared_queue: &Arc<SharedQueue>| {
        let state = shared_queue.state.lock();
        let queue = state.kept.as_ref().filter(|_| state.machine.inspect().may_evict())?.id;
        Some(Holder { queue, account: Arc::as_ptr(shared_queue) as usize })
    };
    others.extend(queues.registry.all().iter().filter_map(holder));
    if let Some(storage) = queues.services.storage() {
        storage.set_holders(others, &queues.services.budget);
    }
}

/// Removes the victims from all queues and reports back to the store.
pub(crate) fn evict(queues: &Arc<Queues>, victims: Victims) {
    let Some(storage) = queues.services.storage() else { return };
    for shared_queue in queues.registry.all() {
        let Some(id) = shared_queue.state.lock().kept.as_ref().map(|kept| kept.id) else { continue };
        let (expired, evicted) = (queue_positions(&victims.expired, id), queue_positions(&victims.evicted, id));
        if !expired.is_empty() || !evicted.is_empty() {
            shared_queue.with(queues, |state, _| state.machine.storage().evict(expired, evicted));
        }
    }
    storage.evicted(victims);
}
