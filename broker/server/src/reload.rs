//! Applies new limits to a running broker (docs/design/operation.md#reload). Listener changes are in `listener::set`.

use std::sync::Arc;

use primer_diagnostic::Hint;

use crate::{
    cluster::BrokerClusterOptions,
    listener::Acceptor,
    options::MEMORY_PER_BUDGET_BYTE,
    options::{NodeOptions, Options},
};

/// An error applying new limits to a running broker. The old limits stay in effect.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LimitsError {
    /// The broker would have to drop acknowledged messages to get under the new memory limit.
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
        let least_kib = (min_memory_limit(*used_bytes) * MEMORY_PER_BUDGET_BYTE).div_ceil(1 << 10);
        Some(format!("set a limit of at least {least_kib} KiB, or wait for consumers to catch up"))
    }
}

/// Returns the lowest limit that leaves enough headroom for no tenant to lose messages.
const fn min_memory_limit(used_bytes: usize) -> usize {
    used_bytes + used_bytes.div_ceil(primer_core::limits::SHARE_FACTOR)
}

/// Applies new limits. Returns the number of sessions that keep their old queue limits for now.
pub(crate) fn set_limits(acceptor: &Acceptor, wanted: Options) -> Result<usize, LimitsError> {
    let hub = &acceptor.hub;
    let limit_bytes = wanted.node.memory_bytes_max;
    let used_bytes = hub.plane.budget.used();
    if limit_bytes < hub.plane.budget.limit() && limit_bytes < min_memory_limit(used_bytes) {
        return Err(LimitsError::Memory { used_bytes, limit_bytes });
    }
    let options = Arc::new(merge_reloadable_options(&hub.settings.options(), wanted));
    hub.settings.replace(&options);
    if let Some((storage, data)) = hub.plane.storage().zip(options.data.as_ref()) {
        storage.store().set_options(&data.store);
    }
    hub.plane.budget.set_limit(limit_bytes);
    acceptor.apply_current_limits();
    hub.note_reload();
    hub.timers.wake_housekeeper(); // for the interval of `$SYS`
    Ok(hub.registry.all().iter().filter(|session| !session.lock().active.apply_queue_limits(&hub.settings)).count())
}

/// Returns `wanted`, but with the current values of everything that is fixed at startup.
fn merge_reloadable_options(present: &Options, wanted: Options) -> Options {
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
        cluster: BrokerClusterOptions {
            under_replicated_by_topic: wanted.cluster.under_replicated_by_topic,
            synced_topics: wanted.cluster.synced_topics,
            ..present.cluster.clone()
        },
        // These lists are only read at startup.
        listeners: Vec::new(),
        queues: Vec::new(),
        logs: Vec::new(),
        ..wanted
    }
}
