//! Tests for multiple connections from one client: packets from the older connection are processed, and the newest
//! connection wins.

use primer_mqtt::codec::packet::{ReasonPacket, Will};

use super::{durability::DurableBroker, *};

const GOODBYE: Packet<'static> =
    Packet::Disconnect(ReasonPacket { reason: ReasonCode::SUCCESS, properties: Properties::EMPTY });

fn bytes_of(packets: &[Packet<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    packets.iter().for_each(|packet| codec::encode(packet, Version::V311, &mut bytes).unwrap());
    bytes
}

fn connect(client_id: &str, clean_start: bool) -> Packet<'_> {
    Packet::Connect(Box::new(Connect {
        version: Version::V311,
        is_bridge: false,
        clean_start,
        keep_alive: 0,
        client_id,
        will: None,
        username: None,
        password: None,
        properties: Properties::EMPTY,
    }))
}

fn connect_with_will(client_id: &str) -> Packet<'_> {
    let will =
        Will { topic: "a", payload: b"will", qos: QoS::AtMostOnce, retain: false, properties: Properties::EMPTY };
    let Packet::Connect(connect) = connect(client_id, true) else { unreachable!("a CONNECT") };
    Packet::Connect(Box::new(Connect { will: Some(will), ..*connect }))
}

const fn publish(qos: QoS, packet_id: u16, payload: &[u8]) -> Packet<'_> {
    Packet::Publish(Publish {
        dup: false,
        qos,
        retain: false,
        topic: "a",
        packet_id: PacketId::new(packet_id),
        topic_alias: None,
        expiry: None,
        properties: Properties::EMPTY,
        forwards_unchanged: true,
        payload,
    })
}

async fn reader(broker: &Broker) -> Client {
    let mut reader = Client::connected(broker, "reader").await;
    let mut filters = FiltersBuf::subscribe();
    filters.push("a", SubscribeOptions::from_qos(QoS::AtMostOnce));
    let packet_id = PacketId::new(1).unwrap();
    let filters = filters.as_filters();
    let properties = Properties::EMPTY;
    reader.send(&Packet::Subscribe(Subscribe { packet_id, subscription_id: None, properties, filters })).await;
    assert_eq!(reader.read().await, "SubAck 1 [0]");
    reader
}

/// Writes to each stream in turn from the worker thread, so the connections become readable together and in this order.
async fn at_once(writes: Vec<(Client, Vec<u8>)>) -> Vec<Client> {
    tokio::spawn(async move {
        for _ in 0..100 {
            tokio::task::yield_now().await; // until all connections wait for data
        }
        let mut clients = Vec::new();
        for (mut client, bytes) in writes {
            client.stream.write_all(&bytes).await.unwrap();
            clients.push(client);
        }
        clients
    })
    .await
    .unwrap()
}

/// Regression: a client published, disconnected and immediately reconnected. The broker closed the old connection
/// before reading from it, so it lost the message and published the will.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn packets_sent_before_reconnect_are_processed() {
    let broker = broker(|_| ());
    let mut reader = reader(&broker).await;
    for round in 0..20 {
        let mut earlier = Client::of(&broker);
        earlier.send(&connect_with_will("device")).await;
        assert_eq!(earlier.read().await, "ConnAck 0x00");
        let later = Client::of(&broker);
        let sent = bytes_of(&[publish(QoS::AtMostOnce, 0, b"last"), GOODBYE]);
        let clients = at_once(vec![(earlier, sent), (later, bytes_of(&[connect("device", true)]))]).await;
        let [mut earlier, mut later] = <[Client; 2]>::try_from(clients).ok().unwrap();
        assert_eq!(later.read().await, "ConnAck 0x00");
        assert_eq!(earlier.read().await, "closed");
        later.send(&publish(QoS::AtMostOnce, 0, b"next")).await;
        assert_eq!(reader.read().await, "Publish a 0 last", "round {round}");
        assert_eq!(reader.read().await, "Publish a 0 next", "round {round}: the will must be canceled");
    }
    broker.shutdown(Duration::ZERO).await;
}

/// The same scenario with more data than a connection reads in one turn, and at every QoS. The last publishes are also
/// acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn takeover_drains_and_acks_old_connection() {
    const MESSAGES: usize = 20_000;
    let broker = broker(|_| ());
    let (near, far) = duplex(8 * 1024 * 1024);
    broker.serve_stream(far, HERE);
    let mut earlier = Client { stream: near, unread: Vec::new() };
    earlier.connect("device").await;
    assert_eq!(earlier.read().await, "ConnAck 0x00");
    let mut sent = bytes_of(&[publish(QoS::AtMostOnce, 0, &[b'x'; 100])]).repeat(MESSAGES);
    sent.extend(bytes_of(&[publish(QoS::AtLeastOnce, 7, b"last"), publish(QoS::ExactlyOnce, 8, b"last")]));
    let later = Client::of(&broker);
    let clients = at_once(vec![(earlier, sent), (later, bytes_of(&[connect("device", true)]))]).await;
    let [mut earlier, mut later] = <[Client; 2]>::try_from(clients).ok().unwrap();
    assert_eq!(later.read().await, "ConnAck 0x00");
    assert_eq!(earlier.read().await, "PubAck 7");
    assert!(earlier.read().await.starts_with("PubRec("));
    assert_eq!(earlier.read().await, "closed");
    assert_eq!(broker.hub.stats.counters.publishes_received.get(), MESSAGES as u64 + 2);
    broker.shutdown(Duration::ZERO).await;
}

/// Publishes sent before shutdown began are delivered. Later ones are not.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn publishes_sent_before_shutdown_are_delivered() {
    let broker = broker(|_| ());
    let mut reader = reader(&broker).await;
    let mut writers = Vec::new();
    for number in 0..50 {
        writers.push(Client::connected(&broker, &format!("writer{number}")).await);
    }
    sleep(Duration::from_millis(2)).await;
    let sent = bytes_of(&[publish(QoS::AtMostOnce, 0, b"last"), GOODBYE]);
    let stopping = tokio::spawn(async move {
        for writer in &mut writers {
            writer.stream.write_all(&sent).await.unwrap();
        }
        broker.shutdown(TIMEOUT).await; // begins before any publish was read
        writers
    });
    for _ in 0..50 {
        assert_eq!(reader.read().await, "Publish a 0 last");
    }
    assert_eq!(reader.read().await, "closed");
    stopping.await.unwrap();
}

/// Regression: when several CONNECTs from one client arrived together, each took over the session from the others, and
/// whichever task ran last kept it.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn newest_concurrent_connection_wins() {
    let kept = DurableBroker::start("newest", Duration::ZERO, &[]);
    for (broker, clean_start) in [(&kept.broker, false), (&kept.broker, true), (&broker(|_| ()), false)] {
        for round in 0..20 {
            let device = format!("device{round}");
            let holder = Client::connected(broker, &device).await;
            let connect = bytes_of(&[connect(&device, clean_start)]);
            let wanting: Vec<_> = (0..5).map(|_| (Client::of(broker), connect.clone())).collect();
            let mut clients = at_once(wanting).await;
            let mut newest = clients.pop().unwrap();
            assert_eq!(newest.read().await, "ConnAck 0x00", "round {round}");
            for mut other in clients.into_iter().chain([holder]) {
                let mut last = other.read().await;
                if last.starts_with("ConnAck") {
                    last = other.read().await;
                }
                assert_eq!(last, "closed");
            }
            newest.send(&Packet::PingReq).await;
            assert_eq!(newest.read().await, "PingResp", "round {round}");
        }
    }
}

/// A sensor sends all its packets on each of several connections without waiting for CONNACK. A newer connection must
/// not discard an older one's publishes.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn publishes_pipelined_after_connect_survive_takeover() {
    let kept = DurableBroker::start("hasty", Duration::ZERO, &[]);
    let mut reader = reader(&kept.broker).await;
    for round in 0..20 {
        let device = format!("hasty{round}");
        let clients = (0..3_u8).map(|number| {
            let payload = [b'0' + number];
            let sent = [connect(&device, false), publish(QoS::AtMostOnce, 0, &payload), GOODBYE];
            (Client::of(&kept.broker), bytes_of(&sent))
        });
        let _open = at_once(clients.collect()).await;
        for number in 0..3 {
            assert_eq!(reader.read().await, format!("Publish a 0 {number}"), "round {round}");
        }
    }
}
