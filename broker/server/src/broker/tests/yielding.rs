//! Connections that become readable at the same time.

use super::*;

/// One client subscribes, then another client publishes, and both connections become readable at the same time. The
/// runtime first runs the task that was woken last. The message must still reach the subscriber.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn publish_does_not_overtake_earlier_subscribe() {
    let broker = broker(|_| ());
    for round in 0..20 {
        let reader = format!("reader{round}");
        let writer = format!("writer{round}");
        let mut reader = Client::connected(&broker, &reader).await;
        let mut writer = Client::connected(&broker, &writer).await;
        sleep(Duration::from_millis(2)).await; // until both connections wait for data
        let mut filters = FiltersBuf::subscribe();
        filters.push("a", SubscribeOptions::from_qos(QoS::AtMostOnce));
        let packet_id = PacketId::new(1).unwrap();
        let filters = filters.as_filters();
        let properties = Properties::EMPTY;
        let subscribe = Packet::Subscribe(Subscribe { packet_id, subscription_id: None, properties, filters });
        let mut first = Vec::new();
        let mut second = Vec::new();
        codec::encode(&subscribe, Version::V311, &mut first).unwrap();
        second.extend_from_slice(b"\x30\x04\0\x01ax");
        // Write from the worker thread so the connections are woken in this order.
        let (mut reader, _writer) = tokio::spawn(async move {
            reader.stream.write_all(&first).await.unwrap();
            writer.stream.write_all(&second).await.unwrap();
            (reader, writer)
        })
        .await
        .unwrap();
        assert_eq!(reader.read().await, "SubAck 1 [0]");
        assert_eq!(reader.read().await, "Publish a 0 x", "round {round}");
    }
    broker.shutdown(Duration::ZERO).await;
}

/// Regression: a connection flooding PINGREQs got dozens of turns before the runtime polled any other socket.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn flooding_connection_yields_to_other_sockets() {
    let broker = broker(|_| ());
    let flood = [&b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01f"[..], &b"\xc0\0".repeat(8 << 20)].concat();
    let hub = Arc::clone(&broker.hub);
    let measure = tokio::spawn(async move {
        broker.serve_stream(tokio::io::join(io::Cursor::new(flood), Vec::new()), ([127, 0, 0, 1], 1).into());
        let (mut near, mut far) = tokio::net::UnixStream::pair().unwrap();
        near.write_u8(7).await.unwrap();
        far.read_u8().await.unwrap();
        hub.stats.counters.totals.received_bytes.get()
    });
    let bytes = measure.await.unwrap();
    assert!(bytes < 1 << 20, "{bytes} bytes of the flood were handled first");
}
