//! Keyed tables on a failing disk, after a crash, and across nodes.
//!
//! Changes to a keyed table stay in memory until its owner saves them, and stay on one node unless the table is shared.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use primer::{
    Definition, Node, StoreOptions, StoreSync,
    frontend::storage::{BUDGET_BYTES_MIN, KeyedTable, PendingSave},
};
use tokio::time::{sleep, timeout};

use super::{Listeners, TIMEOUT, join, until, whole};
use crate::sim::{CrashSimulator, Error, Fault, Op, Random, SimDisk, What, seed};

type Rows = BTreeMap<String, Vec<u8>>;

/// A node with one keyed table and the minimum disk budget.
struct Process {
    node: Node,
    table: KeyedTable,
    disk: SimDisk,
}

impl Process {
    async fn on(disk: SimDisk) -> Self {
        Self::with(disk, StoreSync::Batch).await
    }

    async fn with(disk: SimDisk, sync: StoreSync) -> Self {
        let options = StoreOptions { budget_bytes: BUDGET_BYTES_MIN, sync, ..StoreOptions::default() };
        let node = Node::builder().disk(Arc::new(disk.clone())).store(options).start().await.unwrap();
        Self { table: node.backend().keyed_table("t"), node, disk }
    }

    fn set(&self, key: &str, value: &str) {
        self.table.set(key, Some(value.into()));
    }

    /// Saves all changes. Returns false if a commit fails.
    async fn save(&self) -> bool {
        loop {
            let mut transaction = self.node.transaction();
            let mut saving = PendingSave::default();
            // A draft has a size limit, so saving all changes may take several commits.
            let is_complete = saving.add(&self.table, [], &mut transaction.joint().draft);
            if transaction.commit().await.is_err() {
                return false;
            }
            saving.durable();
            if is_complete {
                return true;
            }
        }
    }

    /// Retries the save until it succeeds.
    async fn save_with_retries(&self) {
        let saved = async {
            while !self.save().await {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(TIMEOUT, saved).await.expect("the disk must recover");
    }

    /// Returns the rows that would be restored if the process were killed now.
    async fn stored(&self) -> Rows {
        Self::on(SimDisk::of(self.disk.snapshot())).await.stop().await
    }

    /// Makes the next `times` disk operations of one kind fail.
    fn fail_disk(&self, what: What, times: u64) {
        self.disk.set_fault(Some(Fault { what, after: 0, times, error: Error::Eio }));
    }

    fn rows(&self) -> Rows {
        let mut rows = Rows::new();
        self.table.for_each(|key, value| drop(rows.insert(key.into(), value.into())));
        assert_eq!(rows.len(), self.table.len());
        rows
    }

    /// Shuts the node down without saving the table, and returns the rows in memory.
    async fn stop(&self) -> Rows {
        self.node.shutdown(Duration::ZERO).await;
        self.rows()
    }

    /// Replicates the table to the cluster, with an observer that ignores the changes.
    fn share(&self) {
        self.table.share(|_, _, _| {});
    }
}

fn rows(all: &[(&str, &str)]) -> Rows {
    all.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
}

#[tokio::test]
async fn saved_rows_and_deletions_survive_restart() {
    let first = Process::on(SimDisk::new()).await;
    let long = "x".repeat(100_000);
    for (key, value) in [("a", "1"), ("b", "2"), ("empty", ""), ("long", &long)] {
        first.set(key, value);
    }
    assert!(first.save().await);
    first.set("a", "3");
    first.table.set("b", None);
    assert!(first.save().await);
    assert_eq!((first.table.deletions(), first.table.has_unsaved()), (0, false));
    first.set("unsaved", "4");
    first.stop().await;
    let second = Process::on(first.disk).await;
    assert_eq!(second.rows(), rows(&[("a", "3"), ("empty", ""), ("long", &long)]));
    second.table.set("long", None);
    second.set("b", "5");
    assert!(second.save().await);
    assert_eq!(second.stored().await, rows(&[("a", "3"), ("b", "5"), ("empty", "")]));
}

/// With `StoreSync::Each`, the store would commit each new row separately. With `StoreSync::Background`, a save would
/// count as durable immediately.
#[tokio::test]
#[ignore = "slow"]
async fn save_is_atomic_at_every_crash_point() {
    for sync in [StoreSync::Background, StoreSync::Batch, StoreSync::Each] {
        let process = Process::with(SimDisk::new().record(), sync).await;
        let mut random = Random::new(seed(1));
        // `states[n]` holds the rows after round `n`.
        let mut states = vec![Rows::new()];
        for round in 1..=5 {
            for _ in 0..6 {
                let value = (round == 1 || random.below(3) > 0).then(|| vec![round; 1 + random.below(5_000) as usize]);
                process.table.set(&random.below(8).to_string(), value);
            }
            states.push(process.rows());
            // These markers in the disk's log tell the crash simulator which rounds had started and finished saving.
            process.disk.say(Op::Submitted(round.into()));
            assert!(process.save().await);
            process.disk.say(Op::Durable(round.into()));
        }
        // Crash after each disk operation. The restored rows must be those of one round, no older than the last durable
        // one.
        let mut crashes = CrashSimulator::default();
        for (at, op) in process.disk.log().iter().enumerate() {
            crashes.pass(op);
            if crashes.submitted > 0 {
                let found = Process::on(SimDisk::of(crashes.cut(random.next_u64()))).await.stop().await;
                assert!(states[crashes.durable..=crashes.submitted].contains(&found), "{sync:?}, operation {at}");
            }
        }
        assert_eq!(crashes.durable, 5);
    }
}

/// A commit whose sync failed is still in the file. Its records must not outlive a later deletion.
#[tokio::test]
async fn failed_save_keeps_old_rows_and_can_be_retried() {
    for (what, sync) in
        [(What::Write, StoreSync::Batch), (What::Write, StoreSync::Background), (What::Sync, StoreSync::Batch)]
    {
        let process = Process::with(SimDisk::new(), sync).await;
        process.set("a", "old");
        process.set("b", "old");
        assert!(process.save().await);
        process.fail_disk(what, u64::MAX);
        for key in ["a", "b", "c"] {
            process.set(key, "new");
        }
        assert!(!process.save().await && process.table.has_unsaved());
        if matches!(what, What::Write) {
            assert_eq!(process.stored().await, rows(&[("a", "old"), ("b", "old")]));
        }
        process.disk.set_fault(None);
        process.table.set("b", None);
        process.table.set("c", None);
        process.save_with_retries().await;
        assert_eq!(process.stored().await, rows(&[("a", "new")]));
    }
}

#[tokio::test]
async fn table_is_created_on_retry_after_first_commit_fails() {
    let process = Process::on(SimDisk::new()).await;
    process.fail_disk(What::Any, u64::MAX);
    process.set("a", "1");
    assert!(!process.save().await);
    process.disk.set_fault(None);
    process.save_with_retries().await;
    assert_eq!(process.stored().await, rows(&[("a", "1")]));
}

/// The owner may abandon a save before its commit completes, or before the draft is submitted.
#[tokio::test]
async fn abandoned_save_does_not_resurrect_deleted_rows() {
    for is_submitted in [false, true] {
        let process = Process::on(SimDisk::new()).await;
        process.set("a", "old");
        assert!(process.save().await);
        for key in ["a", "b", "c"] {
            process.set(key, "new");
        }
        let mut transaction = process.node.transaction();
        let mut saving = PendingSave::default();
        assert!(saving.add(&process.table, [], &mut transaction.joint().draft));
        drop(saving);
        if is_submitted {
            transaction.commit().await.unwrap();
        }
        process.table.set("a", None);
        process.table.set("b", None);
        assert!(process.save().await);
        assert_eq!(process.stored().await, rows(&[("c", "new")]));
    }
}

#[tokio::test]
async fn row_deleted_before_first_save_uses_no_memory() {
    let process = Process::on(SimDisk::new()).await;
    process.set("a", "1");
    process.table.set("a", None);
    assert_eq!((process.table.bytes(), process.table.deletions(), process.table.has_unsaved()), (0, 0, false));
}

/// Writes twice the disk budget. Each segment contains some rows that never change, so the store must relocate them.
#[tokio::test]
#[ignore = "slow"]
async fn repeated_rewrites_stay_within_disk_budget() {
    let process = Process::on(SimDisk::new()).await;
    let mut random = Random::new(seed(2));
    let store = process.node.backend().storage().unwrap().store();
    // Each round writes about 360,000 bytes: 90 rows of about 4,000 bytes.
    for round in 0..2 * BUDGET_BYTES_MIN / 360_000 {
        process.set(&format!("fixed {round}"), "stays");
        for key in (0..100).filter(|_| random.below(10) > 0) {
            process.table.set(&key.to_string(), Some(vec![round as u8; 3_950]));
        }
        assert!(process.save().await, "round {round}");
    }
    assert!(store.stats().file_bytes <= BUDGET_BYTES_MIN);
    assert!(store.space_usage().0 < 600_000, "only the last record of each row is live");
    assert!(process.stored().await == process.rows());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn two_nodes_converge() {
    let listeners = Listeners::default();
    let one = Process::on(SimDisk::new()).await;
    let two = Process::on(SimDisk::new()).await;
    for (id, process) in (1..).zip([&one, &two]) {
        process.set(&format!("of {id}"), "before");
        process.set("both", &format!("of {id}"));
        process.node.backend().keyed_table("local").set(&id.to_string(), Some(vec![]));
        process.share();
        join(&process.node, &listeners, id);
    }
    until("the rows from before are at both nodes", || one.table.len() == 3 && two.table.len() == 3).await;
    let runtime = tokio::runtime::Handle::current();
    std::thread::scope(|scope| {
        for (writer, table) in [&one.table, &one.table, &one.table, &two.table].into_iter().enumerate() {
            let runtime = &runtime;
            scope.spawn(move || {
                let _entered = runtime.enter();
                (0..500).for_each(|key| table.set(&key.to_string(), Some(vec![writer as u8])));
            });
        }
    });
    two.table.set("of 1", None);
    // 500 numbered rows, plus "of 2" and "both".
    until("the nodes agree", || one.table.len() == 502 && two.table.len() == 502 && one.rows() == two.rows()).await;
    assert_eq!(two.node.backend().keyed_table("local").len(), 1);
    assert!(one.save().await);
    assert_eq!(one.stored().await, two.stop().await);
    one.stop().await;
}

/// Node 1 deletes a row while node 2 is offline, and then restarts. When node 2 returns, it must delete its saved copy.
///
/// With `shares_late`, node 2 connects before it shares the table. The deletion then arrives before its cluster layer
/// knows the key, so the table isn't notified and must find the deletion when it is shared.
#[tokio::test(flavor = "multi_thread")]
async fn offline_node_does_not_resurrect_deleted_row() {
    async fn start(listeners: &Listeners, id: u64, disk: SimDisk) -> Process {
        let process = Process::on(disk).await;
        join(&process.node, listeners, id);
        process
    }
    for shares_late in [false, true] {
        let listeners = Listeners::default();
        let one = start(&listeners, 1, SimDisk::new()).await;
        let two = start(&listeners, 2, SimDisk::new()).await;
        one.share();
        two.share();
        one.set("deleted", "1");
        until("the row is at both nodes", || two.table.len() == 1).await;
        assert!(two.save().await);
        two.stop().await;
        one.table.set("deleted", None);
        one.set("later", "2");
        assert!(one.save().await);
        one.stop().await;
        let one = start(&listeners, 1, one.disk).await;
        one.share();
        let two = start(&listeners, 2, two.disk).await;
        if !shares_late {
            two.share();
        }
        whole(two.node.cluster().unwrap(), 2).await; // wait until both nodes are connected
        until("the new row arrives", || two.table.get("later", |_| Some(())).is_some()).await;
        if shares_late {
            two.share();
        }
        until("the deletion arrives", || two.table.len() == 1).await;
        assert!(two.save().await);
        assert_eq!(two.stored().await, rows(&[("later", "2")]));
        assert_eq!(one.stop().await, two.stop().await);
    }
}

/// A definition's saved row must not undo a change that the application makes before joining its cluster.
#[tokio::test(flavor = "multi_thread")]
async fn definition_changed_before_join_is_kept() {
    let listeners = Listeners::default();
    let definition = |deliveries_max| Definition { max_deliveries: deliveries_max, ..Definition::default() };
    let first = Process::on(SimDisk::new()).await;
    join(&first.node, &listeners, 1);
    first.node.create_queue("jobs", definition(3)).unwrap();
    first.stop().await;

    let second = Process::on(first.disk).await;
    second.node.queue("jobs").unwrap().redefine(definition(7)).unwrap();
    join(&second.node, &listeners, 1);
    assert_eq!(*second.node.queue("jobs").unwrap().definition(), definition(7));
    second.stop().await;
}

/// A queue's saved deletion must not remove a later queue with the same name.
#[tokio::test(flavor = "multi_thread")]
async fn queue_recreated_before_join_is_kept() {
    let listeners = Listeners::default();
    let definition = Definition { max_deliveries: 3, ..Definition::default() };
    let first = Process::on(SimDisk::new()).await;
    join(&first.node, &listeners, 1);
    first.node.create_queue("jobs", definition.clone()).unwrap();
    first.node.delete_queue("jobs").unwrap();
    first.stop().await;

    let second = Process::on(first.disk).await;
    second.node.create_queue("jobs", definition.clone()).unwrap();
    join(&second.node, &listeners, 1);
    assert_eq!(*second.node.find_queue("jobs").unwrap().definition(), definition);
    second.stop().await;
}
