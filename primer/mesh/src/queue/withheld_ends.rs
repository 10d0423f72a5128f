//! Ends of messages that the home does not tell yet, because their results lack copies.
//!
//! A rule, a delay or a dead letter turns a message into a new one. After a cut, the end of the old message takes a
//! few bytes, and the new one waits behind a backlog. Other nodes would delete the old message before they have the new
//! one, and the loss of the home's disk would then lose both (docs/decisions/0078).

use super::{QueueReplica, summary::Summary};
use crate::{
    limits::ENDS_WITHHELD_MS_MAX,
    replica::{Dot, DotSet},
};

#[derive(Debug, Default)]
pub(super) struct WithheldEnds {
    /// One run for each actor, from its first message on, so that an outage of weeks takes no more memory.
    dots: DotSet,
    /// Time at which the ends are told in any case; `None` while no other node answers.
    until_ms: Option<u64>,
}

impl<W> QueueReplica<W> {
    /// Keeps other nodes from learning that a message is done, or an earlier one of its actor, until
    /// [`release_ends`](Self::release_ends). Only a home does so: any other node would make the home deal them again.
    pub(super) fn withhold_end(&mut self, dot: Dot) {
        self.withheld_ends.dots.insert_run(Dot { number: 1, ..dot }, dot.number);
    }

    /// Tells the withheld ends, unless the node is still short of copies for any message.
    pub fn release_ends(&mut self, now_ms: u64, is_short: bool) {
        if !self.withholds_ends() {
            self.withheld_ends.until_ms = None;
            return;
        }
        let until_ms = *self.withheld_ends.until_ms.get_or_insert(now_ms + ENDS_WITHHELD_MS_MAX);
        if !is_short || now_ms >= until_ms || !self.is_home() {
            self.withheld_ends = WithheldEnds::default();
            self.tell_all();
        }
    }

    /// Returns true if a node in the view waits for withheld ends.
    pub(super) fn withholds_ends(&self) -> bool {
        !self.withheld_ends.dots.is_empty() && !self.rounds.is_empty()
    }

    /// Returns the part of a summary that other nodes may learn.
    pub(super) fn without_withheld_ends(&self, mut summary: Summary) -> Summary {
        if self.is_home() {
            summary.done.subtract(&self.withheld_ends.dots);
            for group in summary.groups.values_mut() {
                group.done.subtract(&self.withheld_ends.dots);
            }
        }
        summary
    }
}
