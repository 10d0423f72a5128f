//! Queues as [holders](Holder) of messages that the store may have to evict.

use std::sync::Arc;

use super::{SharedQueue, queues::Queues};
use crate::{
    services::Handle,
    store::eviction::{Holder, Holders},
};

/// Queue as a holder, with a tenant of its own.
struct OfQueue(Handle<Queues>, Arc<SharedQueue>);

impl Holder for OfQueue {
    fn tenant(&self) -> usize {
        Arc::as_ptr(&self.1) as usize
    }

    fn bytes(&self) -> u64 {
        self.1.state.lock().machine.bytes()
    }

    fn each_stored(&self, show: &mut dyn FnMut(u64, u32) -> bool) {
        self.1.with(&self.0, |state, _| {
            state.machine.page_out();
            state.machine.each_stored(show);
        });
    }

    fn evict_below(&self, below: u64) {
        self.1.with(&self.0, |state, _| state.machine.evict_below(below));
    }
}

/// Returns the queues that may evict messages.
pub(crate) fn holders(queues: &Arc<Queues>) -> Holders {
    let may = |shared_queue: &Arc<SharedQueue>| {
        let state = shared_queue.state.lock();
        state.kept.is_some() && state.machine.may_evict()
    };
    let evicting = queues.registry.all().into_iter().filter(may);
    evicting.map(|shared_queue| Box::new(OfQueue(queues.handle(), shared_queue)) as Box<dyn Holder>).collect()
}
