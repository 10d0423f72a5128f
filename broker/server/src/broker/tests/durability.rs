//! Per-topic durability: a publish is acknowledged immediately, after a group commit, or after its own commit.

use primer::{StoreOptions, StoreSync, frontend::storage};
use primer_harness::ScratchDir;

use super::*;

/// A broker with a store in a temporary directory.
pub(super) struct DurableBroker {
    pub(super) broker: Broker,
    _directory: ScratchDir,
}

impl DurableBroker {
    pub(super) fn start(name: &str, gather: Duration, durability: &[(&str, StoreSync)]) -> Self {
        let directory = ScratchDir::new(name);
        let store = StoreOptions { budget_bytes: storage::BUDGET_BYTES_MIN, gather, ..StoreOptions::default() };
        let options = Options {
            listeners: Vec::new(),
            sys_interval: Duration::ZERO,
            data: Some(DataOptions { directory: directory.path().to_owned(), store }),
            durability: durability.iter().map(|(filter, sync)| ((*filter).to_owned(), *sync)).collect(),
            ..Options::default()
        };
        Self { broker: Broker::start(options, AnonymousAuthenticator, OpenAuthorizer).unwrap(), _directory: directory }
    }

    fn syncs(&self) -> u64 {
        self.broker.hub.plane.storage().unwrap().store().stats().syncs
    }
}

impl Drop for DurableBroker {
    fn drop(&mut self) {
        self.broker.hub.plane.storage().unwrap().store().close();
    }
}

/// Sends retained publishes at QoS 1 and a PINGREQ in one write.
async fn keep(client: &mut Client, topics: &[String]) {
    let mut bytes = Vec::new();
    for (id, topic) in (1..).zip(topics) {
        let publish = Packet::Publish(Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: true,
            topic,
            packet_id: PacketId::new(id),
            topic_alias: None,
            expiry: None,
            properties: Properties::EMPTY,
            forwards_unchanged: true,
            payload: b"x",
        });
        codec::encode(&publish, Version::V311, &mut bytes).unwrap();
    }
    codec::encode(&Packet::PingReq, Version::V311, &mut bytes).unwrap();
    client.stream.write_all(&bytes).await.unwrap();
}

/// The store's batching window is an hour, so only publishes that don't wait for it are acknowledged before the
/// PINGRESP.
#[tokio::test]
async fn background_sync_topic_is_acked_before_commit() {
    const HOUR: Duration = Duration::from_secs(3600);
    let rules = [("fast/slow", StoreSync::Batch), ("fast/#", StoreSync::Background)];
    let kept = DurableBroker::start("never", HOUR, &rules);
    let mut client = Client::connected(&kept.broker, "writer").await;
    keep(&mut client, &["fast/1".to_owned(), "fast/slow".to_owned()]).await;
    assert_eq!(client.read().await, "PubAck 1");
    assert_eq!(client.read().await, "PingResp");
    let mut other = Client::connected(&kept.broker, "other").await;
    keep(&mut other, &["slow/1".to_owned()]).await;
    assert_eq!(other.read().await, "PingResp");
    kept.broker.hub.plane.storage().unwrap().store().close(); // writes all pending data
    assert_eq!(client.read().await, "PubAck 2");
    assert_eq!(other.read().await, "PubAck 1");
}

#[tokio::test]
async fn sync_each_topic_commits_every_message() {
    let kept = DurableBroker::start("each", Duration::ZERO, &[("each/+", StoreSync::Each)]);
    let mut client = Client::connected(&kept.broker, "writer").await;
    for (prefix, at_least) in [("group", 1), ("each", 20)] {
        let before = kept.syncs();
        let topics: Vec<String> = (0..20).map(|number| format!("{prefix}/{number}")).collect();
        keep(&mut client, &topics).await;
        let mut answers = Vec::new();
        for _ in 0..=topics.len() {
            answers.push(client.read().await);
        }
        assert_eq!(answers.iter().filter(|answer| answer.starts_with("PubAck")).count(), 20);
        let syncs = kept.syncs() - before;
        assert!(syncs >= at_least && (prefix == "each" || syncs < 20), "{prefix}: {syncs} syncs");
    }
}

/// A queue's durability comes from its definition. Topic rules do not override it.
#[tokio::test]
async fn topic_rules_do_not_override_queue_durability() {
    let hour = Duration::from_secs(3600);
    let kept =
        DurableBroker::start("queue", hour, &[("#", StoreSync::Background), ("$queue/#", StoreSync::Background)]);
    let mut client = Client::connected(&kept.broker, "writer").await;
    keep(&mut client, &["$queue/jobs".to_owned()]).await;
    assert_eq!(client.read().await, "PingResp");
    kept.broker.hub.plane.storage().unwrap().store().close();
    assert_eq!(client.read().await, "PubAck 1");
}

/// A delayed publish uses the durability of the topic after the delay prefix.
#[tokio::test]
async fn delayed_publish_uses_target_topic_durability() {
    let kept = DurableBroker::start("delayed", Duration::from_secs(3600), &[("fast/#", StoreSync::Background)]);
    let mut client = Client::connected(&kept.broker, "writer").await;
    keep(&mut client, &["$delayed/60/fast/1".to_owned(), "$delayed/60/slow/1".to_owned()]).await;
    assert_eq!(client.read().await, "PubAck 1");
    assert_eq!(client.read().await, "PingResp");
    kept.broker.hub.plane.storage().unwrap().store().close();
    assert_eq!(client.read().await, "PubAck 2");
}

/// Regression: the transaction found nothing to clear, so its commit returned even though a power failure would have
/// brought the retained message back.
#[tokio::test]
async fn transaction_syncs_qos_0_message_it_depends_on() {
    let kept = DurableBroker::start("clear", Duration::ZERO, &[]);
    let node = &kept.broker.hub.plane.node;
    let retained = |payload: &str| primer::Message::new(payload).topic("state").retain(true);
    let commit = async |message| {
        let mut transaction = node.transaction();
        transaction.publish(message).unwrap();
        transaction.commit().await.unwrap();
    };
    commit(retained("on")).await;
    node.publish(retained("").qos(0)).await.unwrap();
    let store = node.backend().storage().unwrap().store();
    let first_clear = store.write(storage::Draft::default());
    commit(retained("")).await;
    assert!(store.is_synced(first_clear));
}
