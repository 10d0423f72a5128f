//! Tests for the ingress hook, which inspects publishes before they are routed.

use primer::{
    Message, StoreOptions,
    frontend::{
        publish::{Ingress, IngressDecision, IngressMessage, IngressOutput, Undo},
        storage,
    },
};
use primer_core::commit::Refused;
use primer_harness::ScratchDir;

use super::*;

/// An ingress that handles publishes to `in/#` according to their payload.
#[derive(Debug)]
struct PayloadIngress;

impl Ingress for PayloadIngress {
    fn matches(&self, topic: &str) -> bool {
        topic.starts_with("in/")
    }

    fn admit(&self, arriving: &IngressMessage<'_>) -> IngressDecision {
        let text = String::from_utf8_lossy(arriving.payload).into_owned();
        let changed = |message, products| IngressDecision::Changed {
            message,
            products,
            draft: Default::default(),
            undo: Default::default(),
        };
        match &*text {
            "drop" => changed(None, Vec::new()),
            "refuse" => IngressDecision::Refused(Refused::ByRule(0x99)),
            "change" => changed(Some(Message::new("changed").topic("out/changed").qos(1)), Vec::new()),
            "split" => {
                let by = arriving.client.map_or("nobody", |client| client);
                let enqueued = IngressOutput { queue: Some("jobs".to_owned()), message: Message::new(by) };
                let published = IngressOutput { queue: None, message: Message::new("too").topic("out/too").qos(1) };
                changed(Some(Message::new(text).topic(arriving.topic).qos(arriving.qos)), vec![enqueued, published])
            }
            _ => IngressDecision::Pass,
        }
    }
}

fn broker_with_ingress() -> Broker {
    let options = Options { listeners: Vec::new(), sys_interval: Duration::ZERO, ..Options::default() };
    Broker::start_with(options, AnonymousAuthenticator, OpenAuthorizer, |node| {
        node.backend().set_ingress(Arc::new(PayloadIngress));
    })
    .unwrap()
}

async fn reader(broker: &Broker) -> Client {
    let mut reader = Client::connected(broker, "reader").await;
    let mut filters = FiltersBuf::subscribe();
    filters.push("#", SubscribeOptions::from_qos(QoS::AtMostOnce));
    let packet_id = PacketId::new(1).unwrap();
    let filters = filters.as_filters();
    let properties = Properties::EMPTY;
    reader.send(&Packet::Subscribe(Subscribe { packet_id, subscription_id: None, properties, filters })).await;
    assert_eq!(reader.read().await, "SubAck 1 [0]");
    reader
}

async fn publish(client: &mut Client, topic: &str, payloads: &[&str]) {
    let mut bytes = Vec::new();
    for (id, payload) in payloads.iter().enumerate() {
        let publish = Packet::Publish(Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic,
            packet_id: PacketId::new(id as u16 + 1),
            topic_alias: None,
            expiry: None,
            properties: Properties::EMPTY,
            forwards_unchanged: true,
            payload: payload.as_bytes(),
        });
        codec::encode(&publish, Version::V311, &mut bytes).unwrap();
    }
    client.stream.write_all(&bytes).await.unwrap();
}

/// Each publish in a burst is handled separately and in order, and its acknowledgement covers every message it
/// produces.
#[tokio::test]
async fn ingress_handles_each_publish_in_burst_separately() {
    let broker = broker_with_ingress();
    let mut reader = reader(&broker).await;
    let mut writer = Client::connected(&broker, "writer").await;
    publish(&mut writer, "in/1", &["a", "b", "drop", "change", "c", "split", "d"]).await;
    for id in 1..=7 {
        assert_eq!(writer.read().await, format!("PubAck {id}"));
    }
    for (topic, payload) in [
        ("in/1", "a"),
        ("in/1", "b"),
        ("out/changed", "changed"),
        ("in/1", "c"),
        ("in/1", "split"),
        ("out/too", "too"),
        ("in/1", "d"),
    ] {
        assert_eq!(reader.read().await, format!("Publish {topic} 0 {payload}"));
    }
    let job = broker.node().queue("jobs").unwrap().consume(1).unwrap().next().await.unwrap();
    assert_eq!(job.text(), Some("writer"));
    job.ack().unwrap();
    publish(&mut writer, "other", &["drop"]).await;
    assert_eq!(writer.read().await, "PubAck 1", "other topics must bypass ingress");
    assert_eq!(reader.read().await, "Publish other 0 drop");
    broker.shutdown(Duration::ZERO).await;
}

/// Before MQTT 5.0 there is no reason code for a rejected publish, so the connection is closed. Earlier publishes are
/// still accepted.
#[tokio::test]
async fn rejected_publish_closes_v3_connection() {
    let broker = broker_with_ingress();
    let mut reader = reader(&broker).await;
    let mut writer = Client::connected(&broker, "writer").await;
    publish(&mut writer, "in/1", &["a", "refuse"]).await;
    assert_eq!(writer.read().await, "PubAck 1");
    assert_eq!(writer.read().await, "closed");
    assert_eq!(reader.read().await, "Publish in/1 0 a");
    broker.shutdown(Duration::ZERO).await;
}

/// A delay does not bypass the ingress.
#[tokio::test]
async fn delayed_publish_passes_through_ingress() {
    let broker = broker_with_ingress();
    let mut reader = reader(&broker).await;
    let mut writer = Client::connected(&broker, "writer").await;
    publish(&mut writer, "$delayed/1/in/1", &["drop", "change", "a"]).await;
    for id in 1..=3 {
        assert_eq!(writer.read().await, format!("PubAck {id}"));
    }
    assert_eq!(reader.read().await, "Publish out/changed 0 changed");
    assert_eq!(reader.read().await, "Publish in/1 0 a");
    broker.shutdown(Duration::ZERO).await;
}

/// Wills and messages from the host application also pass through the ingress.
#[tokio::test]
async fn host_messages_and_wills_pass_through_ingress() {
    let broker = broker_with_ingress();
    let mut reader = reader(&broker).await;
    let node = broker.node();
    node.publish(Message::new("change").topic("in/1")).await.unwrap();
    assert_eq!(reader.read().await, "Publish out/changed 0 changed");
    let refused = node.publish(Message::new("refuse").topic("in/1")).await.unwrap_err();
    assert!(refused.to_string().contains("rejected by a rule"), "{refused}");
    let mut dying = Client::of(&broker);
    dying
        .send(&Packet::Connect(Box::new(Connect {
            version: Version::V311,
            is_bridge: false,
            clean_start: true,
            keep_alive: 0,
            client_id: "dying",
            will: Some(codec::packet::Will {
                topic: "in/will",
                payload: b"change",
                qos: QoS::AtLeastOnce,
                retain: false,
                properties: Properties::EMPTY,
            }),
            username: None,
            password: None,
            properties: Properties::EMPTY,
        })))
        .await;
    assert_eq!(dying.read().await, "ConnAck 0x00");
    drop(dying);
    assert_eq!(reader.read().await, "Publish out/changed 0 changed");
    broker.shutdown(Duration::ZERO).await;
}

/// An ingress that counts publishes and turns each into a message too large for a store segment.
#[derive(Debug, Default)]
struct CountingIngress(Arc<std::sync::atomic::AtomicUsize>);

impl Ingress for CountingIngress {
    fn matches(&self, topic: &str) -> bool {
        topic.starts_with("in/")
    }

    fn admit(&self, _: &IngressMessage<'_>) -> IngressDecision {
        use std::sync::atomic::Ordering::SeqCst;
        self.0.fetch_add(1, SeqCst);
        let remembered = Arc::clone(&self.0);
        let large = Message::new(vec![0; 4 << 20]);
        IngressDecision::Changed {
            message: None,
            products: vec![IngressOutput { queue: Some("jobs".to_owned()), message: large }],
            draft: Default::default(),
            undo: Undo::new(move || {
                remembered.fetch_sub(1, SeqCst);
            }),
        }
    }
}

/// When the store rejects an admitted publish, the ingress's state is rolled back before the publisher is notified,
/// rather than on the next housekeeper run.
#[tokio::test]
async fn ingress_rolls_back_before_publisher_sees_rejection() {
    let directory = ScratchDir::new("ingress");
    let store = StoreOptions { budget_bytes: storage::BUDGET_BYTES_MIN, ..StoreOptions::default() };
    let data = Some(DataOptions { directory: directory.path().to_owned(), store });
    let options = Options { listeners: Vec::new(), sys_interval: Duration::ZERO, data, ..Options::default() };
    let remembered = Arc::default();
    let ingress = Arc::new(CountingIngress(Arc::clone(&remembered)));
    let broker =
        Broker::start_with(options, AnonymousAuthenticator, OpenAuthorizer, |node| node.backend().set_ingress(ingress))
            .unwrap();
    broker.tasks.iter().for_each(JoinHandle::abort);
    let mut writer = Client::connected(&broker, "writer").await;
    publish(&mut writer, "in/1", &["x"]).await;
    // MQTT 3.1.1 can only signal a rejection by closing the connection.
    let mut rest = Vec::new();
    writer.stream.read_to_end(&mut rest).await.unwrap();
    assert_eq!((rest.len(), remembered.load(std::sync::atomic::Ordering::SeqCst)), (0, 0));
    broker.hub.plane.storage().unwrap().store().close();
}
