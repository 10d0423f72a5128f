//! Repair: a replica fetches its missing records from any node. A node that has left the chain keeps its records until
//! retention removes them, so little needs to be copied if it rejoins.

use std::sync::Arc;

use primer_mesh::log::limits::MOVE_BYTES;
use tokio::time::{Instant, sleep, timeout};

use super::{error::LogError, limits::BEAT, logs::Logs, maintenance, shared_log::SharedLog};
use crate::log::host::LogHost;

pub(super) async fn run(logs: Arc<Logs>, log: Arc<SharedLog>) {
    let mut lacks_since_ms = logs.clock.now_ms();
    while let Some(host) = logs.host() {
        let (status, layout) = {
            let mut state = log.state.lock();
            let status = state.status();
            state.is_filling = status.is_member && status.missing() > 0;
            (status, state.layout.clone())
        };
        let reach = logs.reach.borrow().clone();
        if status.is_member {
            trim_evicted(&logs, &log).await;
            let waited_ms = logs.clock.now_ms() - lacks_since_ms;
            if reach.view.may_fetch(&layout, reach.own, status.missing(), waited_ms) {
                fill(&host, &log).await;
                // Anything still missing is either unavailable on every node or doesn't fit.
                log.state.lock().is_filling = false;
            }
        } else if status.next_held(status.first).is_some()
            && let Ok(head_status) = logs.status(&log).await
        {
            // Maintenance reports disk errors.
            let _ = log.trim(head_status.first).await;
        }
        drop(host);
        // A node learns of a new chain slightly before it becomes a replica in it.
        let changed = log.until(|state| state.layout.epoch != layout.epoch || state.is_member != status.is_member);
        // Start the next round on either a change or the timeout.
        let _ = timeout(BEAT * if status.is_member { 2 } else { 30 }, changed).await;
        if !status.is_member || status.missing() == 0 {
            lacks_since_ms = logs.clock.now_ms();
        }
    }
}

/// Lets a head that is out of space advance the trim point to the oldest record held by any node. All nodes must
/// respond.
async fn trim_evicted(logs: &Arc<Logs>, log: &Arc<SharedLog>) -> Option<()> {
    let own = log.state.lock().status();
    if !own.may_have_evicted || !log.state.lock().is_head {
        return None;
    }
    let mut oldest = own.next_held(own.first).unwrap_or(own.end);
    let sources = logs.sources(log);
    if oldest == own.first || !logs.reach.borrow().all_reachable {
        return None;
    }
    for incarnation in sources {
        let status = logs.status_at(log, incarnation).await?;
        oldest = oldest.min(status.next_held(own.first).unwrap_or(oldest));
    }
    log.state.lock().raise_first(oldest);
    Some(())
}

/// Fetches missing records while there is disk space, at a duty cycle of at most 50%.
async fn fill(host: &Arc<LogHost>, log: &Arc<SharedLog>) -> Option<()> {
    let logs = host.logs();
    let mut offset = 0;
    loop {
        let status = log.state.lock().status();
        let began = Instant::now();
        offset = Some(status.next_missing(offset)).filter(|offset| status.is_member && *offset < status.end)?;
        if maintenance::is_full(host) {
            return None;
        }
        let end = status.next_held(offset).unwrap_or(status.end);
        let mut rows = Vec::new();
        let mut bytes = 0;
        while offset < end && bytes < MOVE_BYTES {
            match logs.fetch(log, offset).await {
                Ok(Some(page)) => {
                    offset = page.end();
                    bytes += page.records.iter().map(|record| record.len()).sum::<usize>();
                    rows.extend(page.rows().take_while(|row| row.0 < end));
                }
                Err(LogError::Skipped { next, .. }) => offset = next,
                _ => offset = end,
            }
        }
        maintenance::write(host, log, rows).await.ok()?;
        sleep(began.elapsed()).await;
    }
}
