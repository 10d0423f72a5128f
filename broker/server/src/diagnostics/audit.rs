//! The audit trail, which records who changed what, from where and when, as well as sign-ins and rejections.
//!
//! Each kind of entry has its own keyed table, ordered by time. Changes are replicated to every node in a cluster,
//! while sign-ins and rejections stay local. When a table is full, the oldest entries of the most frequent categories
//! are evicted, so a flood cannot erase the records of other users or commands.

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    ops::Bound,
};

use parking_lot::Mutex;
use primer::{
    Node,
    frontend::storage::{KeyedTable, PendingSave},
};
use tokio::time::timeout;

use super::model::{AuditEntry, AuditKind};
use crate::{
    access::customer_network,
    limits::{
        AUDIT_ENTRIES_KEPT, AUDIT_ENTRIES_MAX, AUDIT_REPEAT_MS, AUDIT_SERIES_MAX, AUDIT_SERIES_PER_ADDRESS_MAX,
        AUDIT_TIMEOUT,
    },
};

#[derive(Debug, Default)]
pub(crate) struct AuditTrail {
    state: Mutex<AuditState>,
    /// Held during a save, because a table can only take part in one save at a time.
    saving: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct AuditState {
    /// Timestamp of the last key. Keys keep increasing even if the clock is set back.
    last_key_unix_ms: u64,
    /// Sign-ins and rejections since `series_since_ms`, each with its row key.
    series: HashMap<(AuditKind, AuditSeries), (String, AuditEntry)>,
    series_since_ms: u64,
    /// Number of series by kind and address. The `None` address holds the total.
    series_counts: HashMap<(AuditKind, Option<IpAddr>), usize>,
}

/// Events that share an entry.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum AuditSeries {
    Repetitions {
        from: IpAddr,
        user: Option<String>,
        reason: String,
    },
    /// All further events from an address that has reached its series limit.
    RestOf(IpAddr),
    /// All further events once the node has reached its series limit.
    Rest,
}

impl AuditTrail {
    /// Starts replicating changes to the cluster. Call this once the store is open.
    pub(crate) fn start(&self, node: &Node) {
        table(node, AuditKind::Change).share(|_, _, _| ());
        let mut state = self.state.lock();
        for table in tables(node) {
            let key_ms = |key: &str| key.split('/').next().and_then(|ms| ms.parse().ok()).unwrap_or(0);
            table.for_each(|key, _| state.last_key_unix_ms = state.last_key_unix_ms.max(key_ms(key)));
        }
    }

    /// Adds an entry, or counts it as a repetition of an entry with the same `reason`.
    pub(crate) fn note(&self, node: &Node, reason: &str, mut entry: AuditEntry) {
        let mut state = self.state.lock();
        let kind = entry.kind;
        if kind == AuditKind::Change {
            let key = state.next_key(&entry);
            drop(state); // a shared table calls the cluster
            return write(node, &key, &entry);
        }
        let series = state.series_for_entry(&entry, reason);
        if let Some((_, first)) = state.series.get_mut(&(kind, series.clone())) {
            first.count += 1;
            return;
        }
        match series {
            AuditSeries::Repetitions { .. } => {}
            AuditSeries::RestOf(_) => {
                entry.what = format!("too many events from this address to list; first event: {}", entry.what);
            }
            AuditSeries::Rest => entry.what = format!("too many events to list; first event: {}", entry.what),
        }
        let key = state.next_key(&entry);
        write(node, &key, &entry);
        for network in [None, Some(customer_network(entry.from))] {
            *state.series_counts.entry((kind, network)).or_insert(0) += 1;
        }
        state.series.insert((kind, series), (key, entry));
    }

    /// Ends series that are an hour old, and trims the tables. Returns true if there is anything to save.
    pub(crate) fn tidy(&self, node: &Node) -> bool {
        let is_over = node.backend().clock().now_ms() >= self.state.lock().series_since_ms + AUDIT_REPEAT_MS;
        if is_over {
            self.end_series(node);
        }
        let tables = tables(node);
        tables.iter().for_each(make_room);
        node.backend().storage().is_some() && tables.iter().any(KeyedTable::has_unsaved)
    }

    /// Writes the repeat counts, which so far have only been kept in memory.
    pub(crate) fn end_series(&self, node: &Node) {
        let mut state = self.state.lock();
        state.series_since_ms = node.backend().clock().now_ms();
        state.series_counts.clear();
        state.series.drain().for_each(|(_, (key, entry))| write(node, &key, &entry));
    }

    /// Waits until the entries are durable, unless the disk hangs. Unsaved entries are included in the next save.
    pub(crate) async fn save(&self, node: &Node) {
        let save = async {
            let _turn = self.saving.lock().await;
            let unsaved: Vec<KeyedTable> = tables(node).into_iter().filter(KeyedTable::has_unsaved).collect();
            // A draft that the store rejects would also fail publishers' messages in the same commit.
            if unsaved.is_empty() || node.backend().storage().is_none_or(|storage| storage.check_writable().is_err()) {
                return;
            }
            let mut step = node.transaction();
            let mut saving = PendingSave::default();
            for table in &unsaved {
                saving.add(table, [], &mut step.joint().draft);
            }
            if step.commit().await.is_ok() {
                saving.durable();
            }
        };
        // The entries stay in memory.
        let _ = timeout(AUDIT_TIMEOUT, save).await;
    }

    /// Returns the entries that match `is_wanted`, with their keys, newest first.
    pub(crate) fn entries(&self, node: &Node, is_wanted: impl Fn(&AuditEntry) -> bool) -> Vec<(String, AuditEntry)> {
        let mut all: BTreeMap<String, AuditEntry> = tables(node).iter().flat_map(rows).collect();
        all.extend(self.state.lock().series.values().cloned());
        all.into_iter().rev().filter(|(_, entry)| is_wanted(entry)).collect()
    }
}

impl AuditState {
    fn next_key(&mut self, entry: &AuditEntry) -> String {
        self.last_key_unix_ms = entry.unix_ms.max(self.last_key_unix_ms + 1);
        format!("{:015}/{}", self.last_key_unix_ms, entry.node)
    }

    fn series_for_entry(&self, entry: &AuditEntry, reason: &str) -> AuditSeries {
        let from = customer_network(entry.from);
        let count = |network| self.series_counts.get(&(entry.kind, network)).copied().unwrap_or(0);
        let own = AuditSeries::Repetitions { from, user: entry.user.clone(), reason: reason.to_owned() };
        if self.series.contains_key(&(entry.kind, own.clone())) {
            own
        } else if count(Some(from)) >= AUDIT_SERIES_PER_ADDRESS_MAX {
            AuditSeries::RestOf(from)
        } else if count(None) >= AUDIT_SERIES_MAX {
            AuditSeries::Rest
        } else {
            own
        }
    }
}

fn table(node: &Node, kind: AuditKind) -> KeyedTable {
    node.backend().keyed_table(match kind {
        AuditKind::Change => "audit/changes",
        AuditKind::SignIn => "audit/sign-ins",
        AuditKind::Refusal => "audit/refusals",
    })
}

fn tables(node: &Node) -> [KeyedTable; 3] {
    [AuditKind::Change, AuditKind::SignIn, AuditKind::Refusal].map(|kind| table(node, kind))
}

fn write(node: &Node, key: &str, entry: &AuditEntry) {
    table(node, entry.kind).set(key, serde_json::to_vec(entry).ok());
}

/// Returns a table's entries with their keys, oldest first.
fn rows(table: &KeyedTable) -> Vec<(String, AuditEntry)> {
    let mut rows = Vec::new();
    table.scan(Bound::Unbounded, |key, value| {
        rows.extend(serde_json::from_slice(value).ok().map(|entry| (key.to_owned(), entry)));
        true
    });
    rows
}

/// Evicts entries from a full table, starting with those that have the most newer entries in the same category.
fn make_room(table: &KeyedTable) {
    if table.len() <= AUDIT_ENTRIES_MAX {
        return;
    }
    let mut counts: HashMap<(String, String), usize> = HashMap::new();
    let mut ranked = Vec::new();
    for (key, entry) in rows(table).into_iter().rev() {
        let newer = counts.entry(entry_category(entry)).or_insert(0);
        ranked.push((*newer, key));
        *newer += 1;
    }
    ranked.sort_by_key(|(newer, _)| *newer); // stable: of equal ones, the newest stay
    ranked.iter().skip(AUDIT_ENTRIES_KEPT).for_each(|(_, key)| table.set(key, None));
}

/// Returns an entry's category: its author and, for a change, its command or its method and first path segment.
fn entry_category(AuditEntry { kind, user, from, what, .. }: AuditEntry) -> (String, String) {
    // The username in a rejection is unverified.
    let author = user.filter(|_| kind != AuditKind::Refusal).unwrap_or_else(|| customer_network(from).to_string());
    let (verb, object) = what.split_once(' ').unwrap_or((&what, ""));
    let resource = object.strip_prefix('/').and_then(|path| path.split(['/', ' ']).next()).unwrap_or_default();
    (author, if kind == AuditKind::Change { format!("{verb} {resource}") } else { String::new() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(kind: AuditKind, user: &str, host: u8) -> AuditEntry {
        let from = IpAddr::from([10, 0, 0, host]);
        let [node, client, what] = ["a", "c", "what"].map(str::to_owned);
        AuditEntry { unix_ms: 5, kind, node, user: Some(user.to_owned()), client, from, what, count: 1 }
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn change_flood_evicts_only_its_own_entries() {
        let node = Node::builder().start().await.unwrap();
        let audit = AuditTrail::default();
        audit.note(&node, "", entry(AuditKind::Change, "alice", 1));
        (0..2 * AUDIT_ENTRIES_MAX).for_each(|_| audit.note(&node, "", entry(AuditKind::Change, "x", 2)));
        audit.tidy(&node);
        let entries = audit.entries(&node, |_| true);
        assert_eq!((entries.len(), entries.last().unwrap().1.user.as_deref()), (AUDIT_ENTRIES_KEPT, Some("alice")));
    }

    #[tokio::test]
    async fn failed_logins_from_one_address_are_aggregated() {
        let node = Node::builder().start().await.unwrap();
        let audit = AuditTrail::default();
        (0..10_000).for_each(|guess| audit.note(&node, "login", entry(AuditKind::Refusal, &guess.to_string(), 2)));
        audit.note(&node, "login", entry(AuditKind::Refusal, "bob", 1));
        audit.end_series(&node);
        let entries = audit.entries(&node, |_| true);
        assert_eq!((entries.len(), entries[0].1.user.as_deref()), (AUDIT_SERIES_PER_ADDRESS_MAX + 2, Some("bob")));
        assert_eq!(entries.iter().map(|(_, entry)| entry.count).sum::<u64>(), 10_001);
    }
}
