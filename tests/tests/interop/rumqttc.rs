//! rumqttc's MQTT 3.1.1 and 5.0 clients: sequences of thousands of messages, and dropped connections.
//!
//! Connections are dropped only at QoS 1. rumqttc 0.25 forgets received QoS 2 messages when a connection closes, and
//! treats the following PUBREL as an error. The paho and MQTT.js tests cover dropped connections at QoS 2.

use std::collections::BTreeSet;
use std::time::Duration;

use primer_harness::Broker;
use tokio::time::timeout;

/// Number of messages in a sequence.
const COUNT: u32 = 5_000;

/// Timeout for one test, which takes a second or two on an idle machine.
const LIMIT: Duration = Duration::from_secs(40);

/// The client events that the tests care about.
#[derive(Debug, PartialEq, Eq)]
enum RumqttcEvent {
    Connected {
        session_present: bool,
    },
    Subscribed,
    Message {
        number: u32,
        qos: u8,
    },
    /// The broker has fully acknowledged one of the client's publishes.
    Acknowledged,
    Other,
}

/// A rumqttc client for either protocol version.
trait RumqttcClient: Sized {
    /// Creates a client with a persistent session. It connects on the first call to `next`.
    fn open(broker: &Broker, id: &str) -> Self;
    /// Returns the next event. Reconnects after `cut`.
    async fn next(&mut self) -> RumqttcEvent;
    /// Drops the connection without a DISCONNECT.
    fn cut(&mut self);
    /// Requests a subscription.
    fn subscribe(&self, filter: &str, qos: u8);
    /// Publishes a sequence of numbers from a separate task.
    fn publish_sequence(&self, topic: &'static str, qos: u8);
}

/// Defines the client for one protocol version.
macro_rules! peer {
    ($name:ident, $root:ident :: { $($path:ident),* }, $packets:path, |$options:ident| $session:expr) => {
        struct $name {
            client: $root::$($path::)*AsyncClient,
            events: $root::$($path::)*EventLoop,
        }

        impl RumqttcClient for $name {
            fn open(broker: &Broker, id: &str) -> Self {
                let mut $options = $root::$($path::)*MqttOptions::new(id, "127.0.0.1", broker.port());
                $options.set_keep_alive(Duration::from_secs(30));
                $session;
                // According to rumqttc, a zero-capacity request channel loses no requests when a connection closes.
                let (client, events) = $root::$($path::)*AsyncClient::new($options, 0);
                Self { client, events }
            }

            async fn next(&mut self) -> RumqttcEvent {
                use $packets as Packet;
                use $root::$($path::)*Event;
                match self.events.poll().await.expect("the connection must stay open") {
                    Event::Incoming(Packet::ConnAck(connack)) => {
                        RumqttcEvent::Connected { session_present: connack.session_present }
                    }
                    Event::Incoming(Packet::SubAck(_)) => RumqttcEvent::Subscribed,
                    Event::Incoming(Packet::PubAck(_) | Packet::PubComp(_)) => RumqttcEvent::Acknowledged,
                    Event::Incoming(Packet::Publish(publish)) => {
                        let text = std::str::from_utf8(&publish.payload).expect("text");
                        assert!(publish.topic == "sequence" || publish.topic == "$queue/jobs", "{:?}", publish.topic);
                        RumqttcEvent::Message { number: text.parse().expect("a number"), qos: publish.qos as u8 }
                    }
                    Event::Incoming(_) | Event::Outgoing(_) => RumqttcEvent::Other,
                }
            }

            fn cut(&mut self) {
                self.events.clean();
            }

            fn subscribe(&self, filter: &str, qos: u8) {
                let client = self.client.clone();
                let filter = filter.to_owned();
                let qos = $root::$($path::)*mqttbytes::qos(qos).expect("a QoS");
                tokio::spawn(async move { client.subscribe(filter, qos).await });
            }

            fn publish_sequence(&self, topic: &'static str, qos: u8) {
                let client = self.client.clone();
                let qos = $root::$($path::)*mqttbytes::qos(qos).expect("a QoS");
                tokio::spawn(async move {
                    for number in 0..COUNT {
                        client.publish(topic, qos, false, number.to_string()).await.expect("the client must accept the publish");
                    }
                });
            }
        }
    };
}

peer!(V4, rumqttc::{}, rumqttc::Packet, |options| options.set_clean_session(false));
peer!(V5, rumqttc::{v5}, rumqttc::v5::mqttbytes::v5::Packet, |options| {
    options.set_clean_start(false);
    // A Receive Maximum makes the broker wait for acknowledgments periodically.
    options.set_session_expiry_interval(Some(3600)).set_receive_maximum(Some(100))
});

/// Returns a client that has subscribed.
async fn subscribed<P: RumqttcClient>(broker: &Broker, id: &str, qos: u8) -> P {
    let mut peer = P::open(broker, id);
    assert_eq!(peer.next().await, RumqttcEvent::Connected { session_present: false });
    peer.subscribe("sequence", qos);
    while peer.next().await != RumqttcEvent::Subscribed {}
    peer
}

/// Publishes the sequence and waits for `COUNT` acknowledgments. Drops the connection at each count in `cuts`.
async fn publish_all<P: RumqttcClient>(mut peer: P, qos: u8, cuts: &[u32]) {
    assert!(matches!(peer.next().await, RumqttcEvent::Connected { .. }));
    peer.publish_sequence("sequence", qos);
    let mut acknowledged = 0;
    while acknowledged < COUNT {
        if peer.next().await == RumqttcEvent::Acknowledged {
            acknowledged += 1;
            if cuts.contains(&acknowledged) {
                peer.cut();
            }
        }
    }
}

async fn check_sequence_order<P: RumqttcClient + Send + 'static>(qos: u8) {
    let broker = Broker::start();
    let mut subscriber: P = subscribed(&broker, "taker", qos).await;
    let sender = P::open(&broker, "sender");
    let sending = publish_all(sender, qos, &[]);
    let taking = async {
        let mut wanted = 0;
        while wanted < COUNT {
            if let RumqttcEvent::Message { number, qos: got } = subscriber.next().await {
                assert_eq!((number, got), (wanted, qos));
                wanted += 1;
            }
        }
    };
    timeout(LIMIT, async { tokio::join!(sending, taking) }).await.expect("sender and receiver must finish in time");
}

/// The subscriber drops its connection and reconnects. Unacknowledged messages are redelivered, none is lost, and first
/// deliveries stay in order.
async fn check_subscriber_reconnect<P: RumqttcClient>() {
    let broker = Broker::start();
    let mut subscriber: P = subscribed(&broker, "taker", 1).await;
    let sending = publish_all(P::open(&broker, "sender"), 1, &[]);
    let taking = async {
        let mut wanted = 0;
        let mut received = 0;
        while wanted < COUNT {
            match subscriber.next().await {
                RumqttcEvent::Message { number, .. } => {
                    assert!(number <= wanted, "received {number} before {wanted}");
                    wanted += u32::from(number == wanted);
                    received += 1;
                    if received % 1_000 == 500 {
                        subscriber.cut();
                    }
                }
                RumqttcEvent::Connected { session_present } => assert!(session_present),
                _ => {}
            }
        }
    };
    timeout(LIMIT, async { tokio::join!(sending, taking) }).await.expect("sender and receiver must finish in time");
}

/// The publisher drops its connection and reconnects. It resends unacknowledged messages, and none is lost.
async fn check_publisher_reconnect<P: RumqttcClient>() {
    let broker = Broker::start();
    let mut subscriber: P = subscribed(&broker, "taker", 1).await;
    let sender = P::open(&broker, "sender");
    let sending = publish_all(sender, 1, &[500, 1_500, 2_500, 4_000]);
    let taking = async {
        let mut missing: BTreeSet<u32> = (0..COUNT).collect();
        while !missing.is_empty() {
            if let RumqttcEvent::Message { number, .. } = subscriber.next().await {
                missing.remove(&number);
            }
        }
    };
    timeout(LIMIT, async { tokio::join!(sending, taking) }).await.expect("sender and receiver must finish in time");
}

/// Both groups of a queue receive the whole sequence, even though a worker in each group repeatedly drops its
/// connection with messages in flight and resumes after reconnecting.
async fn check_queue_groups<P: RumqttcClient + Send + 'static>() {
    let broker = Broker::start();
    let mut operator = primer_harness::Client::v5(broker.addr(), "operator");
    let create = r#"{"commands":[{"command":"createQueue","name":"jobs","definition":{"bind":["sequence"]}}]}"#;
    operator.publish("$CONTROL/queue/v1", create, 1);
    operator.recv();
    let mut workers = Vec::new();
    for (group, id) in [("a", "a1"), ("a", "a2"), ("b", "b1"), ("b", "b2")] {
        let mut peer = P::open(&broker, id);
        assert_eq!(peer.next().await, RumqttcEvent::Connected { session_present: false });
        peer.subscribe(&format!("$share/{group}/$queue/jobs"), 1);
        while peer.next().await != RumqttcEvent::Subscribed {}
        workers.push((group, id, peer));
    }
    let sending = publish_all(P::open(&broker, "sender"), 1, &[]);
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let mut tasks = Vec::new();
    for (group, id, mut peer) in workers {
        let sender = sender.clone();
        tasks.push(async move {
            let mut received = 0;
            loop {
                match peer.next().await {
                    RumqttcEvent::Message { number, .. } => {
                        if sender.send((group, number)).is_err() {
                            return;
                        }
                        received += 1;
                        if id.ends_with('1') && received % 300 == 150 {
                            peer.cut();
                        }
                    }
                    RumqttcEvent::Connected { session_present } => assert!(session_present),
                    _ => {}
                }
            }
        });
    }
    drop(sender);
    let [a1, a2, b1, b2] = tasks.try_into().unwrap_or_else(|_| panic!("four workers"));
    let counting = async {
        let mut missing = [("a", (0..COUNT).collect::<BTreeSet<u32>>()), ("b", (0..COUNT).collect())];
        while missing.iter().any(|(_, numbers)| !numbers.is_empty()) {
            let (group, number) = receiver.recv().await.expect("the workers must keep running");
            for (of, numbers) in &mut missing {
                if *of == group {
                    numbers.remove(&number);
                }
            }
        }
    };
    let consuming = async {
        tokio::select! {
            () = counting => {}
            _ = async { tokio::join!(a1, a2, b1, b2) } => {}
        }
    };
    timeout(LIMIT, async { tokio::join!(sending, consuming) }).await.expect("sender and workers must finish in time");
}

/// Generates a test for each function and version.
macro_rules! tests {
    ($($name:ident: $body:expr;)+) => {
        $(
            #[tokio::test]
            async fn $name() {
                $body.await;
            }
        )+
    };
}

tests! {
    qos_1_sequence_arrives_in_order_v4: check_sequence_order::<V4>(1);
    qos_2_sequence_arrives_in_order_v4: check_sequence_order::<V4>(2);
    qos_1_sequence_arrives_in_order_v5: check_sequence_order::<V5>(1);
    qos_2_sequence_arrives_in_order_v5: check_sequence_order::<V5>(2);
    subscriber_reconnect_loses_nothing_v4: check_subscriber_reconnect::<V4>();
    subscriber_reconnect_loses_nothing_v5: check_subscriber_reconnect::<V5>();
    queue_groups_lose_nothing_v4: check_queue_groups::<V4>();
    queue_groups_lose_nothing_v5: check_queue_groups::<V5>();
    publisher_reconnect_loses_nothing_v4: check_publisher_reconnect::<V4>();
    publisher_reconnect_loses_nothing_v5: check_publisher_reconnect::<V5>();
}
