//! Audit trail: who changed what, from where and when, and who has signed in or was refused.
//!
//! Each kind of entry has a keyed table, in the order of the times. All nodes of a cluster have all changes. Sign-ins
//! and refusals stay at their node. In a full table, the most frequent entries lose their oldest, so that no flood
//! wipes out the traces of others, or of another command.

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    ops::Bound,
};

use parking_lot::Mutex;
use primer::{
    Node,
    internal::frontend::{KeyedTable, Saving},
};
use tokio::time::timeout;

use super::model::{AuditEntry, AuditKind};
use crate::{
    access::network_of,
    limits::{
        AUDIT_ENTRIES_KEPT, AUDIT_ENTRIES_MAX, AUDIT_REPEAT_MS, AUDIT_SERIES_MAX, AUDIT_SERIES_OF_ADDRESS_MAX,
        AUDIT_TIMEOUT,
    },
};

/// Writer of the audit trail.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    state: Mutex<AuditState>,
    /// Held during a save, because a table takes part in one at a time.
    saving: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct AuditState {
    /// Time in the last key. Keys ascend, also if the clock is set back.
    last_key_unix_ms: u64,
    /// Sign-ins and refusals since `series_since_ms`, each with the key of its row.
    series: HashMap<(AuditKind, Series), (String, AuditEntry)>,
    series_since_ms: u64,
    /// Number of these series by kind: for one address, and under `None` for all.
    series_counts: HashMap<(AuditKind, Option<IpAddr>), usize>,
}

/// Events that share an entry.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Series {
    Repetitions {
        from: IpAddr,
        user: Option<String>,
        reason: String,
    },
    /// All further events of an address that has its number of series.
    RestOf(IpAddr),
    /// All further events of a node that has its number of series.
    Rest,
}

impl Audit {
    /// Shares the changes with the cluster. Call this once the store is open.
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
        let series = state.series_of(&entry, reason);
        if let Some((_, first)) = state.series.get_mut(&(kind, series.clone())) {
            first.count += 1;
            return;
        }
        match series {
            Series::Repetitions { .. } => {}
            Series::RestOf(_) => {
                entry.what = format!("too many events from this address to list; first event: {}", entry.what);
            }
            Series::Rest => entry.what = format!("too many events to list; first event: {}", entry.what),
        }
        let key = state.next_key(&entry);
        write(node, &key, &entry);
        for whose in [None, Some(network_of(entry.from))] {
            *state.series_counts.entry((kind, whose)).or_insert(0) += 1;
        }
        state.series.insert((kind, series), (key, entry));
    }

    /// Ends the series that are an hour old, and makes room in the tables. Returns true if there is anything to save.
    pub(crate) fn tidy(&self, node: &Node) -> bool {
        let is_over = node.backend().clock().now_ms() >= self.state.lock().series_since_ms + AUDIT_REPEAT_MS;
        if is_over {
            self.end_series(node);
        }
        let tables = tables(node);
        tables.iter().for_each(make_room);
        node.backend().storage().is_some() && tables.iter().any(KeyedTable::has_unsaved)
    }

    /// Writes the numbers of the repetitions, which have cost no write so far.
    pub(crate) fn end_series(&self, node: &Node) {
        let mut state = self.state.lock();
        state.series_since_ms = node.backend().clock().now_ms();
        state.series_counts.clear();
        state.series.drain().for_each(|(_, (key, entry))| write(node, &key, &entry));
    }

    /// Waits until the entries are durable, but not for a disk that hangs. Unsaved entries go with the next save.
    pub(crate) async fn save(&self, node: &Node) {
        let save = async {
            let _turn = self.saving.lock().await;
            let unsaved: Vec<KeyedTable> = tables(node).into_iter().filter(KeyedTable::has_unsaved).collect();
            // A draft that the store refuses would fail the messages of publishers in the same commit.
            if unsaved.is_empty() || node.backend().storage().is_none_or(|storage| storage.takes_writes().is_err()) {
                return;
            }
            let mut step = node.transaction();
            let mut saving = Saving::default();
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

    /// Returns the entries for which `is_wanted` returns true, newest first. Each has its key.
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

    fn series_of(&self, entry: &AuditEntry, reason: &str) -> Series {
        let from = network_of(entry.from);
        let count = |whose| self.series_counts.get(&(entry.kind, whose)).copied().unwrap_or(0);
        let own = Series::Repetitions { from, user: entry.user.clone(), reason: reason.to_owned() };
        if self.series.contains_key(&(entry.kind, own.clone())) {
            own
        } else if count(Some(from)) >= AUDIT_SERIES_OF_ADDRESS_MAX {
            Series::RestOf(from)
        } else if count(None) >= AUDIT_SERIES_MAX {
            Series::Rest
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

/// Returns the entries of a table with their keys, oldest first.
fn rows(table: &KeyedTable) -> Vec<(String, AuditEntry)> {
    let mut rows = Vec::new();
    table.scan(Bound::Unbounded, |key, value| {
        rows.extend(serde_json::from_slice(value).ok().map(|entry| (key.to_owned(), entry)));
        true
    });
    rows
}

/// Removes entries from a full table: those that have the most newer ones of their sort.
fn make_room(table: &KeyedTable) {
    if table.len() <= AUDIT_ENTRIES_MAX {
        return;
    }
    let mut counts: HashMap<(String, String), usize> = HashMap::new();
    let mut ranked = Vec::new();
    for (key, entry) in rows(table).into_iter().rev() {
        let newer = counts.entry(sort_of(entry)).or_insert(0);
        ranked.push((*newer, key));
        *newer += 1;
    }
    ranked.sort_by_key(|(newer, _)| *newer); // stable: of equal ones, the newest stay
    ranked.iter().skip(AUDIT_ENTRIES_KEPT).for_each(|(_, key)| table.set(key, None));
}

/// Returns the author of an entry, and for a change its command, or its method with the first part of its path.
fn sort_of(AuditEntry { kind, user, from, what, .. }: AuditEntry) -> (String, String) {
    // The name in a refusal is not proven.
    let author = user.filter(|_| kind != AuditKind::Refusal).unwrap_or_else(|| network_of(from).to_string());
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
    async fn a_flood_of_changes_pushes_out_only_its_own_entries() {
        let node = Node::builder().start().await.unwrap();
        let audit = Audit::default();
        audit.note(&node, "", entry(AuditKind::Change, "alice", 1));
        (0..2 * AUDIT_ENTRIES_MAX).for_each(|_| audit.note(&node, "", entry(AuditKind::Change, "x", 2)));
        audit.tidy(&node);
        let entries = audit.entries(&node, |_| true);
        assert_eq!((entries.len(), entries.last().unwrap().1.user.as_deref()), (AUDIT_ENTRIES_KEPT, Some("alice")));
    }

    #[tokio::test]
    async fn guesses_from_one_address_take_few_entries_and_are_all_counted() {
        let node = Node::builder().start().await.unwrap();
        let audit = Audit::default();
        (0..10_000).for_each(|guess| audit.note(&node, "login", entry(AuditKind::Refusal, &guess.to_string(), 2)));
        audit.note(&node, "login", entry(AuditKind::Refusal, "bob", 1));
        audit.end_series(&node);
        let entries = audit.entries(&node, |_| true);
        assert_eq!((entries.len(), entries[0].1.user.as_deref()), (AUDIT_SERIES_OF_ADDRESS_MAX + 2, Some("bob")));
        assert_eq!(entries.iter().map(|(_, entry)| entry.count).sum::<u64>(), 10_001);
    }
}
