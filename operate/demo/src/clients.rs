//! The plant's MQTT clients. Each fails over to its next port when it loses the connection.

use std::{
    convert::Infallible,
    net::Ipv4Addr,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::ensure;
use parking_lot::Mutex;
use rumqttc::v5::{
    AsyncClient, Event, EventLoop, MqttOptions,
    mqttbytes::{
        QoS,
        v5::{Packet, PubAckReason, PublishProperties, SubscribeReasonCode},
    },
};
use tokio::{
    net::TcpStream,
    sync::oneshot,
    time::{MissedTickBehavior, interval, sleep},
};

use crate::{
    ledger::{DemoLedger, DemoRoute},
    plant::{DemoDevice, SensorReading},
};

/// User property that carries a message's ledger number.
const NUMBER: &str = "demo-number";
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);
const PACKET_BYTES_MAX: u32 = 256 << 20;
/// Maximum number of unacknowledged messages per subscriber.
const RECEIVE_MAX: u16 = 100;
/// Capacity of the outgoing packet queue; larger than the number of responses to a full window.
const REQUESTS_MAX: usize = 1_000;
/// Number of attempts before a device gives up on a message. A capture may contain one that no broker accepts.
const ATTEMPTS_MAX: usize = 20;

fn options(name: &str, port: u16) -> MqttOptions {
    let mut options = MqttOptions::new(name, "127.0.0.1", port);
    options.set_keep_alive(Duration::from_secs(5)).set_max_packet_size(Some(PACKET_BYTES_MAX));
    options
}

/// Publishes a device's messages until the ledger closes, waiting for each acknowledgment before sending the next.
pub(crate) async fn run_device(device: DemoDevice, mut ports: Vec<u16>, ledger: Arc<Mutex<DemoLedger>>) {
    let connect = |port| AsyncClient::new(options(&device.name, port), REQUESTS_MAX);
    let (mut client, mut events) = connect(ports[0]);
    let home = ports[0];
    let mut turns = interval(device.interval);
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for reading in device.messages.iter().cycle() {
        turns.tick().await;
        if ledger.lock().is_closing {
            return;
        }
        // Move back to the device's home node, so that the next outage there has traffic to disrupt.
        if ports[0] != home && TcpStream::connect((Ipv4Addr::LOCALHOST, home)).await.is_ok() {
            ports.rotate_left(1);
            (client, events) = connect(ports[0]);
        }
        let number = ledger.lock().issue(reading.is_job);
        for _ in 0..ATTEMPTS_MAX {
            if let Ok(reason) = publish(&client, &mut events, reading, number).await {
                if matches!(reason, PubAckReason::Success | PubAckReason::NoMatchingSubscribers) {
                    ledger.lock().acknowledge(number, reading.is_job, Instant::now());
                }
                break;
            }
            sleep(RECONNECT_PAUSE).await;
            ports.rotate_left(1);
            (client, events) = connect(ports[0]);
        }
    }
}

async fn publish(
    client: &AsyncClient,
    events: &mut EventLoop,
    reading: &SensorReading,
    number: u64,
) -> anyhow::Result<PubAckReason> {
    let SensorReading { topic, payload, retain, .. } = reading;
    let user_properties = vec![(NUMBER.to_owned(), number.to_string())];
    let properties = PublishProperties { user_properties, ..PublishProperties::default() };
    client.try_publish_with_properties(topic, QoS::AtLeastOnce, *retain, payload.clone(), properties)?;
    loop {
        if let Event::Incoming(Packet::PubAck(ack)) = events.poll().await? {
            return Ok(ack.reason);
        }
    }
}

/// Client at the end of a route.
pub(crate) struct DemoConsumer {
    pub(crate) name: &'static str,
    pub(crate) route: DemoRoute,
    pub(crate) filter: String,
    pub(crate) ports: Vec<u16>,
}

impl DemoConsumer {
    /// Consumes forever. `subscribed` is notified after the first successful subscription.
    pub(crate) async fn run(self, ledger: Arc<Mutex<DemoLedger>>, subscribed: oneshot::Sender<()>) {
        let mut subscribed = Some(subscribed);
        for port in self.ports.iter().cycle() {
            // Any losses caused by a dropped connection show up in the ledger.
            let _ = self.consume(*port, &ledger, &mut subscribed).await;
            sleep(RECONNECT_PAUSE).await;
        }
    }

    async fn consume(
        &self,
        port: u16,
        ledger: &Mutex<DemoLedger>,
        subscribed: &mut Option<oneshot::Sender<()>>,
    ) -> anyhow::Result<Infallible> {
        let mut options = options(self.name, port);
        options.set_manual_acks(true).set_receive_maximum(Some(RECEIVE_MAX));
        // Only this client uses a plain subscription, so it needs a persistent session to receive what is published
        // while it is offline. The others read from a queue or a log, which keeps their messages for them.
        if self.route == DemoRoute::Cloud {
            options.set_clean_start(false).set_session_expiry_interval(Some(u32::MAX));
        }
        let (client, mut events) = AsyncClient::new(options, REQUESTS_MAX);
        loop {
            match events.poll().await? {
                Event::Incoming(Packet::ConnAck(ack)) if !ack.session_present => {
                    client.try_subscribe(&self.filter, QoS::AtLeastOnce)?;
                }
                Event::Incoming(Packet::SubAck(ack)) => {
                    ensure!(
                        matches!(ack.return_codes[..], [SubscribeReasonCode::Success(_)]),
                        "broker rejected the subscription"
                    );
                    // The receiver is gone if startup failed.
                    let _ = subscribed.take().map(|subscribed| subscribed.send(()));
                }
                Event::Incoming(Packet::Publish(message)) => {
                    let mut properties = message.properties.iter().flat_map(|all| &all.user_properties);
                    // Messages published by the user have no number.
                    if let Some(Ok(number)) = properties.find(|(name, _)| name == NUMBER).map(|(_, text)| text.parse())
                    {
                        ledger.lock().deliver(self.route, number);
                    }
                    client.try_ack(&message)?;
                    // The worker subscribes through `$ack/`, where the PUBACK above only confirms receipt. Publishing
                    // "ack" to the topic that the job arrived on is what completes it.
                    if self.route == DemoRoute::Worker {
                        client.try_publish(String::from_utf8_lossy(&message.topic), QoS::AtMostOnce, false, "ack")?;
                    }
                }
                _ => {}
            }
        }
    }
}
