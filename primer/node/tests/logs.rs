//! Logs on a simulated disk, with power loss at any write and disk failures.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{sync::Arc, time::Duration};

use crate::sim::{CrashSimulator, Error, Fault, SimDisk, What};
use primer::{
    Durability, Log, LogDefinition, Message, Node, Start, error::LeaseOver, frontend::storage::Disk, log::LogError,
};

async fn open(disk: &SimDisk, sync: Durability) -> (Node, Log) {
    let node = Node::builder().disk(Arc::new(disk.clone())).start().await.unwrap();
    let log =
        node.create_log("l", LogDefinition { max_bytes: 32 << 10, sync, ..LogDefinition::default() }).await.unwrap();
    (node, log)
}

fn message(number: u64) -> Message {
    Message::new(format!("{number:600}")).header("primer-producer", "p").header("primer-seq", &number.to_string())
}

/// Counts the records, checking that each one's payload is its offset.
async fn count(log: &Log) -> u64 {
    let mut reader = log.read(Start::Earliest).await.unwrap();
    let mut count = 0;
    while let Some(record) = reader.next().await.transpose().unwrap() {
        assert_eq!((record.offset, record.payload().trim_ascii()), (count, count.to_string().as_bytes()));
        count += 1;
    }
    count
}

#[tokio::test]
#[ignore = "slow"]
async fn acked_records_survive_power_loss_during_move_to_files() {
    let disk = SimDisk::new().record();
    let (node, log) = open(&disk, Durability::Batch).await;
    let mut acknowledged_at = Vec::new();
    for number in 0..60 {
        assert_eq!(log.append(message(number)).await, Ok(number));
        acknowledged_at.push(disk.log().len());
    }
    node.shutdown(Duration::ZERO).await;
    assert!(disk.list().unwrap().iter().any(|name| name.ends_with(".log")), "records must have moved to log files");
    let mut crashes = CrashSimulator::default();
    for (step, op) in disk.log().iter().enumerate() {
        crashes.pass(op);
        let (node, log) = open(&SimDisk::of(crashes.cut(crate::sim::seed(step as u64 % 7))), Durability::Batch).await;
        let acknowledged = acknowledged_at.partition_point(|at| *at <= step + 1) as u64;
        assert_eq!(log.append(message(acknowledged)).await, Ok(acknowledged), "step {step}");
        assert_eq!(count(&log).await, acknowledged + 1, "step {step}");
        node.shutdown(Duration::ZERO).await;
    }
}

#[tokio::test]
async fn disk_failure_rejects_appends_without_losing_records() {
    let disk = SimDisk::new();
    let (node, log) = open(&disk, Durability::Batch).await;
    for (round, what, error) in [(0, What::Write, Error::NoSpace), (1, What::Sync, Error::Eio)] {
        let next = round * 21 + 20;
        log.append_all(&(next - 20..next).map(message).collect::<Vec<_>>()).await;
        disk.set_fault(Some(Fault { what, after: 0, times: u64::MAX, error }));
        assert!(matches!(log.append(message(next)).await, Err(LogError::Refused(_))));
        assert_eq!(count(&log).await, next);
        disk.set_fault(None);
        let again = async {
            while log.append(message(next)).await != Ok(next) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), again).await.unwrap();
    }
    assert_eq!(count(&open(&SimDisk::of(disk.snapshot()), Durability::Batch).await.1).await, 42);
    node.shutdown(Duration::ZERO).await;
}

#[tokio::test]
async fn shutdown_flushes_lazy_appends_and_acks() {
    let disk = SimDisk::new();
    let (node, log) = open(&disk, Durability::Background).await;
    let mut consumer = log.group("g").consume(10).unwrap();
    for number in 0..3 {
        node.publish(message(number).topic("$log/l")).await.unwrap();
        consumer.next().await.unwrap().ack().unwrap();
    }
    log.append(message(3)).await.unwrap();
    node.shutdown(Duration::from_secs(10)).await;
    assert!(log.append("late").await.is_err());

    let (_node, log) = open(&disk, Durability::Background).await;
    assert_eq!((log.sync().await, log.group("g").consume(1).unwrap().next().await.unwrap().offset), (Ok(4), 3));
    log.trim(Start::Offset(2)).await.unwrap();
    let mut reader = log.follow(Start::Offset(0)).await.unwrap();
    assert_eq!(reader.next().await.unwrap().unwrap_err(), LogError::Skipped { wanted: 0, next: 2, missing: 2 });
    assert_eq!(reader.next().await.unwrap().unwrap().offset, 2);
}

#[tokio::test]
async fn log_consumer_bounds_batches_and_detects_group_removal() {
    let (node, log) = open(&SimDisk::new(), Durability::Batch).await;
    log.append_all(&[Message::new("1").key("k"), "2".into(), "3".into(), "4".into()]).await;
    let mut consumer = log.group("g").consume(10).unwrap();
    let first = consumer.next().await.unwrap();
    assert_eq!((first.text(), first.json::<u8>().unwrap(), first.key()), (Some("1"), 1, Some(&b"k"[..])));
    assert_eq!(consumer.next_batch(2).await.len(), 2);
    assert_eq!(consumer.try_next().unwrap().text(), Some("4"));
    assert_eq!(first.extend(Duration::from_secs(60)), Ok(()));

    log.group("g").remove().await.unwrap();
    let refused = async {
        while first.extend(Duration::from_secs(60)).is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), refused).await.unwrap();
    assert_eq!(first.ack(), Err(LeaseOver));
    node.shutdown(Duration::ZERO).await;
}
