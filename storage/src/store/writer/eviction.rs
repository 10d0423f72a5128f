//! The writer's side of an [eviction](crate::store::eviction): it makes the requests, and selects the victims.

use std::{sync::atomic::Ordering, time::Instant};

use super::{
    selection::{Recount, Selection, Spared},
    stream::Stream,
};
use crate::{
    files::run::MetaReader,
    limits::ROOM_REST,
    store::eviction::{EvictionRequest, Exchange},
};

/// Part of the writer that evicts messages.
#[derive(Debug)]
pub(super) struct Evictor {
    meta_reader: Option<MetaReader>,
    phase: Phase,
    spared: Spared,
}

#[derive(Debug)]
enum Phase {
    Idle,
    AwaitingHolders,
    Selecting(Box<Selection>),
    /// `held` is the number of positions in sealed segments before the removal.
    AwaitingRemoval {
        recounts: Vec<Recount>,
        held: u64,
    },
    /// The last eviction removed nothing. The next one waits until this time, or for the next segment.
    Exhausted {
        until: Instant,
        active_number: u64,
    },
}

impl Evictor {
    pub(super) fn new(meta_reader: Option<MetaReader>) -> Self {
        Self { meta_reader, phase: Phase::Idle, spared: Spared::default() }
    }

    /// Returns true from the first request of an eviction until its victims are removed.
    pub(super) const fn is_running(&self) -> bool {
        !matches!(self.phase, Phase::Idle | Phase::Exhausted { .. })
    }

    /// Returns true if eviction cannot be expected to free space.
    pub(super) fn is_exhausted(&self, stream: &Stream) -> bool {
        matches!(self.phase, Phase::Exhausted { .. }) || !stream.shared.options.load().evicts
    }

    /// Returns true if [`step`](Self::step) can make progress.
    pub(super) fn has_work(&self, stream: &Stream) -> bool {
        match self.phase {
            Phase::Idle | Phase::Exhausted { .. } => false,
            Phase::Selecting(_) => true,
            Phase::AwaitingHolders | Phase::AwaitingRemoval { .. } => match &*stream.shared.eviction.lock() {
                Exchange::Holders(_) => true,
                Exchange::Removed(commit) => commit.0 <= stream.shared.done.load(Ordering::Acquire),
                Exchange::Quiet | Exchange::Request(_) => false,
            },
        }
    }

    /// Starts an eviction and returns true, unless one is running or the last one has just failed.
    pub(super) fn start(&mut self, stream: &Stream) -> bool {
        let is_due = match self.phase {
            Phase::Idle => true,
            Phase::Exhausted { until, active_number } => stream.now >= until || stream.active_number != active_number,
            _ => false,
        };
        // A store that must keep its live messages still removes the expired ones.
        let may_expire = || stream.usages.values().any(|usage| usage.stale_after_steady_ms < u64::MAX);
        let starts = is_due && (stream.shared.options.load().evicts || may_expire());
        if starts {
            self.phase = Phase::AwaitingHolders;
            request(stream, EvictionRequest::Holders);
        }
        starts
    }

    /// Performs one step of an eviction that [has work](Self::has_work). Returns true when the eviction has ended.
    pub(super) fn step(&mut self, stream: &mut Stream) -> bool {
        let answer = std::mem::take(&mut *stream.shared.eviction.lock());
        match (std::mem::replace(&mut self.phase, Phase::Idle), answer) {
            (Phase::Selecting(mut selection), _) => {
                if !selection.step(stream, &mut self.spared) {
                    self.phase = Phase::Selecting(selection);
                    return false;
                }
                let (victims, recounts) = selection.finish();
                self.phase = Phase::AwaitingRemoval { recounts, held: sealed_positions(stream) };
                request(stream, EvictionRequest::Remove(victims));
                false
            }
            (_, Exchange::Holders(terms)) => {
                let selection = Selection::new(stream, &terms, self.meta_reader);
                self.phase = Phase::Selecting(Box::new(selection));
                false
            }
            (Phase::AwaitingRemoval { recounts, held }, _) => {
                recounts.into_iter().for_each(|recount| recount.apply(stream));
                if sealed_positions(stream) >= held {
                    let active_number = stream.active_number;
                    self.phase = Phase::Exhausted { until: stream.now + ROOM_REST, active_number };
                }
                true
            }
            _ => true,
        }
    }
}

fn request(stream: &Stream, request: EvictionRequest) {
    *stream.shared.eviction.lock() = Exchange::Request(request);
    stream.shared.call();
}

fn sealed_positions(stream: &Stream) -> u64 {
    let sealed = stream.ledger.segments().filter(|number| *number != stream.active_number);
    sealed.map(|number| stream.ledger.held_in(number)).sum()
}
