//! Eviction of the messages in queues at the store's disk limit.

use std::sync::Arc;

use super::{SharedQueue, queues::Queues};
use crate::store::{Holder, Victims, positions_of};

/// Tells the store which queues may lose messages. Each has an account of its own. `others` are those of a frontend.
pub(crate) fn set_holders(queues: &Arc<Queues>, mut others: Vec<Holder>) {
    let holder = |shared_queue: &Arc<SharedQueue>| {
        let state = shared_queue.state.lock();
        let queue = state.kept.as_ref().filter(|_| state.machine.may_evict())?.id;
        Some(Holder { queue, account: Arc::as_ptr(shared_queue) as usize })
    };
    others.extend(queues.registry.all().iter().filter_map(holder));
    if let Some(storage) = queues.services.storage() {
        storage.set_holders(others, &queues.services.budget);
    }
}

/// Removes the victims from all queues, and answers the store.
pub(crate) fn evict(queues: &Arc<Queues>, victims: Victims) {
    let Some(storage) = queues.services.storage() else { return };
    for shared_queue in queues.registry.all() {
        let Some(id) = shared_queue.state.lock().kept.as_ref().map(|kept| kept.id) else { continue };
        let (expired, evicted) = (positions_of(&victims.expired, id), positions_of(&victims.evicted, id));
        if !expired.is_empty() || !evicted.is_empty() {
            shared_queue.with(queues, |state, _| state.machine.evict(expired, evicted));
        }
    }
    storage.evicted(victims);
}
