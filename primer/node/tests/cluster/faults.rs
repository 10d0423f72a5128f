//! Runs complete nodes with real stores on simulated disks, while disks fail and processes die. Workers on every node
//! move messages from one queue to another, or reject them. Set `PRIMER_SEED=N` to choose different faults. Thread
//! scheduling is not reproducible.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use primer::{Consumer, Definition, Message, Node};
use tokio::{task::JoinSet, time::sleep};

use super::{Listeners, join, until};
use crate::sim::{Error, Fault, Random, SimDisk, What, seed};

const QUEUES: [&str; 3] = ["in", "out", "$dead/in"];

type Payloads = Arc<Mutex<BTreeSet<String>>>;

struct Process {
    node: Node,
    disk: SimDisk,
    _workers: JoinSet<()>,
}

async fn work(node: Node, mut worker: Consumer, mut random: Random) {
    while let Some(job) = worker.next().await {
        let mut step = node.transaction();
        match random.below(8) {
            0 => drop(job.reject("at random")),
            1 => {
                let _never_committed = step.push("out", "ghost");
                sleep(Duration::from_millis(5)).await;
            }
            _ if step.push("out", job.text().unwrap()).is_ok() => {
                step.ack(job);
                // On failure, the job is redelivered.
                let _ = step.commit().await;
            }
            _ => sleep(Duration::from_millis(20)).await,
        }
    }
}

async fn boot(listeners: &Listeners, id: u64, disk: SimDisk, got: &Payloads, random: &mut Random) -> Process {
    let definition = Definition { dedupe_window: Duration::from_secs(600), ..Definition::default() };
    let node = Node::builder().disk(Arc::new(disk.clone())).queue("in", definition).start().await.unwrap();
    join(&node, listeners, id);
    let [first, rest @ ..] = QUEUES.map(|name| node.queue(name).unwrap().consume(4).unwrap());
    let mut workers = JoinSet::new();
    workers.spawn(work(node.clone(), first, Random::new(random.next_u64())));
    for mut reader in rest {
        let got = Arc::clone(got);
        workers.spawn(async move {
            while let Some(result) = reader.next().await {
                got.lock().insert(result.text().unwrap().to_owned());
                // If the acknowledgement fails, the result is redelivered.
                let _ = result.ack();
            }
        });
    }
    Process { node, disk, _workers: workers }
}

async fn run(seed: u64) -> usize {
    let listeners = Listeners::default();
    let got = Payloads::default();
    let mut random = Random::new(seed);
    let mut all = Vec::new();
    let mut acknowledged = BTreeSet::new();
    for id in 1..=2 + seed % 2 {
        all.push(boot(&listeners, id, SimDisk::new(), &got, &mut random).await);
    }
    for step in 0..40 {
        let at = random.below(all.len() as u64) as usize;
        match random.below(10) {
            0 => {
                all[at].node.backend().begin_stop();
                let disk = SimDisk::of(all[at].disk.snapshot());
                all[at].node.shutdown(Duration::ZERO).await;
                sleep(Duration::from_millis([0, 1_000, 3_500][random.below(3) as usize])).await;
                all[at] = boot(&listeners, at as u64 + 1, disk, &got, &mut random).await;
            }
            kind @ (1 | 2) => all[at].disk.set_fault(Some(Fault {
                what: if kind == 1 { What::Write } else { What::Sync },
                after: random.below(4),
                times: 1,
                error: Error::Eio,
            })),
            _ => {
                // Each message is pushed in two consecutive steps, like a publisher retrying on another node.
                let payloads: Vec<String> = (step * 10..step * 10 + 20).map(|number| number.to_string()).collect();
                let messages: Vec<Message> = payloads.iter().map(|text| Message::new(&**text).id(&**text)).collect();
                let receipts = all[at].node.queue("in").unwrap().push_all(&messages).await;
                acknowledged.extend(
                    payloads.into_iter().zip(receipts).filter_map(|(text, receipt)| receipt.ok().map(|_| text)),
                );
                sleep(Duration::from_millis(random.below(100))).await;
            }
        }
    }
    let left = || all.iter().flat_map(|process| process.node.infos()).map(|info| info.messages).sum::<usize>();
    while let before @ 1.. = left() {
        until(&format!("seed {seed}: {before} messages are stuck"), || left() != before).await;
    }
    until(&format!("seed {seed}: a message is lost"), || acknowledged.is_subset(&got.lock())).await;
    assert!(!got.lock().contains("ghost"), "seed {seed}");
    for process in all {
        process.node.shutdown(Duration::ZERO).await;
    }
    acknowledged.len()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn acked_messages_survive_disk_faults_and_crashes() {
    let runs: JoinSet<usize> = (seed(0)..seed(0) + 12).map(run).collect();
    let acknowledged: usize = runs.join_all().await.into_iter().sum();
    println!("{acknowledged} messages acknowledged");
    assert!(acknowledged > 500);
}

/// Regression: on all nodes, the rejected message was marked done in the new queue, and the moved message in the old
/// one.
#[tokio::test]
async fn move_failing_on_disk_keeps_message_on_other_node() {
    let listeners = Listeners::default();
    let disk = SimDisk::new();
    let node = Node::builder().disk(Arc::new(disk.clone())).start().await.unwrap();
    let (other, _) = super::start(&listeners, 2..=2).await.remove(0);
    let cluster = join(&node, &listeners, 1);
    super::whole(&cluster, 2).await;
    // Moves run on the leader, so the queue must be led by the node with the disk.
    let sources: Vec<_> = (0..16).map(|number| node.queue(&format!("from{number}")).unwrap()).collect();
    for source in &sources {
        source.push("a").await.unwrap();
    }
    let is_in_sync = |source: &primer::Queue| source.info().leader.is_some() && source.info().followers.len() == 1;
    until("all queues are at both nodes", || sources.iter().all(is_in_sync)).await;
    let from = sources.iter().find(|source| source.info().leader == Some(cluster.node())).unwrap();
    let to = node.queue("to").unwrap();
    disk.set_fault(Some(Fault { what: What::Write, after: 0, times: u64::MAX, error: Error::Eio }));
    from.move_to(Some(&to), 1).await.unwrap();
    until("the refused message is gone", || to.info().messages == 0).await;
    from.backend().known_everywhere().unwrap().wait().await.unwrap();
    assert_eq!(other.queue(from.name()).unwrap().info().messages, 1);
}
