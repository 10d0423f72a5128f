//! Search for a start, and for the records at an offset, among the replicas of a log.

use std::sync::Arc;

use primer_core::address::Start;
use primer_mesh::log::{
    limits::BLOCKED_MS,
    query::{Page, Query, Status},
    search::{Found, Search},
};
use tokio::time::sleep;

use super::{error::LogError, limits::TICK, logs::Logs, shared_log::SharedLog};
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
        for incarnation in self.sources(log) {
            let Some(answer) =
                self.ask(incarnation, Query { log: log.id, seek: Some(unix_ms), ..Query::default() }).await
            else {
                continue;
            };
            found = found.min(answer.found.unwrap_or(found));
            if answer.status.is_some_and(|status| status.is_member && status.next_missing(0) >= found) {
                return Ok(found.max(first));
            }
        }
        // A node that does not answer may have earlier records of this time.
        let is_whole = self.reach.borrow().is_whole;
        Ok(if is_whole { found.max(first) } else { self.status(log).await?.before_hole(found) })
    }

    /// Returns the offset for a start, unless the log has not got that far.
    pub(super) async fn resolve_within(self: &Arc<Self>, log: &SharedLog, start: Start) -> Result<u64, LogError> {
        let offset = self.resolve(log, start).await?;
        let end = self.status(log).await?.end;
        if offset <= end { Ok(offset) } else { Err(LogError::BeyondEnd(end)) }
    }

    /// Returns records from `offset` on, from any node that has them; `None` if the log has not got that far.
    pub(super) async fn fetch(self: &Arc<Self>, log: &SharedLog, offset: u64) -> Result<Option<Page>, LogError> {
        if log.state.lock().is_deleted {
            return Err(LogError::Unknown(log.name()));
        }
        match self.search(log, offset).await {
            Found::Page(page) => Ok(Some(page)),
            Found::NotYet => Ok(None),
            Found::Skipped { next, missing } => Err(LogError::Skipped { wanted: offset, next, missing }),
            Found::Blocked => Err(LogError::Blocked),
        }
    }

    /// Asks one node after another for the record at an offset.
    pub(super) async fn search(self: &Arc<Self>, log: &SharedLog, offset: u64) -> Found {
        let is_whole = self.reach.borrow().is_whole;
        let mut search = Search::new(offset);
        for incarnation in self.sources(log) {
            let query = Query { log: log.id, read: Some(offset), waits: true, ..Query::default() };
            if let Some(found) = search.handle_answer(self.ask(incarnation, query).await) {
                return found;
            }
        }
        search.end(is_whole, || self.host().and_then(|host| Some(host.services.cluster()?.peers())).unwrap_or_default())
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
