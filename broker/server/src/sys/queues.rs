//! Queue statistics and drops (`$SYS/broker/queues/...`), and session drops
//! (`$SYS/broker/sessions/CLIENT/drops/REASON`).

use primer::info::QueueInfo;

use super::snapshot::SysSnapshot;
use crate::limits::QUEUES_SHOWN_MAX;

pub(crate) fn values(snapshot: &SysSnapshot) -> Vec<(String, String)> {
    let infos = &snapshot.queues;
    let total = |of: fn(&QueueInfo) -> u64| infos.iter().map(of).sum::<u64>().to_string();
    let mut values = vec![
        ("broker/queues/count".to_owned(), infos.len().to_string()),
        ("broker/queues/messages".to_owned(), total(|info| info.messages as u64)),
        ("broker/queues/bytes".to_owned(), total(|info| info.bytes)),
    ];
    for info in infos.iter().take(QUEUES_SHOWN_MAX) {
        let counts = &info.counts;
        let consumers: usize = info.groups.iter().map(|group| group.stats.consumers).sum();
        let stats = [
            ("messages", info.messages as u64),
            ("bytes", info.bytes),
            ("consumers", consumers as u64),
            ("pushed", counts.pushed),
            ("delivered", counts.delivered),
            ("redelivered", counts.redelivered),
            ("acknowledged", counts.acked),
            ("dead", counts.dead),
            ("duplicates", counts.duplicates),
            ("drops/queue_full", counts.refused),
            ("drops/expired", counts.expired),
            ("drops/queue_overflow", counts.trimmed),
            ("drops/evicted", counts.evicted),
            ("drops/damaged", counts.lost),
        ];
        let topic = |name| format!("broker/queues/{}/{name}", info.name);
        values.extend(stats.into_iter().map(|(name, value)| (topic(name), value.to_string())));
    }
    for (client_id, reason, messages) in &snapshot.session_drops {
        values.push((format!("broker/sessions/{client_id}/drops/{}", reason.name()), messages.to_string()));
    }
    values
}

/// Returns true for a topic that [`values`] can return.
pub(super) fn is_own(topic: &str) -> bool {
    topic.starts_with("broker/queues/") || topic.starts_with("broker/sessions/")
}
