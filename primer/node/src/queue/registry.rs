//! The registry of a node's queues: lookup by name, creation, listing and removal.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::Waker,
};

use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};
use primer_core::{
    address::is_bindable,
    queue::{
        GroupOptions,
        name::{self, NameError},
    },
    trie::Trie,
};

use super::{
    shared_queue::{QUEUE_BYTES, QueueKey, SharedQueue},
    state::QueueState,
};
use crate::{
    definition::{
        Definition, DefinitionError, DefinitionPatterns,
        change::{self, QueueUsage},
    },
    queue::queues::Queues,
    store::StoreChange,
};

/// An error returned when a queue cannot be created, changed or found. Nothing has changed unless the variant says
/// otherwise.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let error = node.queue("a/+").unwrap_err().to_string();
/// assert!(error.starts_with("invalid queue name \"a/+\": name must not contain wildcards"));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum QueueError {
    /// The name is invalid.
    #[error("invalid queue name {name:?}: {why}")]
    Name {
        /// The invalid name.
        name: String,
        /// Why the name is invalid.
        why: NameError,
    },
    /// The definition is invalid.
    #[error("invalid definition for queue {name:?}: {why}")]
    Definition {
        /// Name of the queue.
        name: String,
        /// Which field is invalid, and why.
        why: DefinitionError,
    },
    /// The new definition is valid, but could not take effect on the queue in its current state.
    #[error("cannot change queue {name:?}: {why}")]
    Conflict {
        /// Name of the queue.
        name: String,
        /// Which setting cannot change, and why.
        why: String,
        /// What to do instead.
        hint: Option<String>,
    },
    /// The queue already exists with a different definition.
    #[error("queue {0:?} already exists with a different definition")]
    Exists(String),
    /// The queue does not exist.
    #[error("queue {0:?} not found")]
    Unknown(String),
    /// The queue's leader did not respond. The operation may have been partially applied.
    #[error("leader of queue {0:?} did not respond; the operation may have been partially applied")]
    OutOfReach(String),
    /// The node has reached the maximum number of queues.
    #[error("queue limit reached ({0})")]
    TooMany(usize),
    /// The queue has reached the maximum number of groups.
    #[error("consumer group limit reached ({} per queue)", primer_core::limits::GROUPS_MAX)]
    TooManyGroups,
}

impl primer_diagnostic::Hint for QueueError {
    fn hint(&self) -> Option<String> {
        if let Self::Conflict { hint, .. } = self {
            return hint.clone();
        }
        matches!(self, Self::OutOfReach(_))
            .then(|| "check `primer cluster status`, then inspect the queue before retrying".to_owned())
    }
}

/// A node's queues. No lock here is held while waiting for a queue's lock, except `changes`, which is acquired before
/// all others.
#[derive(Debug, Default)]
pub(crate) struct QueueRegistry {
    by_name: RwLock<BTreeMap<Arc<str>, Arc<SharedQueue>>>,
    by_key: RwLock<HashMap<QueueKey, Arc<SharedQueue>, foldhash::fast::RandomState>>,
    patterns: RwLock<DefinitionPatterns>,
    /// Queues indexed by the topic filters they are bound to.
    bindings: RwLock<Trie<QueueKey, Arc<SharedQueue>>>,
    /// True once any queue has been bound. Avoids locking `bindings`.
    has_bindings: AtomicBool,
    next_key: AtomicU64,
    /// Number of queues. Avoids locking `by_name`.
    len: AtomicUsize,
    /// Serializes the creation, redefinition and removal of queues, so that bindings always match the definitions.
    changes: Mutex<()>,
}

/// Maximum number of queues per node. Clients can choose queue names, and each queue uses memory.
pub(crate) const QUEUES_MAX: usize = 1_000_000;

/// How long an empty queue is kept after its last consumer leaves, in milliseconds. Its groups receive any messages
/// pushed during this time.
const WAIT_MS: u64 = 600_000;

/// Number of handles to an unused queue: one in each of the two maps, plus the caller's.
const IDLE_HANDLES: usize = 3;

/// Idle queues are evicted while the fixed overhead of all queues exceeds the memory limit divided by this.
const OVERHEAD_DIVISOR: usize = 8;

/// A named group is only evicted if its queue's creator has more queues than this. Other users' reply queues must not
/// cause a long-lived group to miss future messages.
const QUEUES_PER_CREATOR: usize = 256;

impl QueueRegistry {
    /// Sets or removes pattern definitions, and updates all queues that don't have their own definition.
    pub(crate) fn define(&self, queues: &Arc<Queues>, changes: &[(&str, Option<Definition>)]) {
        let _guard = self.changes.lock();
        {
            let mut patterns = self.patterns.write();
            changes.iter().for_each(|(pattern, definition)| patterns.set(pattern, definition.clone()));
        }
        for shared_queue in self.all() {
            let definition = self.default_definition_for(&shared_queue.name);
            let state = shared_queue.state.lock();
            let is_outdated = !state.is_own && !state.is_ended && *state.definition != definition;
            drop(state);
            if is_outdated {
                self.rebind(&shared_queue, &definition);
                shared_queue.with(queues, |state, _| {
                    state.set_definition(definition, shared_queue.is_dead());
                    if shared_queue.is_known() {
                        state.start_persisting(&shared_queue.name, queues); // needed if it was in memory only
                    }
                });
            }
        }
    }

    pub(crate) fn patterns(&self) -> DefinitionPatterns {
        self.patterns.read().clone()
    }

    /// Returns the names of the queues that exist because they are explicitly defined.
    pub(crate) fn defined(&self) -> Vec<String> {
        self.patterns.read().names().map(str::to_owned).collect()
    }

    /// Returns true if a definition matches the name.
    pub(crate) fn is_defined(&self, name: &str) -> bool {
        self.patterns.read().of(name).1
    }

    /// Returns the definition of the most specific pattern that matches the name.
    pub(crate) fn default_definition_for(&self, name: &str) -> Definition {
        self.patterns.read().of(name).0
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<SharedQueue>> {
        self.by_name.read().get(name).cloned()
    }

    pub(crate) fn by_key(&self, key: QueueKey) -> Option<Arc<SharedQueue>> {
        self.by_key.read().get(&key).cloned()
    }

    /// Returns all queues, sorted by name.
    pub(crate) fn all(&self) -> Vec<Arc<SharedQueue>> {
        self.by_name.read().values().cloned().collect()
    }

    /// Returns up to `queues_max` existing queues, starting after the name `after`.
    pub(crate) fn page(&self, after: Option<&str>, queues_max: usize) -> Vec<Arc<SharedQueue>> {
        use std::ops::Bound::{Excluded, Unbounded};
        let by_name = self.by_name.read();
        let from = after.map_or(Unbounded, Excluded);
        let known = by_name
            .range::<str, _>((from, Unbounded))
            .map(|(_, shared_queue)| shared_queue)
            .filter(|shared_queue| shared_queue.is_known());
        known.take(queues_max).cloned().collect()
    }

    /// Returns the named queue, creating it from the most specific matching definition if necessary. A new queue is not
    /// listed until it is defined or receives a message.
    pub(crate) fn get_or_create(&self, queues: &Arc<Queues>, name: &str) -> Result<Arc<SharedQueue>, QueueError> {
        if let Some(known) = self.get(name).filter(|_| !name::is_internal(name)) {
            return Ok(known);
        }
        check_name(name)?;
        let (definition, is_defined) = self.patterns.read().of(name);
        let shared_queue = self.add(name, definition, false)?;
        shared_queue.is_begun.store(true, Ordering::Relaxed);
        if is_defined {
            self.mark_as_existing(queues, &shared_queue);
        }
        Ok(shared_queue)
    }

    /// Creates a queue with this definition. Returns the existing queue if its definition is the same.
    pub(crate) fn make(
        &self,
        queues: &Arc<Queues>,
        name: &str,
        definition: Definition,
    ) -> Result<Arc<SharedQueue>, QueueError> {
        check_name(name)?;
        check_definition(name, &definition)?;
        let _guard = self.changes.lock();
        let shared_queue = match self.get(name) {
            Some(known) if known.is_known() => {
                if *known.definition() != definition {
                    return Err(QueueError::Exists(name.to_owned()));
                }
                if !known.state.lock().is_own {
                    self.change(queues, &known, definition); // from now on, patterns no longer apply
                }
                return Ok(known);
            }
            Some(waited_for) => {
                self.change(queues, &waited_for, definition);
                return Ok(waited_for);
            }
            None => {
                let shared_queue = self.add(name, definition.clone(), true)?;
                if *shared_queue.state.lock().definition != definition {
                    self.change(queues, &shared_queue, definition); // a consumer asked for the queue at the same moment
                }
                shared_queue
            }
        };
        self.mark_as_existing(queues, &shared_queue);
        Ok(shared_queue)
    }

    /// Checks that a definition is valid, and would take effect on the queue with this name, if there is one. That
    /// includes a queue that is not listed yet because it only has consumers.
    pub(crate) fn check_change(&self, name: &str, new: &Definition) -> Result<(), QueueError> {
        if name::is_internal(name) {
            return Err(QueueError::Name { name: name.to_owned(), why: NameError::Reserved });
        }
        check_definition(name, new)?;
        let Some(shared_queue) = self.get(name) else { return Ok(()) };
        let state = shared_queue.state.lock();
        let usage = QueueUsage {
            name,
            messages: state.messages(),
            is_replicated: state.replicated.is_some(),
            is_on_disk: state.kept.is_some(),
            groups: state.machine.inspect().groups().map(|(_, group, options)| (group, options.mode)).collect(),
        };
        change::check_queue(&state.definition, new, &usage).map_err(|error| QueueError::Conflict {
            name: name.to_owned(),
            why: error.message,
            hint: error.hint,
        })
    }

    /// Replaces a queue's definition, keeping its messages.
    pub(crate) fn redefine(
        &self,
        queues: &Arc<Queues>,
        shared_queue: &Arc<SharedQueue>,
        definition: Definition,
    ) -> Result<(), QueueError> {
        check_definition(&shared_queue.name, &definition)?;
        let _guard = self.changes.lock();
        if shared_queue.state.lock().is_ended {
            return Err(QueueError::Unknown(shared_queue.name.to_string()));
        }
        self.change(queues, shared_queue, definition);
        Ok(())
    }

    /// Applies a valid definition. The caller holds `changes`.
    fn change(&self, queues: &Arc<Queues>, shared_queue: &Arc<SharedQueue>, definition: Definition) {
        self.rebind(shared_queue, &definition);
        shared_queue.with(queues, |state, _| {
            state.set_definition(definition, shared_queue.is_dead());
            state.is_own = true;
            shared_queue.mark_as_existing(queues, state);
            state.start_persisting(&shared_queue.name, queues); // needed if it was in memory only
            state.persist_definition();
        });
    }

    /// Replaces a queue's bindings. Filters in both definitions stay bound throughout, so that no publish is missed.
    fn rebind(&self, shared_queue: &Arc<SharedQueue>, definition: &Definition) {
        let before = Arc::clone(&shared_queue.state.lock().definition);
        self.bind_to(shared_queue, &definition.bind);
        let gone: Vec<&String> = before.bind.iter().filter(|filter| !definition.bind.contains(filter)).collect();
        self.unbind_from(shared_queue, &gone);
    }

    /// Returns a queue's dead-letter queue.
    pub(crate) fn dead_letter_queue_for(&self, name: &str) -> Result<Arc<SharedQueue>, QueueError> {
        self.get_or_add(&format!("{}{name}", name::DEAD))
    }

    /// Returns a queue for the node's internal use, adding it unlisted if necessary.
    pub(crate) fn get_or_add(&self, name: &str) -> Result<Arc<SharedQueue>, QueueError> {
        self.get(name).map_or_else(|| self.restore(name, None), Ok)
    }

    /// Adds a queue found in the store.
    pub(crate) fn restore(&self, name: &str, definition: Option<Definition>) -> Result<Arc<SharedQueue>, QueueError> {
        if !name::is_internal(name) {
            check_name(name)?;
        }
        let is_own = definition.is_some();
        let definition = definition.unwrap_or_else(|| self.patterns.read().of(name).0);
        self.add(name, definition, is_own)
    }

    /// Deletes a queue and its messages, and ends its consumers' streams. Its dead-letter queue is kept. Returns the
    /// number of messages deleted, or `None` if `agrees`, which runs under the queue's lock, returns false.
    pub(crate) fn remove(
        &self,
        queues: &Arc<Queues>,
        name: &str,
        agrees: impl FnOnce(&Arc<SharedQueue>, &mut QueueState, &mut Vec<Waker>) -> bool,
    ) -> Result<Option<usize>, QueueError> {
        let _guard = self.changes.lock();
        let shared_queue = self
            .get(name)
            .filter(|shared_queue| shared_queue.is_known())
            .ok_or_else(|| QueueError::Unknown(name.to_owned()))?;
        let mut wakers = Vec::new();
        let gone = shared_queue.with(queues, |state, _| {
            if !agrees(&shared_queue, state, &mut wakers) {
                return None;
            }
            let messages = state.messages();
            state.is_ended = true;
            state.replicated = None;
            let left = state.machine.drain();
            for inbox in std::mem::take(&mut state.inboxes).into_values() {
                inbox.close(&mut wakers);
            }
            if let Some(kept) = state.kept.take() {
                left.iter().for_each(|item| crate::store::release(&item.0.at));
                for group in kept.groups.into_values().chain([kept.id]) {
                    state.draft.change(StoreChange::Drop(group));
                }
            }
            Some(messages)
        });
        if gone.is_some() {
            self.unbind(&shared_queue);
            // Free the name only after the removal has reached the store. Two queues with the same name could not be
            // restored after a crash.
            let mut by_name = self.by_name.write();
            by_name.remove(name);
            self.len.store(by_name.len(), Ordering::Relaxed);
            drop(by_name);
            self.by_key.write().remove(&shared_queue.key);
        }
        wakers.into_iter().for_each(Waker::wake);
        Ok(gone)
    }

    /// Forgets an empty queue with no definition of its own once it has been unused for [`WAIT_MS`], because clients
    /// can choose names and each queue uses memory. `shared_queue` must be the caller's only handle. Returns true if
    /// the queue was forgotten.
    pub(crate) fn forget_unused(&self, queues: &Arc<Queues>, shared_queue: &Arc<SharedQueue>, now_ms: u64) -> bool {
        let idle_since_ms = {
            let mut state = shared_queue.state.lock();
            let is_idle =
                Arc::strong_count(shared_queue) <= IDLE_HANDLES && self.is_discardable(queues, shared_queue, &state);
            let since_ms = is_idle.then(|| state.idle_since_ms.unwrap_or(now_ms));
            state.idle_since_ms = since_ms;
            since_ms
        };
        idle_since_ms.is_some_and(|since_ms| now_ms >= since_ms.saturating_add(WAIT_MS))
            && self.forget(queues, shared_queue)
    }

    /// Evicts an empty, implicitly created queue without consumers if the node has too many queues for its memory
    /// limit. Otherwise its only, idle group would keep it allocated for the whole `group_expiry`. No message is
    /// lost, because a queue without groups keeps new messages for its next consumer. `shared_queue` must be the
    /// caller's only handle. Returns true if the queue was evicted.
    pub(crate) fn evict_idle(&self, queues: &Arc<Queues>, shared_queue: &Arc<SharedQueue>) -> bool {
        let overhead_max = queues.services.budget.limit() / OVERHEAD_DIVISOR;
        if self.overhead(queues) <= overhead_max || Arc::strong_count(shared_queue) > IDLE_HANDLES {
            return false;
        }
        let is_defined = self.patterns.read().names().any(|name| *name == *shared_queue.name);
        if is_defined || name::is_internal(&shared_queue.name) {
            return false;
        }
        let may_forget = shared_queue.with(queues, |state, _| {
            let is_replicated = state.replicated.is_some();
            // An offline node may have consumers or messages.
            let is_uncertain = is_replicated && queues.services.lacks_members();
            let is_disposable = |group: &str, options: GroupOptions| {
                // Each of the creator's queues holds one reference, and the creator holds another.
                let has_many = |(creator, _): &(Arc<_>, _)| Arc::strong_count(creator) > QUEUES_PER_CREATOR + 1;
                let is_plain = options == state.definition.group_settings(group).initial_options();
                group == name::DEFAULT_GROUP || is_plain && state.begun_by.as_ref().is_some_and(has_many)
            };
            // With several groups, the first one to return would consume the messages that the others need.
            let keeps_groups = state.machine.inspect().groups().nth(1).is_some()
                || state.definition.group_expiry != Definition::default().group_expiry
                || state.machine.inspect().groups().any(|(_, group, options)| !is_disposable(group, options));
            if state.is_own || state.messages() > 0 || state.machine.is_paused() || keeps_groups || is_uncertain {
                return false;
            }
            let idle = state.machine.consumers().idle_groups(queues.services.clock.steady_time()).next();
            let Some(idle) = idle else { return true };
            state.remove_group(idle.group, &mut Vec::new());
            // A replicated queue stays until the next sweep, so that the other nodes learn of the removal.
            !is_replicated
        });
        may_forget && self.forget(queues, shared_queue)
    }

    /// Forgets an unused queue immediately. Used when a client named a queue but never pushed to it.
    pub(crate) fn forget(&self, queues: &Arc<Queues>, shared_queue: &Arc<SharedQueue>) -> bool {
        {
            // No new handle can appear while both maps are locked. Use `try_lock`, because the thread holding the
            // queue's lock may be waiting for one of the maps.
            let mut by_name = self.by_name.write();
            let mut by_key = self.by_key.write();
            let Some(mut state) =
                shared_queue.state.try_lock().filter(|_| Arc::strong_count(shared_queue) <= IDLE_HANDLES)
            else {
                return false;
            };
            if state.is_ended || !self.is_discardable(queues, shared_queue, &state) {
                return false;
            }
            state.is_ended = true;
            state.replicated = None;
            if let (Some(kept), Some(storage)) = (state.kept.take(), queues.services.storage()) {
                // Submit the removal before another queue can take this name. Two queues with the same name could not
                // be restored after a crash.
                let mut draft = std::mem::take(&mut state.draft);
                draft.change(StoreChange::Drop(kept.id));
                storage.store().note(draft);
            }
            by_name.remove(&shared_queue.name);
            self.len.store(by_name.len(), Ordering::Relaxed);
            by_key.remove(&shared_queue.key);
        }
        shared_queue.with(queues, |_, _| ()); // releases its charge
        true
    }

    /// Returns true if the queue has nothing to lose, and a new queue with the same name would be identical.
    fn is_discardable(&self, queues: &Queues, shared_queue: &SharedQueue, state: &QueueState) -> bool {
        let is_declared = || state.is_own || self.patterns.read().names().any(|name| *name == *shared_queue.name);
        // An offline node has yet to learn which messages are settled.
        let is_awaited = state.replicated.is_some() && queues.services.lacks_members();
        let is_unused = state.machine.inspect().is_unused() && state.messages() == 0;
        state.inboxes.is_empty() && (!shared_queue.is_known() || (is_unused && !is_declared() && !is_awaited))
    }

    /// Waits until a deletion in progress has freed the name.
    pub(crate) fn await_changes(&self) {
        drop(self.changes.lock());
    }

    /// Returns how many more queues the node can create.
    pub(crate) fn remaining_slots(&self) -> usize {
        QUEUES_MAX.saturating_sub(self.len())
    }

    /// Estimates the memory in bytes that the queues would use if they were empty. Replication doubles it.
    pub(crate) fn overhead(&self, queues: &Queues) -> usize {
        self.len().saturating_mul(if queues.replicator.is_on() { 2 * QUEUE_BYTES } else { QUEUE_BYTES })
    }

    /// Returns the number of queues.
    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Relaxed)
    }

    /// Returns the queues that are bound to a filter matching this topic.
    pub(crate) fn bound_to(&self, topic: &str) -> Vec<Arc<SharedQueue>> {
        let mut bound: Vec<Arc<SharedQueue>> = Vec::new();
        if !self.has_bindings.load(Ordering::Acquire) || !is_bindable(topic) {
            return bound;
        }
        let bindings = self.bindings.read();
        bindings.matching(topic, |node| {
            for (_, shared_queue) in node.direct() {
                if !bound.iter().any(|known| known.key == shared_queue.key) {
                    bound.push(Arc::clone(shared_queue));
                }
            }
        });
        bound
    }

    fn add(&self, name: &str, definition: Definition, is_own: bool) -> Result<Arc<SharedQueue>, QueueError> {
        let key = QueueKey(self.next_key.fetch_add(1, Ordering::Relaxed));
        let shared_queue = Arc::new(SharedQueue::new(name, key, definition, is_own));
        {
            let mut by_name = self.by_name.write();
            if let Some(known) = by_name.get(name) {
                return Ok(Arc::clone(known)); // another thread was faster
            }
            if by_name.len() >= QUEUES_MAX {
                return Err(QueueError::TooMany(QUEUES_MAX));
            }
            by_name.insert(Arc::clone(&shared_queue.name), Arc::clone(&shared_queue));
            self.len.store(by_name.len(), Ordering::Relaxed);
        }
        self.by_key.write().insert(key, Arc::clone(&shared_queue));
        self.bind(&shared_queue);
        Ok(shared_queue)
    }

    fn mark_as_existing(&self, queues: &Arc<Queues>, shared_queue: &Arc<SharedQueue>) {
        shared_queue.with(queues, |state, _| shared_queue.mark_as_existing(queues, state));
    }

    fn bind(&self, shared_queue: &Arc<SharedQueue>) {
        let definition = Arc::clone(&shared_queue.state.lock().definition);
        self.bind_to(shared_queue, &definition.bind);
    }

    fn bind_to(&self, shared_queue: &Arc<SharedQueue>, filters: &[String]) {
        if filters.is_empty() {
            return;
        }
        let mut bindings = self.bindings.write();
        for filter in filters {
            // The definition's filters have already been validated.
            let _ = bindings.insert(filter, None, shared_queue.key, Arc::clone(shared_queue));
        }
        self.has_bindings.store(true, Ordering::Release);
        drop(bindings);
        if shared_queue.state.lock().is_ended {
            self.unbind_from(shared_queue, filters); // the queue was removed meanwhile
        }
    }

    fn unbind(&self, shared_queue: &Arc<SharedQueue>) {
        let definition = Arc::clone(&shared_queue.state.lock().definition);
        self.unbind_from(shared_queue, &definition.bind);
    }

    fn unbind_from(&self, shared_queue: &Arc<SharedQueue>, filters: &[impl AsRef<str>]) {
        if !filters.is_empty() {
            let mut bindings = self.bindings.write();
            for filter in filters {
                bindings.remove(filter.as_ref(), None, shared_queue.key);
            }
        }
    }
}

fn check_name(name: &str) -> Result<(), QueueError> {
    name::check(name).map_err(|why| QueueError::Name { name: name.to_owned(), why })
}

pub(crate) fn check_definition(name: &str, definition: &Definition) -> Result<(), QueueError> {
    definition.check().map_err(|why| QueueError::Definition { name: name.to_owned(), why })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Node;

    /// Regression: every queue name that a client had subscribed to used memory for the life of the process.
    #[test]
    fn unused_queues_are_forgotten_after_timeout() {
        let node = Node::unstarted(1 << 20);
        let registry = &node.parts.queues.registry;
        for number in 0..1_000 {
            let waited_for = node.queue(&format!("waited-for/{number}")).unwrap();
            drop(waited_for.consume(1).unwrap());
        }
        assert!(node.parts.services.budget.used() > 1_000_000);
        let held = node.queue("waited-for/0").unwrap();
        let worker = node.queue("waited-for/1").unwrap().consume(1).unwrap();
        node.create_queue("made", Definition::default()).unwrap();
        let sweep = |now_ms| {
            registry
                .all()
                .into_iter()
                .filter(|shared_queue| registry.forget_unused(&node.parts.queues, shared_queue, now_ms))
                .count()
        };
        assert_eq!((sweep(1), sweep(WAIT_MS)), (0, 0));
        assert_eq!(sweep(WAIT_MS + 1), 998);
        assert_eq!(registry.all().len(), 3);
        assert!(node.parts.services.budget.used() < 10_000, "{}", node.parts.services.budget.used());
        drop((held, worker));
        assert_eq!((sweep(2 * WAIT_MS), sweep(3 * WAIT_MS)), (0, 2));
        assert!(node.find_queue("made").is_some());
    }
}
