//! Publishers, subscribers and users that are waiting on other nodes.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    task::Waker,
};

use primer_core::commit::Refused;

use crate::id::NodeId;

/// Work for the driver to do before releasing the lock.
#[derive(Debug)]
pub enum Signal<W> {
    /// A connection's task has bytes to write, or must exit.
    Wake(Waker),
    /// The waiter must wait for one more response.
    ExpectAnother(W),
    /// The waiter has received one of its responses.
    Answer(W, Result<(), Refused>),
    /// One of the waiter's responses will not arrive in time, because a node is silent.
    GiveUp(W),
}

/// All of an endpoint's waiters. Each wait ends with exactly one signal.
#[derive(Debug)]
pub(super) struct WaitRegistry<W> {
    new_waiter: fn(usize) -> W,
    /// Waiters for the response to a message, keyed by its receiver and number.
    messages: BTreeMap<(NodeId, u64), W>,
    /// Messages sent to unsteady nodes since the last tick.
    impatient: Vec<(NodeId, u64)>,
    /// Messages sent to unsteady nodes during the previous tick.
    overdue: Vec<(NodeId, u64)>,
    /// Waiters that are blocked until all nodes know a row, keyed by row number.
    rows: BTreeMap<u64, Vec<W>>,
    /// Changes from other nodes that the driver is still applying.
    changing: BTreeSet<u64>,
    last_change: u64,
    /// Waiters whose rows are known, each with the last change before that point. A new subscriber must receive that
    /// change's retained messages.
    after_changes: VecDeque<(u64, Vec<W>)>,
    /// Users waiting for the links' busy period to end.
    users: Vec<W>,
    signals: Vec<Signal<W>>,
}

impl<W: Clone> WaitRegistry<W> {
    pub(super) fn new(new_waiter: fn(usize) -> W) -> Self {
        Self {
            new_waiter,
            messages: BTreeMap::new(),
            impatient: Vec::new(),
            overdue: Vec::new(),
            rows: BTreeMap::new(),
            changing: BTreeSet::new(),
            last_change: 0,
            after_changes: VecDeque::new(),
            users: Vec::new(),
            signals: Vec::new(),
        }
    }

    pub(super) fn waiter_for(&self, answers: usize) -> W {
        assert!(answers > 0, "a waiter must expect at least one answer");
        (self.new_waiter)(answers)
    }

    pub(super) fn signal(&mut self, signal: Signal<W>) {
        self.signals.push(signal);
    }

    pub(super) fn wake(&mut self, waker: Option<Waker>) {
        self.signals.extend(waker.map(Signal::Wake));
    }

    pub(super) fn signals(&mut self) -> impl Iterator<Item = Signal<W>> {
        self.signals.drain(..)
    }

    /// Waits for the response to a message. An impatient wait ends on the second [tick](Self::tick).
    pub(super) fn await_message(&mut self, to: NodeId, number: u64, waiter: W, uses_short_timeout: bool) {
        self.messages.insert((to, number), waiter);
        if uses_short_timeout {
            self.impatient.push((to, number));
        }
    }

    /// Returns a message's waiter, and tells it to expect one more response.
    pub(super) fn expect_another(&mut self, to: NodeId, number: u64) -> Option<W> {
        let waiter = self.messages.get(&(to, number))?.clone();
        self.signals.push(Signal::ExpectAnother(waiter.clone()));
        Some(waiter)
    }

    pub(super) fn answer(&mut self, by: NodeId, number: u64, answer: Result<(), Refused>) {
        let waiter = self.messages.remove(&(by, number));
        self.signals.extend(waiter.map(|waiter| Signal::Answer(waiter, answer)));
    }

    /// Abandons all waits for an unresponsive node.
    pub(super) fn give_up_on(&mut self, node: NodeId) {
        let waiting = self.messages.extract_if((node, 0)..=(node, u64::MAX), |_, _| true);
        self.signals.extend(waiting.map(|(_, waiter)| Signal::GiveUp(waiter)));
    }

    /// Ends the impatient waits that have lasted a full tick.
    pub(super) fn tick(&mut self) {
        let ended = self.overdue.drain(..).filter_map(|message| self.messages.remove(&message));
        self.signals.extend(ended.map(Signal::GiveUp));
        std::mem::swap(&mut self.impatient, &mut self.overdue);
    }

    pub(super) fn await_row(&mut self, number: u64) -> W {
        let waiter = self.waiter_for(1);
        self.rows.entry(number).or_default().push(waiter.clone());
        waiter
    }

    /// Releases the waiters whose rows are known, once the driver has applied all earlier changes.
    pub(super) fn answer_rows(&mut self, is_known: impl Fn(u64) -> bool) {
        while let Some(first) = self.rows.first_entry().filter(|first| is_known(*first.key())) {
            self.after_changes.push_back((self.last_change, first.remove()));
        }
        let oldest = self.changing.first().copied().unwrap_or(u64::MAX);
        while let Some((_, waiters)) = self.after_changes.pop_front_if(|(last, _)| *last < oldest) {
            self.signals.extend(waiters.into_iter().map(|waiter| Signal::Answer(waiter, Ok(()))));
        }
    }

    pub(super) fn begin_change(&mut self) -> u64 {
        self.last_change += 1;
        self.changing.insert(self.last_change);
        self.last_change
    }

    pub(super) fn end_change(&mut self, number: u64) {
        assert!(self.changing.remove(&number), "each change must end exactly once");
    }

    pub(super) fn is_changing(&self) -> bool {
        !self.changing.is_empty()
    }

    pub(super) fn await_share(&mut self) -> W {
        let waiter = self.waiter_for(1);
        self.users.push(waiter.clone());
        waiter
    }

    pub(super) fn release_users(&mut self) {
        self.signals.extend(self.users.drain(..).map(|user| Signal::Answer(user, Ok(()))));
    }
}
