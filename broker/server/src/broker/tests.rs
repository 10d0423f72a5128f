//! Tests for host-provided streams, which are served like sockets.

mod access;
mod admission;
mod durability;
mod ingress;
mod refused;
mod takeover;
mod yielding;

use std::{
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
    task::{Context, Poll},
};

use primer_mqtt::{
    Version,
    codec::{
        self, DecodeOptions, Decoded, EndpointRole, FiltersBuf,
        packet::{Connect, Packet, PacketId, Publish, QoS, Subscribe, SubscribeOptions},
        properties::Properties,
    },
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadBuf, duplex},
    time::timeout,
};

use super::*;
use crate::{
    access::{AnonymousAuthenticator, OpenAuthorizer},
    limits::{IDLE_BYTES_MAX, SWEEP_INTERVAL},
};

const TIMEOUT: Duration = Duration::from_secs(10);
const HERE: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

fn broker(change: impl FnOnce(&mut Options)) -> Broker {
    let mut options = Options { listeners: Vec::new(), sys_interval: Duration::ZERO, ..Options::default() };
    change(&mut options);
    Broker::start(options, AnonymousAuthenticator, OpenAuthorizer).unwrap()
}

/// A client connected to the broker over an in-memory pipe.
struct Client {
    stream: DuplexStream,
    unread: Vec<u8>,
}

impl Client {
    fn of(broker: &Broker) -> Self {
        Self::from(broker, HERE)
    }

    fn from(broker: &Broker, peer: SocketAddr) -> Self {
        let (stream, far) = duplex(4096);
        broker.serve_stream(far, peer);
        Self { stream, unread: Vec::new() }
    }

    async fn connected(broker: &Broker, client_id: &str) -> Self {
        let mut client = Self::of(broker);
        client.connect(client_id).await;
        assert_eq!(client.read().await, "ConnAck 0x00");
        client
    }

    async fn connect(&mut self, client_id: &str) {
        self.connect_for(client_id, 0).await;
    }

    async fn connect_for(&mut self, client_id: &str, keep_alive: u16) {
        self.send(&Packet::Connect(Box::new(Connect {
            version: Version::V311,
            is_bridge: false,
            clean_start: true,
            keep_alive,
            client_id,
            will: None,
            username: None,
            password: None,
            properties: Properties::EMPTY,
        })))
        .await;
    }

    async fn send(&mut self, packet: &Packet<'_>) {
        let mut bytes = Vec::new();
        codec::encode(packet, Version::V311, &mut bytes).unwrap();
        self.stream.write_all(&bytes).await.unwrap();
    }

    /// Returns a short description of the next packet, or `closed` at EOF.
    async fn read(&mut self) -> String {
        let rules =
            DecodeOptions { role: EndpointRole::Client, version: Some(Version::V311), max_packet_size: u32::MAX };
        loop {
            if let Decoded::Packet { packet, len } = codec::decode(&self.unread, &rules).unwrap() {
                let text = describe(&packet);
                self.unread.drain(..len);
                return text;
            }
            let read = timeout(TIMEOUT, self.stream.read_buf(&mut self.unread)).await;
            if read.expect("timed out waiting for the broker").unwrap() == 0 {
                return "closed".to_owned();
            }
        }
    }
}

fn describe(packet: &Packet<'_>) -> String {
    match packet {
        Packet::ConnAck(connack) => format!("ConnAck 0x{:02x}", connack.reason.0),
        Packet::SubAck(suback) => format!("SubAck {} {:?}", suback.packet_id.get(), suback.codes),
        Packet::PubAck(ack) => format!("PubAck {}", ack.packet_id.get()),
        Packet::Publish(publish) => {
            let payload = String::from_utf8_lossy(publish.payload);
            format!("Publish {} {} {payload}", publish.topic, publish.qos as u8)
        }
        other => format!("{other:?}"),
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn connection_goes_idle_after_burst_without_more_traffic() {
    let broker = broker(|_| ());
    let mut client = Client::connected(&broker, "camera").await;
    let session = broker.hub.registry.get("camera").unwrap();
    let is_idle = || session.lock().attachment.connected().unwrap().is_idle;
    let is_busy = || session.lock().attachment.connected().unwrap().is_busy();
    for _ in 0..IDLE_BYTES_MAX {
        client.send(&Packet::PingReq).await;
        assert_eq!(client.read().await, "PingResp");
        if is_busy() {
            break;
        }
    }
    assert!(!is_idle());

    let becomes_idle = async {
        while !is_idle() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(SWEEP_INTERVAL + TIMEOUT, becomes_idle).await.expect("the connection must go idle and release its memory");
}

#[tokio::test]
async fn host_stream_can_publish_and_subscribe() {
    let broker = broker(|_| ());
    let mut reader = Client::connected(&broker, "reader").await;
    let mut filters = FiltersBuf::subscribe();
    filters.push("a/+", SubscribeOptions::from_qos(QoS::AtLeastOnce));
    reader
        .send(&Packet::Subscribe(Subscribe {
            packet_id: PacketId::new(7).unwrap(),
            properties: Properties::EMPTY,
            subscription_id: None,
            filters: filters.as_filters(),
        }))
        .await;
    assert_eq!(reader.read().await, "SubAck 7 [1]");

    let mut writer = Client::connected(&broker, "writer").await;
    writer
        .send(&Packet::Publish(Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic: "a/b",
            packet_id: PacketId::new(9),
            topic_alias: None,
            expiry: None,
            properties: Properties::EMPTY,
            forwards_unchanged: true,
            payload: b"hello",
        }))
        .await;
    assert_eq!(writer.read().await, "PubAck 9");
    assert_eq!(reader.read().await, "Publish a/b 1 hello");
}

#[tokio::test]
async fn host_stream_is_subject_to_connection_limit() {
    let broker = broker(|options| options.connections_max = 1);
    let first = Client::connected(&broker, "first").await;
    let mut second = Client::of(&broker);
    assert_eq!(second.read().await, "closed");
    let snapshot = broker.snapshot();
    assert_eq!((snapshot.connections, snapshot.connected, snapshot.sessions), (1, 1, 1));
    assert_eq!((snapshot.totals.accepted.get(), snapshot.totals.shed.get(), snapshot.dropped()), (2, 1, 0));

    drop(first);
    timeout(TIMEOUT, async {
        while broker.hub.stats.connections.get() > 0 {
            sleep(Duration::from_millis(1)).await;
        }
    })
    .await
    .expect("a stream dropped by its client must be closed");
    Client::connected(&broker, "third").await;
}

#[tokio::test]
async fn shutdown_closes_host_stream() {
    let broker = broker(|_| ());
    let mut client = Client::connected(&broker, "client").await;
    assert_eq!(broker.shutdown(TIMEOUT).await, 0);
    assert_eq!(client.read().await, "closed");
}

/// Regression: the keep-alive check for a closed connection held the client ID for up to a minute without accounting
/// for it, so 60 KB IDs could consume unbounded memory.
#[tokio::test]
async fn client_id_is_freed_after_disconnect() {
    let broker = broker(|_| ());
    let mut client = Client::of(&broker);
    client.connect_for("brief", 60).await;
    assert_eq!(client.read().await, "ConnAck 0x00");
    let client_id = Arc::downgrade(&broker.hub.registry.get("brief").unwrap().client_id);
    drop(client);
    timeout(TIMEOUT, async {
        while client_id.strong_count() > 0 {
            sleep(Duration::from_millis(1)).await;
        }
    })
    .await
    .expect("the client ID must be freed");
}

/// Regression: the broker published a client's disconnect event to that client's own `$SYS/#` subscription, and counted
/// the message as dropped.
#[tokio::test]
async fn sys_subscriber_disconnect_counts_no_drops() {
    let broker = broker(|options| options.sys_interval = Duration::from_secs(3600));
    let mut client = Client::connected(&broker, "looker").await;
    let mut filters = FiltersBuf::subscribe();
    filters.push("$SYS/#", SubscribeOptions::from_qos(QoS::AtMostOnce));
    let packet_id = PacketId::new(1).unwrap();
    let filters = filters.as_filters();
    let properties = Properties::EMPTY;
    client.send(&Packet::Subscribe(Subscribe { packet_id, subscription_id: None, properties, filters })).await;
    assert_eq!(client.read().await, "SubAck 1 [0]");
    drop(client);
    timeout(TIMEOUT, async {
        while broker.hub.stats.connections.get() > 0 {
            sleep(Duration::from_millis(1)).await;
        }
    })
    .await
    .expect("the connection must close");
    assert_eq!(broker.hub.plane.drops.get(primer::drops::Reason::Offline), 0);
}

/// A stream that accepts every write and publishes another message to the client each time, so there is always more to
/// write. A PINGREQ becomes readable after the second write.
struct FloodedStream {
    hub: Arc<Hub>,
    to_read: Vec<u8>,
    written: Vec<u8>,
    writes: usize,
    done: Option<tokio::sync::oneshot::Sender<usize>>,
}

impl AsyncRead for FloodedStream {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.to_read.is_empty() {
            return Poll::Pending;
        }
        buffer.put_slice(&std::mem::take(&mut self.to_read));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for FloodedStream {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        const WRITES_MAX: usize = 10_000;
        self.writes += 1;
        self.written.extend_from_slice(bytes);
        if self.writes == 2 {
            codec::encode(&Packet::PingReq, Version::V311, &mut self.to_read).unwrap();
        }
        if self.written.ends_with(&[0xD0, 0]) || self.writes > WRITES_MAX {
            let writes = self.writes;
            self.done.take().map(|done| done.send(writes));
        } else {
            let mut batch = PublishBatch::begin(&self.hub);
            pipeline::publish_text(&self.hub, &mut batch, "flood", b"", false);
            batch.finish(&self.hub);
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Regression: a connection kept writing as long as it had output. If others published faster than it could write, it
/// stopped reading and its client appeared silent.
#[tokio::test]
async fn continuous_writes_do_not_starve_reads() {
    let broker = broker(|_| ());
    let mut to_read = Vec::new();
    let mut filters = FiltersBuf::subscribe();
    filters.push("flood", SubscribeOptions::from_qos(QoS::AtMostOnce));
    for packet in [
        Packet::Connect(Box::new(Connect {
            version: Version::V311,
            is_bridge: false,
            clean_start: true,
            keep_alive: 0,
            client_id: "flooded",
            will: None,
            username: None,
            password: None,
            properties: Properties::EMPTY,
        })),
        Packet::Subscribe(Subscribe {
            packet_id: PacketId::new(1).unwrap(),
            properties: Properties::EMPTY,
            subscription_id: None,
            filters: filters.as_filters(),
        }),
    ] {
        codec::encode(&packet, Version::V311, &mut to_read).unwrap();
    }
    let (done, writes) = tokio::sync::oneshot::channel();
    let hub = Arc::clone(&broker.hub);
    let stream = FloodedStream { hub, to_read, written: Vec::new(), writes: 0, done: Some(done) };
    broker.serve_stream(stream, HERE);
    let writes = timeout(TIMEOUT, writes).await.expect("timed out waiting for the broker").unwrap();
    assert!(writes < 1000, "PINGREQ went unread for {writes} writes");
}

fn command(qos: QoS) -> Packet<'static> {
    Packet::Publish(Publish {
        dup: false,
        qos,
        retain: false,
        topic: "$CONTROL/queue/v1",
        packet_id: PacketId::new(9).filter(|_| qos != QoS::AtMostOnce),
        topic_alias: None,
        expiry: None,
        properties: Properties::EMPTY,
        forwards_unchanged: true,
        payload: br#"{"commands":[{"command":"listQueues","correlationData":1}]}"#,
    })
}

#[tokio::test]
async fn commands_over_concurrency_limit_get_error_response() {
    let broker = broker(|_| ());
    let mut client = Client::connected(&broker, "c").await;
    let all = u32::try_from(crate::limits::CONTROL_TASKS_MAX).unwrap();
    let busy = Arc::clone(&broker.hub.access.control_tasks).acquire_many_owned(all).await.unwrap();
    client.send(&command(QoS::AtMostOnce)).await;
    let answer = client.read().await;
    assert!(answer.contains("too many concurrent requests (limit 16)"), "{answer}");
    drop(busy);
    client.send(&command(QoS::AtMostOnce)).await;
    let answer = client.read().await;
    assert!(answer.starts_with("Publish $CONTROL/queue/v1/response 0 {"), "{answer}");
    assert!(answer.contains(r#""correlationData":1"#) && answer.contains(r#""queues":[]"#), "{answer}");
    broker.shutdown(Duration::ZERO).await;
}

#[tokio::test]
async fn remote_commands_are_rejected_and_counted() {
    let broker = broker(|_| ());
    let mut client = Client::from(&broker, SocketAddr::from(([192, 0, 2, 7], 4711)));
    client.connect("stranger").await;
    assert_eq!(client.read().await, "ConnAck 0x00");
    client.send(&command(QoS::AtMostOnce)).await;
    client.send(&Packet::PingReq).await;
    assert_eq!(client.read().await, "PingResp", "the command must get no response");
    assert_eq!(broker.hub.plane.drops.get(primer::drops::Reason::NotAuthorized), 1);
    client.send(&command(QoS::AtLeastOnce)).await;
    assert_eq!(client.read().await, "closed", "before MQTT 5.0, a rejection must close the connection");
    broker.shutdown(Duration::ZERO).await;
}
