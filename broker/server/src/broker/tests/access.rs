//! Tests how ACLs and ACL changes affect sessions.

use std::path::Path;

use primer::{StoreOptions, drops::Reason, frontend::storage};
use primer_harness::ScratchDir;
use primer_mqtt::{
    Version,
    auth::scram::Credentials,
    codec::{
        FiltersBuf,
        packet::{Ack, Connect, Packet, PacketId, Publish, QoS, Subscribe, SubscribeOptions, Unsubscribe, Will},
        properties::Properties,
    },
};

use super::{super::*, Client, HERE, TIMEOUT};
use crate::access::{AccessFiles, AccessGuard, AccessOptions, AuthRequest, Identity, Verification};

/// A broker with its own ACL file.
struct Fixture {
    broker: Broker,
    guard: AccessGuard,
    /// Contains the ACL file `acl`.
    folder: ScratchDir,
}

/// An authenticator that treats every username as verified and ignores passwords.
#[derive(Debug)]
struct TrustingAuthenticator;

impl Authenticator for TrustingAuthenticator {
    /// Allows every takeover. The tests check what the next client may read.
    fn may_take_over(&self, _: &Identity, _: &Identity) -> bool {
        true
    }

    fn authenticate(&self, _: &AuthRequest<'_>) -> Result<Verification, ReasonCode> {
        Ok(Verification::Proven)
    }

    fn is_slow(&self) -> bool {
        false
    }

    fn credentials(&self, _: &str) -> Option<Credentials> {
        None
    }

    fn offers_scram(&self) -> bool {
        false
    }
}

impl Fixture {
    fn start(acl: &str) -> Self {
        Self::start_with(acl, None)
    }

    /// Starts a broker, with a data directory if given.
    fn start_with(acl: &str, directory: Option<&Path>) -> Self {
        let folder = ScratchDir::new("acl");
        let acl_file = Some(folder.write("acl", acl));
        let access = AccessOptions {
            files: AccessFiles { acl_file, ..AccessFiles::default() },
            allow_anonymous: true,
            ..AccessOptions::default()
        };
        let guard = AccessGuard::load(access).unwrap();
        let data = directory.map(|directory| {
            let store = StoreOptions { budget_bytes: storage::BUDGET_BYTES_MIN, ..StoreOptions::default() };
            DataOptions { directory: directory.to_owned(), store }
        });
        let options = Options { listeners: Vec::new(), sys_interval: Duration::ZERO, data, ..Options::default() };
        let broker = Broker::start(options, TrustingAuthenticator, guard.clone()).unwrap();
        Self { broker, guard, folder }
    }

    fn change(&self, acl: &str) {
        self.folder.write("acl", acl);
        self.guard.reload().unwrap();
        self.broker.access_changed();
    }

    /// Connects a client with this username and a persistent session.
    async fn client(&self, name: &str) -> Client {
        self.client_as(name, name, None).await
    }

    async fn client_as(&self, client_id: &str, username: &str, will: Option<&str>) -> Client {
        let mut client = Client::from(&self.broker, HERE);
        let will = will.map(|topic| Will {
            topic,
            payload: b"gone",
            qos: QoS::AtMostOnce,
            retain: false,
            properties: Properties::EMPTY,
        });
        client
            .send(&Packet::Connect(Box::new(Connect {
                version: Version::V311,
                is_bridge: false,
                clean_start: false,
                keep_alive: 0,
                client_id,
                will,
                username: Some(username),
                password: None,
                properties: Properties::EMPTY,
            })))
            .await;
        assert_eq!(client.read().await, "ConnAck 0x00");
        client
    }

    /// Drops a connection without a DISCONNECT, and waits until the session has noticed.
    async fn lose(&self, client: Client, client_id: &str) {
        drop(client);
        let session = self.broker.hub.registry.get(client_id).unwrap();
        timeout(async {
            while session.lock().is_connected() {
                sleep(Duration::from_millis(1)).await;
            }
        })
        .await;
    }

    fn is_restricted(&self, client_id: &str) -> bool {
        self.broker.hub.registry.get(client_id).unwrap().lock().permissions.restricted_reader().is_some()
    }

    fn withheld(&self) -> u64 {
        self.broker.hub.plane.drops.get(Reason::NotReadable)
    }
}

async fn timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("timed out")
}

async fn subscribe(client: &mut Client, filter: &str) -> String {
    let mut filters = FiltersBuf::subscribe();
    filters.push(filter, SubscribeOptions::from_qos(QoS::AtLeastOnce));
    client
        .send(&Packet::Subscribe(Subscribe {
            packet_id: PacketId::new(7).unwrap(),
            properties: Properties::EMPTY,
            subscription_id: None,
            filters: filters.as_filters(),
        }))
        .await;
    client.read().await
}

async fn publish(client: &mut Client, topic: &str, retain: bool) {
    client
        .send(&Packet::Publish(Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain,
            topic,
            packet_id: PacketId::new(9),
            topic_alias: None,
            expiry: None,
            properties: Properties::EMPTY,
            forwards_unchanged: true,
            payload: b"x",
        }))
        .await;
    assert_eq!(client.read().await, "PubAck 9", "{topic}");
}

async fn acknowledge(client: &mut Client, packet_id: u16) {
    let packet_id = PacketId::new(packet_id).unwrap();
    let ack = Ack { packet_id, reason: ReasonCode::SUCCESS, properties: Properties::EMPTY };
    client.send(&Packet::PubAck(ack)).await;
}

const RULES: &str = "user writer\ntopic write #\ntopic write $queue/#\nuser reader\ntopic read open/#\n\
                     topic deny open/secret\ntopic read $queue/jobs\n";

#[tokio::test]
async fn acl_rejects_subscription_or_filters_per_message() {
    let fixture = Fixture::start(RULES);
    let mut writer = fixture.client("writer").await;
    let mut reader = fixture.client("reader").await;
    assert_eq!(subscribe(&mut reader, "open/a").await, "SubAck 7 [1]");
    assert!(!fixture.is_restricted("reader"), "a fully readable filter must not need per-message checks");
    for filter in ["closed/#", "open/secret", "$SYS/#", "$queue/other", "$share/g/closed/#", "$browse/jobs"] {
        assert_eq!(subscribe(&mut reader, filter).await, "SubAck 7 [128]", "{filter}");
    }
    assert!(!fixture.is_restricted("reader"));
    assert_eq!(subscribe(&mut reader, "#").await, "SubAck 7 [1]");
    assert!(fixture.is_restricted("reader"));
    for topic in ["closed/a", "open/secret", "open/b"] {
        publish(&mut writer, topic, false).await;
    }
    assert_eq!(reader.read().await, "Publish open/b 1 x");
    assert_eq!(fixture.withheld(), 0, "a message that was never queued must not count as dropped");
}

#[tokio::test]
async fn unreadable_retained_messages_are_skipped() {
    let fixture = Fixture::start(RULES);
    let mut writer = fixture.client("writer").await;
    let mut reader = fixture.client("reader").await;
    for topic in ["closed/a", "open/secret", "open/z"] {
        publish(&mut writer, topic, true).await;
    }
    assert_eq!(subscribe(&mut reader, "#").await, "SubAck 7 [1]");
    assert_eq!(reader.read().await, "Publish open/z 1 x");
}

#[tokio::test]
async fn acl_change_applies_to_existing_subscriptions() {
    let fixture = Fixture::start(RULES);
    let mut writer = fixture.client("writer").await;
    let mut reader = fixture.client("reader").await;
    assert_eq!(subscribe(&mut reader, "open/+").await, "SubAck 7 [1]");
    fixture.change("user writer\ntopic write #\nuser reader\ntopic read open/a\n");
    publish(&mut writer, "open/b", false).await;
    publish(&mut writer, "open/a", false).await;
    assert_eq!(reader.read().await, "Publish open/a 1 x");
    fixture.change("user writer\ntopic write #\n");
    publish(&mut writer, "open/a", false).await;
    fixture.change("user writer\ntopic write #\nuser reader\ntopic read open/#\n");
    publish(&mut writer, "open/c", false).await;
    assert_eq!(reader.read().await, "Publish open/c 1 x");
}

#[tokio::test]
async fn queued_messages_are_dropped_when_access_is_revoked() {
    let fixture = Fixture::start(RULES);
    let mut writer = fixture.client("writer").await;
    let mut reader = fixture.client("reader").await;
    assert_eq!(subscribe(&mut reader, "open/#").await, "SubAck 7 [1]");
    publish(&mut writer, "open/sent", false).await;
    assert_eq!(reader.read().await, "Publish open/sent 1 x");
    fixture.lose(reader, "reader").await; // without an acknowledgement
    for topic in ["open/secret", "open/a", "open/b"] {
        publish(&mut writer, topic, false).await;
    }
    fixture.change("user writer\ntopic write #\nuser reader\ntopic read open/b\n");
    publish(&mut writer, "open/c", false).await; // checked with the permissions of the absent reader
    let mut reader = fixture.client("reader").await;
    assert_eq!(reader.read().await, "Publish open/b 1 x");
    assert_eq!(fixture.withheld(), 2, "only open/sent and open/a count; open/secret and open/c were never queued");
}

/// Queued messages may come from a subscription that no longer exists.
#[tokio::test]
async fn queued_messages_are_rechecked_after_unsubscribe() {
    let fixture = Fixture::start(RULES);
    let mut writer = fixture.client("writer").await;
    let mut reader = fixture.client("reader").await;
    assert_eq!(subscribe(&mut reader, "open/#").await, "SubAck 7 [1]");
    publish(&mut writer, "open/a", false).await;
    assert_eq!(reader.read().await, "Publish open/a 1 x");
    let mut filters = FiltersBuf::unsubscribe();
    filters.push("open/#", SubscribeOptions::from_qos(QoS::AtMostOnce));
    let packet_id = PacketId::new(8).unwrap();
    let packet = Unsubscribe { packet_id, properties: Properties::EMPTY, filters: filters.as_filters() };
    reader.send(&Packet::Unsubscribe(packet)).await;
    assert!(reader.read().await.starts_with("UnsubAck"));
    fixture.lose(reader, "reader").await;
    fixture.change("user writer\ntopic write #\n");
    for _ in 0..2 {
        let mut reader = fixture.client("reader").await;
        reader.send(&Packet::PingReq).await;
        assert_eq!(reader.read().await, "PingResp", "the unacknowledged message must not be redelivered");
        fixture.lose(reader, "reader").await;
    }
    assert_eq!(fixture.withheld(), 1);
    assert!(!fixture.is_restricted("reader"), "no messages should be left to recheck");
}

/// Regression: a client that used another user's client ID got that session, including all messages from its
/// subscriptions.
#[tokio::test]
async fn session_takeover_applies_new_users_permissions() {
    let fixture =
        Fixture::start("user writer\ntopic write #\nuser boss\ntopic read #\nuser guest\ntopic read open/#\n");
    let mut writer = fixture.client("writer").await;
    let mut boss = fixture.client_as("desk", "boss", None).await;
    assert_eq!(subscribe(&mut boss, "#").await, "SubAck 7 [1]");
    fixture.lose(boss, "desk").await;
    publish(&mut writer, "closed/a", false).await;
    publish(&mut writer, "open/a", false).await;
    let mut guest = fixture.client_as("desk", "guest", None).await;
    assert_eq!(guest.read().await, "Publish open/a 1 x");
    acknowledge(&mut guest, 1).await;
    publish(&mut writer, "closed/b", false).await;
    publish(&mut writer, "open/b", false).await;
    assert_eq!(guest.read().await, "Publish open/b 1 x");
    assert_eq!(fixture.withheld(), 1);
    fixture.lose(guest, "desk").await;
    let mut boss = fixture.client_as("desk", "boss", None).await;
    assert_eq!(boss.read().await, "Publish open/b 1 x", "the unacknowledged message must be redelivered");
    publish(&mut writer, "closed/c", false).await;
    assert_eq!(boss.read().await, "Publish closed/c 1 x");
}

/// After a restart, the clients' stored identities apply: new messages are checked immediately, and stored messages
/// when the client connects.
#[tokio::test]
async fn restored_messages_are_rechecked_on_reconnect() {
    let directory = ScratchDir::new("access-disk");
    let all = "user writer\ntopic write #\nuser reader\ntopic read open/#\n";
    let fixture = Fixture::start_with(all, Some(&directory));
    let mut writer = fixture.client("writer").await;
    let mut reader = fixture.client("reader").await;
    assert_eq!(subscribe(&mut reader, "open/#").await, "SubAck 7 [1]");
    fixture.lose(reader, "reader").await;
    for topic in ["open/a", "open/b"] {
        publish(&mut writer, topic, false).await;
    }
    assert!(!fixture.is_restricted("reader"));
    fixture.broker.shutdown(Duration::ZERO).await;
    let some = "user writer\ntopic write #\nuser reader\ntopic read open/b\ntopic read open/d\n";
    let fixture = Fixture::start_with(some, Some(&directory));
    let mut writer = fixture.client("writer").await;
    for topic in ["open/c", "open/d"] {
        publish(&mut writer, topic, false).await;
    }
    let mut reader = fixture.client("reader").await;
    assert_eq!(reader.read().await, "Publish open/b 1 x");
    assert_eq!(reader.read().await, "Publish open/d 1 x");
    assert_eq!(fixture.withheld(), 1, "only open/a counts; open/c was never queued");
    fixture.broker.shutdown(Duration::ZERO).await;
}

#[tokio::test]
async fn shared_subscription_respects_member_permissions() {
    let fixture = Fixture::start("user writer\ntopic write #\nuser one\ntopic read a/1\nuser two\ntopic read a/2\n");
    let mut writer = fixture.client("writer").await;
    let mut one = fixture.client("one").await;
    let mut two = fixture.client("two").await;
    for member in [&mut one, &mut two] {
        assert_eq!(subscribe(member, "$share/g/a/+").await, "SubAck 7 [1]");
    }
    for topic in ["a/1", "a/1", "a/3", "a/2", "a/2"] {
        publish(&mut writer, topic, false).await;
    }
    for _ in 0..2 {
        assert_eq!(one.read().await, "Publish a/1 1 x");
        assert_eq!(two.read().await, "Publish a/2 1 x");
    }
    assert_eq!(fixture.broker.hub.plane.drops.get(Reason::NoConsumer), 1, "no member may read a/3");
}

#[tokio::test]
async fn queue_access_is_checked_by_queue_name() {
    let fixture = Fixture::start(RULES);
    let mut writer = fixture.client("writer").await;
    let mut reader = fixture.client("reader").await;
    fixture.broker.hub.plane.node.queue("jobs").unwrap();
    assert_eq!(subscribe(&mut reader, "open/+").await, "SubAck 7 [1]");
    assert_eq!(
        subscribe(&mut reader, "+/+").await,
        "SubAck 7 [1]",
        "this filter must be accepted with per-message checks"
    );
    assert_eq!(subscribe(&mut reader, "$queue/jobs").await, "SubAck 7 [1]");
    publish(&mut writer, "$queue/jobs", false).await;
    assert_eq!(reader.read().await, "Publish $queue/jobs 1 x");
    fixture.change("user writer\ntopic write #\ntopic write $queue/#\n");
    publish(&mut writer, "$queue/jobs", false).await;
    fixture.change(RULES);
    // The first message was unacknowledged, so it returned to the queue when the client lost its permission.
    assert_eq!(reader.read().await, "Publish $queue/jobs 1 x");
    acknowledge(&mut reader, 2).await;
    assert_eq!(reader.read().await, "Publish $queue/jobs 1 x");
}

#[tokio::test]
async fn will_is_discarded_when_access_is_revoked() {
    let fixture = Fixture::start("topic read wills/#\nuser a\ntopic write wills/a\nuser b\ntopic write wills/b\n");
    let mut watcher = Client::from(&fixture.broker, HERE);
    watcher.connect("watcher").await;
    assert_eq!(watcher.read().await, "ConnAck 0x00");
    assert_eq!(subscribe(&mut watcher, "wills/#").await, "SubAck 7 [1]");
    let a = fixture.client_as("a", "a", Some("wills/a")).await;
    let b = fixture.client_as("b", "b", Some("wills/b")).await;
    fixture.change("topic read wills/#\nuser b\ntopic write wills/b\n");
    fixture.lose(a, "a").await;
    fixture.lose(b, "b").await;
    assert_eq!(watcher.read().await, "Publish wills/b 0 gone");
}

/// A command response reaches the client even if it may not read the response topic.
#[tokio::test]
async fn command_responses_bypass_read_acl() {
    let fixture = Fixture::start("user admin\ntopic write $CONTROL/#\ntopic read x\ntopic read y/#\ntopic deny y/z\n");
    let mut admin = fixture.client("admin").await;
    assert_eq!(subscribe(&mut admin, "#").await, "SubAck 7 [1]");
    assert!(fixture.is_restricted("admin"));
    admin.send(&super::command(QoS::AtMostOnce)).await;
    let answer = admin.read().await;
    assert!(answer.starts_with("Publish $CONTROL/queue/v1/response 0 {"), "{answer}");
}
