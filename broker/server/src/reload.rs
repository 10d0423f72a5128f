//! New limits for a running broker (docs/design/operation.md#reload). `listener::set` changes the listeners.

use std::sync::Arc;

use primer_diagnostic::Hint;

use crate::{
    cluster::ClusterOptions,
    listener::Acceptor,
    options::MEMORY_PER_BUDGET_BYTE,
    options::{NodeOptions, Options},
};

/// Error of new limits that a running broker does not take. The old limits stay in effect.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LimitsError {
    /// The broker would have to drop acknowledged messages to get below the new limit of the memory.
    #[error(
        "memory limit of {} KiB is too low for the current {} KiB of messages and sessions, and could cause message loss",
        (limit_bytes * MEMORY_PER_BUDGET_BYTE) >> 10,
        used_bytes >> 10
    )]
    Memory {
        /// Bytes in use.
        used_bytes: usize,
        /// The rejected budget.
        limit_bytes: usize,
    },
}

impl Hint for LimitsError {
    fn hint(&self) -> Option<String> {
        let Self::Memory { used_bytes, .. } = self;
        let least_kib = (least_limit(*used_bytes) * MEMORY_PER_BUDGET_BYTE).div_ceil(1 << 10);
        Some(format!("set a limit of at least {least_kib} KiB, or wait for consumers to catch up"))
    }
}

/// Returns the lowest limit under which the budget is not short, so that no tenant has to give up messages.
const fn least_limit(used_bytes: usize) -> usize {
    used_bytes + used_bytes.div_ceil(primer_core::limits::SHARE_FACTOR)
}

/// Applies new limits. Returns the number of sessions that keep the former bounds of their queues for now.
pub(crate) fn set_limits(acceptor: &Acceptor, wanted: Options) -> Result<usize, LimitsError> {
    let hub = &acceptor.hub;
    let limit_bytes = wanted.node.memory_bytes_max;
    let used_bytes = hub.plane.budget.used();
    if limit_bytes < hub.plane.budget.limit() && limit_bytes < least_limit(used_bytes) {
        return Err(LimitsError::Memory { used_bytes, limit_bytes });
    }
    let options = Arc::new(with_limits_of(&hub.settings.options(), wanted));
    hub.settings.replace(&options);
    if let Some((storage, data)) = hub.plane.storage().zip(options.data.as_ref()) {
        storage.store().set_options(&data.store);
    }
    hub.plane.budget.set_limit(limit_bytes);
    acceptor.follow_options();
    hub.note_reload();
    hub.timers.wake_housekeeper(); // for the interval of `$SYS`
    Ok(hub.registry.all().iter().filter(|session| !session.lock().active.follow_bounds(&hub.settings)).count())
}

/// Returns `wanted`, with the present values of everything that is fixed at the start.
fn with_limits_of(present: &Options, wanted: Options) -> Options {
    let mut data = present.data.clone();
    if let Some((data, wanted)) = data.as_mut().zip(wanted.data) {
        data.store = primer::StoreOptions { budget_bytes: data.store.budget_bytes, ..wanted.store };
    }
    Options {
        data,
        ports: present.ports.clone(),
        dialect: present.dialect,
        node_name: present.node_name.clone(),
        node: NodeOptions { retained_topics_max: present.node.retained_topics_max, ..wanted.node },
        cluster: ClusterOptions {
            short_by_topic: wanted.cluster.short_by_topic,
            synced_topics: wanted.cluster.synced_topics,
            ..present.cluster.clone()
        },
        // Only the start reads these lists.
        listeners: Vec::new(),
        queues: Vec::new(),
        logs: Vec::new(),
        ..wanted
    }
}
