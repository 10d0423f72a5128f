//! The writer's side of an [eviction](crate::store::eviction), which makes the requests and selects the victims.

use std::{sync::atomic::Ordering, time::Instant};

use super::{
    selection::{Recount, SparedMessages, VictimSelection},
    stream::WriteStream,
};
use crate::{
    files::run::MetaReader,
    limits::EVICTION_PAUSE,
    store::eviction::{EvictionExchange, EvictionRequest},
};

/// The writer component that evicts messages.
#[derive(Debug)]
pub(super) struct Evictor {
    meta_reader: Option<MetaReader>,
    phase: EvictionPhase,
    spared: SparedMessages,
}

#[derive(Debug)]
enum EvictionPhase {
    Idle,
    AwaitingHolders,
    Selecting(Box<VictimSelection>),
    /// `held` is the number of positions in sealed segments before the removal.
    AwaitingRemoval {
        recounts: Vec<Recount>,
        held: u64,
    },
    /// The last eviction removed nothing. The next one waits until this time, or until the next segment is started.
    Exhausted {
        until: Instant,
        active_number: u64,
    },
}

impl Evictor {
    pub(super) fn new(meta_reader: Option<MetaReader>) -> Self {
        Self { meta_reader, phase: EvictionPhase::Idle, spared: SparedMessages::default() }
    }

    /// Returns true from an eviction's first request until its victims are removed.
    pub(super) const fn is_running(&self) -> bool {
        !matches!(self.phase, EvictionPhase::Idle | EvictionPhase::Exhausted { .. })
    }

    /// Returns true if eviction cannot be expected to free space.
    pub(super) fn is_exhausted(&self, stream: &WriteStream) -> bool {
        matches!(self.phase, EvictionPhase::Exhausted { .. }) || !stream.shared.options.load().evicts
    }

    /// Returns true if [`step`](Self::step) can make progress.
    pub(super) fn has_work(&self, stream: &WriteStream) -> bool {
        match self.phase {
            EvictionPhase::Idle | EvictionPhase::Exhausted { .. } => false,
            EvictionPhase::Selecting(_) => true,
            EvictionPhase::AwaitingHolders | EvictionPhase::AwaitingRemoval { .. } => {
                match &*stream.shared.eviction.lock() {
                    EvictionExchange::Holders(_) => true,
                    EvictionExchange::Removed(commit) => commit.0 <= stream.shared.done.load(Ordering::Acquire),
                    EvictionExchange::Quiet | EvictionExchange::Request(_) => false,
                }
            }
        }
    }

    /// Starts an eviction and returns true, unless one is already running or the last one just failed.
    pub(super) fn start(&mut self, stream: &WriteStream) -> bool {
        let is_due = match self.phase {
            EvictionPhase::Idle => true,
            EvictionPhase::Exhausted { until, active_number } => {
                stream.now >= until || stream.active_number != active_number
            }
            _ => false,
        };
        // A store that must keep its live messages still removes expired ones.
        let may_expire = || stream.usages.values().any(|usage| usage.stale_after_steady_ms < u64::MAX);
        let starts = is_due && (stream.shared.options.load().evicts || may_expire());
        if starts {
            self.phase = EvictionPhase::AwaitingHolders;
            request(stream, EvictionRequest::Holders);
        }
        starts
    }

    /// Performs one step of an eviction that [has work](Self::has_work). Returns true when the eviction has finished.
    pub(super) fn step(&mut self, stream: &mut WriteStream) -> bool {
        let answer = std::mem::take(&mut *stream.shared.eviction.lock());
        match (std::mem::replace(&mut self.phase, EvictionPhase::Idle), answer) {
            (EvictionPhase::Selecting(mut selection), _) => {
                if !selection.step(stream, &mut self.spared) {
                    self.phase = EvictionPhase::Selecting(selection);
                    return false;
                }
                let (victims, recounts) = selection.finish();
                self.phase = EvictionPhase::AwaitingRemoval { recounts, held: sealed_positions(stream) };
                request(stream, EvictionRequest::Remove(victims));
                false
            }
            (_, EvictionExchange::Holders(terms)) => {
                let selection = VictimSelection::new(stream, &terms, self.meta_reader);
                self.phase = EvictionPhase::Selecting(Box::new(selection));
                false
            }
            (EvictionPhase::AwaitingRemoval { recounts, held }, _) => {
                recounts.into_iter().for_each(|recount| recount.apply(stream));
                if sealed_positions(stream) >= held {
                    let active_number = stream.active_number;
                    self.phase = EvictionPhase::Exhausted { until: stream.now + EVICTION_PAUSE, active_number };
                }
                true
            }
            _ => true,
        }
    }
}

fn request(stream: &WriteStream, request: EvictionRequest) {
    *stream.shared.eviction.lock() = EvictionExchange::Request(request);
    stream.shared.call();
}

fn sealed_positions(stream: &WriteStream) -> u64 {
    let sealed = stream.ledger.segments().filter(|number| *number != stream.active_number);
    sealed.map(|number| stream.ledger.held_in(number)).sum()
}
