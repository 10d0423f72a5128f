//! A node's retained store: one message per topic, with expiry, resumable lookups and memory accounting.

use std::sync::Arc;

use parking_lot::RwLock;
use primer_core::{
    commit::{Accepted, Refused},
    deadlines::Deadlines,
    message::{Message, NEVER_MS, advanced_deadline},
    retained_topics::{MatchStep, RetainedTopics},
};

use crate::{
    budget::{Budget, BudgetGuard, MessageCharge},
    cluster::Stamp,
    store,
};

/// Approximate per-message overhead in bytes, beyond the message and its topic: a slot in a half-full B-tree node, the
/// store's ticket, and allocator rounding. Measured with a heap profiler.
const ENTRY_OVERHEAD_BYTES: usize = 336;

/// Approximate size of an entry in the expiry index, in bytes.
const DEADLINE_BYTES: usize = 160;

/// A retained message.
#[derive(Debug, Clone)]
pub struct RetainedMessage {
    /// The message.
    pub message: Message,
    /// The QoS that it was published with.
    pub qos: u8,
    /// The message's location in the durable store, if it is stored there.
    pub kept: Option<store::StoredMessage>,
    /// The publish stamp, if the node is in a cluster.
    pub stamp: Option<Box<Stamp>>,
    /// The publisher's client identifier, if known.
    pub publisher: Option<Arc<str>>,
    /// The publish time in seconds since 1970, or 0 if unknown.
    pub unix_s: u32,
    /// The charge to the publishing user, if the message was published on this node since it started.
    pub deposit: Option<Arc<BudgetGuard>>,
}

impl RetainedMessage {
    /// Returns the approximate number of bytes that a message uses in the store.
    #[must_use]
    pub fn cost_of(message: &Message) -> usize {
        let deadline = if message.expires_at_ms() == NEVER_MS { 0 } else { DEADLINE_BYTES };
        message.len() + 2 * message.topic().len() + ENTRY_OVERHEAD_BYTES + deadline
    }
}

/// The result of publishing a retained message.
#[derive(Debug)]
pub struct RetainOutcome {
    /// Proof that the store accepted the message.
    pub accepted: Accepted,
    /// True if the message expires, in which case the next deadline may have changed.
    pub has_deadline: bool,
    /// The topic's previous message.
    pub replaced: Option<RetainedMessage>,
}

/// The state of a lookup after one call.
#[derive(Debug)]
pub enum RetainedPage {
    /// Continue after this topic.
    More(String),
    /// The lookup is complete.
    End,
}

/// Invariant: a topic has a deadline if and only if its message expires, and that deadline matches the message's.
#[derive(Debug)]
struct RetainedState {
    topics: RetainedTopics<RetainedMessage>,
    deadlines: Deadlines<Arc<str>>,
    bytes: usize,
    charge: MessageCharge,
}

/// A node's retained messages.
#[derive(Debug)]
pub struct RetainedStore {
    state: RwLock<RetainedState>,
    topics_max: usize,
}

impl RetainedStore {
    pub(crate) fn new(topics_max: usize) -> Self {
        let topics = RetainedTopics::new();
        let deadlines = Deadlines::new();
        Self {
            state: RwLock::new(RetainedState { topics, deadlines, bytes: 0, charge: MessageCharge::default() }),
            topics_max,
        }
    }

    /// Retains a message for its topic. An empty payload deletes the retained message [MQTT-3.3.1-6]. `ignores_budget`
    /// admits the message even if the budget is exhausted; only use it for messages whose number is bounded.
    ///
    /// # Errors
    /// Fails if the store or the budget is full. The previous message is kept.
    pub fn publish(
        &self,
        budget: &Budget,
        new: RetainedMessage,
        ignores_budget: bool,
    ) -> Result<RetainOutcome, Refused> {
        let message = &new.message;
        if message.payload().is_empty() {
            let mut state = self.state.write();
            let (accepted, old) = state.topics.forget(message.topic());
            state.replaced(budget, message.topic(), old.as_ref(), None);
            return Ok(RetainOutcome { accepted, has_deadline: false, replaced: old });
        }
        if !ignores_budget && budget.lacks_memory_for_messages() && self.grows_by(message) {
            return Err(Refused::MemoryFull);
        }
        let message = message.compact();
        let new = RetainedMessage { message: message.clone(), ..new };
        let expires_at_ms = message.expires_at_ms();
        let bytes = cost(&new);
        let mut state = self.state.write();
        let (accepted, old) = state.topics.keep(message.topic(), new, self.topics_max)?;
        state.bytes += bytes;
        state.replaced(budget, message.topic(), old.as_ref(), Some(expires_at_ms));
        let has_deadline = expires_at_ms != NEVER_MS;
        Ok(RetainOutcome { accepted, has_deadline, replaced: old })
    }

    /// Returns true if a message is larger than its topic's retained message, or if the topic has none.
    #[must_use]
    pub fn grows_by(&self, message: &Message) -> bool {
        let state = self.state.read();
        state.topics.get(message.topic()).is_none_or(|old| old.message.len() < message.len())
    }

    /// Restores a topic's previous message after the store rejected the last publish. `refused` is the position that
    /// the new message would have had in the store, or `None` if the publish was a deletion.
    ///
    /// # Errors
    /// Fails if the topic has received another message since, and returns the message that was not restored.
    pub fn put_back(
        &self,
        budget: &Budget,
        topic: &str,
        refused: Option<u64>,
        before: Option<RetainedMessage>,
    ) -> Result<(), Option<RetainedMessage>> {
        let mut state = self.state.write();
        let known = state.topics.get(topic);
        let is_same = match (known, refused) {
            (None, None) => true,
            (Some(known), Some(refused)) => known.kept.as_ref().is_some_and(|kept| kept.position == refused),
            _ => false,
        };
        if !is_same {
            return Err(before);
        }
        let expires_at_ms = before.as_ref().map(|before| before.message.expires_at_ms());
        state.bytes += before.as_ref().map_or(0, cost);
        let old = match before {
            Some(before) => state.topics.set(topic, before),
            None => state.topics.remove(topic),
        };
        state.replaced(budget, topic, old.as_ref(), expires_at_ms);
        Ok(())
    }

    /// Removes up to `messages_max` expired messages and calls `take` with each. Returns the number removed.
    pub fn expire(
        &self,
        budget: &Budget,
        now_ms: u64,
        messages_max: usize,
        mut take: impl FnMut(RetainedMessage),
    ) -> usize {
        let mut state = self.state.write();
        for done in 0..messages_max {
            let Some(topic) = state.deadlines.pop_due(now_ms) else { return done };
            let old = state.topics.remove(&topic);
            state.replaced(budget, &topic, old.as_ref(), None);
            old.into_iter().for_each(&mut take);
        }
        messages_max
    }

    /// Makes the selected messages expire `by_ms` earlier.
    pub fn advance_expiry(&self, budget: &Budget, by_ms: i64, predicate: impl Fn(&RetainedMessage) -> bool) {
        let mut state = self.state.write();
        let expiring =
            state.topics.iter().map(|(_, kept)| kept).filter(|kept| kept.message.expires_at_ms() != NEVER_MS);
        for old in expiring.filter(|kept| predicate(kept)).cloned().collect::<Vec<_>>() {
            let expires_at_ms = advanced_deadline(old.message.expires_at_ms(), by_ms);
            let new = RetainedMessage { message: old.message.expiring_at(expires_at_ms), ..old.clone() };
            state.bytes += cost(&new);
            state.topics.set(old.message.topic(), new);
            state.replaced(budget, old.message.topic(), Some(&old), Some(expires_at_ms));
        }
    }

    /// Returns all messages.
    #[must_use]
    pub fn all(&self) -> Vec<RetainedMessage> {
        self.state.read().topics.iter().map(|(_, kept)| kept.clone()).collect()
    }

    /// Returns a topic's message.
    #[must_use]
    pub fn get(&self, topic: &str) -> Option<RetainedMessage> {
        self.state.read().topics.get(topic).cloned()
    }

    /// Returns the message for the first topic at or after `text`, in byte order.
    #[must_use]
    pub fn first_from(&self, text: &str) -> Option<RetainedMessage> {
        self.state.read().topics.first_from(text).cloned()
    }

    /// Returns the time at which the next message expires.
    #[must_use]
    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.state.read().deadlines.next()
    }

    /// Calls `visit` for each unexpired message whose topic matches `filter`. Releases the lock after every 256 topics.
    pub fn for_each_match(&self, filter: &str, now_ms: u64, mut visit: impl FnMut(&RetainedMessage)) {
        let mut take = |retained: &RetainedMessage| {
            visit(retained);
            true
        };
        let mut after = None;
        while let RetainedPage::More(last) = self.look_up(filter, after.as_deref(), &mut 256, now_ms, &mut take) {
            after = Some(last);
        }
    }

    /// Calls `take` for each unexpired message whose topic matches `filter`, starting after the topic `after`, until
    /// `take` returns `false` or `steps` runs out. Each visited topic costs one step. The read lock is held throughout,
    /// so no message passed to `take` is older than one that is published concurrently.
    pub fn look_up(
        &self,
        filter: &str,
        after: Option<&str>,
        steps: &mut usize,
        now_ms: u64,
        mut take: impl FnMut(&RetainedMessage) -> bool,
    ) -> RetainedPage {
        let state = self.state.read();
        let mut last = after.map(str::to_owned);
        loop {
            match state.topics.next_match(filter, last.as_deref(), steps) {
                MatchStep::End => return RetainedPage::End,
                MatchStep::Pause(at) => return RetainedPage::More(at),
                MatchStep::Match(topic, kept) => {
                    if !kept.message.is_expired(now_ms) && !take(kept) {
                        return RetainedPage::More(last.unwrap_or_default());
                    }
                    let last = last.get_or_insert_default();
                    last.clear();
                    last.push_str(topic);
                }
            }
        }
    }

    /// Returns the number of topics with a retained message.
    #[must_use]
    pub fn len(&self) -> usize {
        self.state.read().topics.len()
    }

    /// Returns true if no topic has a retained message.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes charged to the budget.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.state.read().bytes
    }
}

impl RetainedState {
    /// Updates the cost, deadline and charge after a topic's message was replaced or removed.
    fn replaced(&mut self, budget: &Budget, topic: &str, old: Option<&RetainedMessage>, expires_at_ms: Option<u64>) {
        if let Some(old) = old {
            self.bytes -= cost(old);
            if old.message.expires_at_ms() != NEVER_MS {
                self.deadlines.cancel(&Arc::from(topic));
            }
        }
        if let Some(at_ms) = expires_at_ms.filter(|at_ms| *at_ms != NEVER_MS) {
            self.deadlines.insert(at_ms + 1, topic.into());
        }
        self.charge.keep(budget, self.bytes, store::disk_bytes(self.topics.len(), self.bytes as u64));
    }
}

fn cost(kept: &RetainedMessage) -> usize {
    RetainedMessage::cost_of(&kept.message) + kept.publisher.as_deref().map_or(0, str::len)
}

#[cfg(test)]
mod tests {
    use primer_core::message::MessageParts;

    use super::*;

    fn message(topic: &str, payload: &str, expires_at_ms: u64) -> Message {
        Message::new(&MessageParts { topic, properties: &[], payload: payload.as_bytes(), expires_at_ms })
    }

    fn publish(
        store: &RetainedStore,
        budget: &Budget,
        message: Message,
        kept: Option<store::StoredMessage>,
    ) -> Result<RetainOutcome, Refused> {
        store.publish(
            budget,
            RetainedMessage { message, qos: 0, kept, deposit: None, stamp: None, publisher: None, unix_s: 0 },
            false,
        )
    }

    /// Regression: the deadlines of replaced, deleted and rejected messages leaked, and no limit covered them.
    #[test]
    fn deadline_is_removed_with_its_message() {
        let store = RetainedStore::new(1);
        let budget = Budget::new(10_000);
        let _ = publish(&store, &budget, message("a", "x", 5_000), None).unwrap();
        let _ = publish(&store, &budget, message("b", "x", 1), None).unwrap_err();
        assert_eq!(store.next_expiry_ms(), Some(5_001), "a refused message moved the deadline");
        let _ = publish(&store, &budget, message("a", "y", NEVER_MS), None).unwrap();
        assert_eq!(store.next_expiry_ms(), None);
        let _ = publish(&store, &budget, message("a", "z", 7), None).unwrap();
        let _ = publish(&store, &budget, message("a", "", NEVER_MS), None).unwrap();
        assert_eq!((store.next_expiry_ms(), store.len(), budget.used()), (None, 0, 0));
    }

    #[test]
    fn rejected_publish_restores_previous_message() {
        let store = RetainedStore::new(9);
        let budget = Budget::new(10_000);
        let kept = |position| Some(store::StoredMessage { position, at: primer_storage::Location::Nowhere });
        let old = |published: RetainOutcome| published.replaced;
        assert!(old(publish(&store, &budget, message("a", "first", 5), kept(1)).unwrap()).is_none());
        let used = budget.used();
        let first = old(publish(&store, &budget, message("a", "second", NEVER_MS), kept(2)).unwrap());
        let first = store.put_back(&budget, "a", Some(7), first).unwrap_err();
        store.put_back(&budget, "a", Some(2), first).unwrap();
        assert_eq!((store.next_expiry_ms(), store.len(), budget.used()), (Some(6), 1, used));
        // A rejected deletion, and then a rejected first message.
        let first = old(publish(&store, &budget, message("a", "", NEVER_MS), None).unwrap());
        store.put_back(&budget, "a", None, first).unwrap();
        assert_eq!((store.next_expiry_ms(), store.len(), budget.used()), (Some(6), 1, used));
        store.put_back(&budget, "a", Some(1), None).unwrap();
        assert_eq!((store.next_expiry_ms(), store.len(), budget.used()), (None, 0, 0));
    }

    #[test]
    fn expire_removes_due_messages_up_to_limit() {
        let store = RetainedStore::new(9);
        let budget = Budget::new(10_000);
        for (topic, at) in [("a", 5), ("b", 5), ("c", 9)] {
            let _ = publish(&store, &budget, message(topic, "x", at), None).unwrap();
        }
        assert_eq!(
            (store.expire(&budget, 5, 9, drop), store.expire(&budget, 6, 1, drop), store.expire(&budget, 6, 9, drop)),
            (0, 1, 1)
        );
        assert_eq!((store.len(), store.next_expiry_ms()), (1, Some(10)));
    }

    #[test]
    fn lookup_resumes_where_it_stopped() {
        let store = RetainedStore::new(99);
        let budget = Budget::new(1 << 20);
        for n in 0..50 {
            let _ = publish(&store, &budget, message(&format!("t/{n:02}"), "x", NEVER_MS), None).unwrap();
        }
        let mut seen = Vec::new();
        let mut after = None;
        let mut read_limit = 0;
        loop {
            read_limit += 3;
            let page = store.look_up("t/#", after.as_deref(), &mut 4, 0, |kept| {
                if seen.len() < read_limit {
                    seen.push(kept.message.topic().to_owned());
                }
                seen.len() < read_limit || seen.last().is_some_and(|last| last == kept.message.topic())
            });
            match page {
                RetainedPage::End => break,
                RetainedPage::More(at) => after = Some(at),
            }
        }
        assert_eq!(seen.len(), 50);
        assert!(seen.is_sorted());
    }
}
