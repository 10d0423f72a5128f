//! Search for a start, and for the records at an offset, among the replicas of a log.

use std::sync::Arc;

use primer_core::address::Start;
use primer_mesh::log::query::{Answer, Page, Query, Status};
use tokio::time::sleep;

use super::{
    error::LogError,
    limits::{BLOCKED_MS, EVICTED_PATIENCE_MS, TICK},
    logs::Logs,
    shared_log::SharedLog,
};
use crate::clock::millis;

impl Logs {
    /// Replaces a start that depends on the present with a time.
    pub(super) fn fix(&self, start: Start) -> Start {
        match start {
            Start::Latest => Start::Time(self.clock.wall_time().unix_ms()),
            Start::Ago(age) => Start::Time(self.clock.wall_time().unix_ms().saturating_sub(millis(age))),
            other => other,
        }
    }

    /// Returns the offset for a start.
    pub(super) async fn resolve(self: &Arc<Self>, log: &SharedLog, start: Start) -> Result<u64, LogError> {
        let unix_ms = match (start, self.fix(start)) {
            (Start::Offset(offset), _) => return Ok(offset),
            (Start::Last, _) => return Err(LogError::NoOffset),
            (Start::Latest, _) => return Ok(self.status(log).await?.end),
            (_, Start::Time(unix_ms)) => unix_ms,
            _ => match self.status_if_left_alone(log) {
                Some(own) => return Ok(own.first),
                None => return Ok(self.status(log).await?.first),
            },
        };
        let Status { first, end: mut found, .. } = self.status(log).await?;
        for life in self.sources(log) {
            let Some(answer) = self.ask(life, Query { log: log.id, seek: Some(unix_ms), ..Query::default() }).await
            else {
                continue;
            };
            found = found.min(answer.found.unwrap_or(found));
            if answer.status.is_some_and(|status| status.is_member && status.next_missing(0) >= found) {
                return Ok(found.max(first));
            }
        }
        // A node that does not answer may have earlier records of this time.
        if self.reach.borrow().is_whole { Ok(found.max(first)) } else { self.before_hole(log, found).await }
    }

    /// Returns the offset for a start, unless the log has not got that far.
    pub(super) async fn resolve_within(self: &Arc<Self>, log: &SharedLog, start: Start) -> Result<u64, LogError> {
        let offset = self.resolve(log, start).await?;
        let end = self.status(log).await?.end;
        if offset <= end { Ok(offset) } else { Err(LogError::BeyondEnd(end)) }
    }

    /// Returns the beginning of the hole that ends at `offset`, if there is one.
    async fn before_hole(self: &Arc<Self>, log: &SharedLog, offset: u64) -> Result<u64, LogError> {
        let status = self.status(log).await?;
        Ok(status
            .held
            .iter()
            .rfind(|span| span.first < offset)
            .map_or(0, |span| span.end.min(offset))
            .max(status.first))
    }

    /// Returns records from `offset` on, from any node that has them; `None` if the log has not got that far.
    pub(super) async fn fetch(self: &Arc<Self>, log: &SharedLog, offset: u64) -> Result<Option<Page>, LogError> {
        if log.state.lock().is_deleted {
            return Err(LogError::Unknown(log.name()));
        }
        let skipped = |status: &Status, next| {
            Err(LogError::Skipped { wanted: offset, next, missing: status.count(offset, next) })
        };
        let is_whole = self.reach.borrow().is_whole;
        let mut have_all_answered = true;
        let mut member = None;
        let mut next = u64::MAX;
        for life in self.sources(log) {
            match self.ask(life, Query { log: log.id, read: Some(offset), waits: true, ..Query::default() }).await {
                Some(Answer { page: Some(page), .. }) if page.first == offset && page.end() > offset => {
                    return Ok(Some(page));
                }
                Some(Answer { status: Some(status), .. }) => {
                    next = next.min(status.next_held(offset).unwrap_or(next));
                    match offset {
                        _ if offset < status.first => return skipped(&status, status.first),
                        _ if next == offset || status.is_member && offset >= status.end => return Ok(None),
                        _ => member = member.or(status.is_member.then_some(status)),
                    }
                }
                _ => have_all_answered = false,
            }
        }
        // Records are given up only if no node has them, or if the node that may have them counts as lost.
        let status = member.ok_or(LogError::Blocked)?;
        // A node that is present and gives no answer may be reconciling, and have the records before a gap.
        let is_given_up = |first: u64| have_all_answered || offset >= first;
        let gap = status.gaps.iter().find(|gap| offset < gap.end).filter(|gap| is_given_up(gap.first));
        let is_evicted = status.may_have_evicted && status.next_held(status.first).is_none_or(|oldest| offset < oldest);
        if have_all_answered && (is_whole || is_evicted && self.are_absent_for_long()) {
            return skipped(&status, next.min(status.end));
        }
        skipped(&status, next.min(gap.ok_or(LogError::Blocked)?.end))
    }

    /// Returns true if the nodes that do not answer have all been silent for [`EVICTED_PATIENCE_MS`].
    fn are_absent_for_long(&self) -> bool {
        let peers = self.node().and_then(|node| Some(node.cluster()?.peers())).unwrap_or_default();
        let absent = peers.into_iter().filter(|peer| !peer.is_steady()).filter_map(|peer| peer.link);
        absent.map(|link| link.heard_ms_ago).min() >= Some(EVICTED_PATIENCE_MS)
    }

    /// Returns records from an offset below the end of the log. Waits a while for a replica that has them.
    pub(super) async fn fetch_existing(self: &Arc<Self>, log: &SharedLog, offset: u64) -> Result<Page, LogError> {
        let until_ms = self.clock.now_ms() + BLOCKED_MS;
        loop {
            match self.fetch(log, offset).await {
                Ok(None) | Err(LogError::Blocked) if self.clock.now_ms() < until_ms => sleep(TICK).await,
                fetched => return fetched?.ok_or(LogError::Blocked),
            }
        }
    }
}
