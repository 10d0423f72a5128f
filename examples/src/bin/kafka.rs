//! Gateway that produces MQTT messages to Kafka:
//! `cargo run -p primer-examples --features kafka --bin kafka -- 1883 data localhost:9092 readings`.
//!
//! Messages to `sensors/#` wait in a queue in the data directory. The program acknowledges a batch only after all
//! in-sync replicas have the batch, so an outage of either side loses nothing. A batch may come twice; readers can tell
//! by the header `position`. The Kafka topic must exist. All records go to partition 0, with the MQTT topic as key.

use std::{net::Ipv4Addr, time::Duration};

use anyhow::Context;
use primer::{Definition, Delivery, Node, StoreOptions};
use primer_broker::{
    Broker, DataOptions, Options,
    access::{Anonymous, Open},
    options::ListenerOptions,
};
use rskafka::{
    chrono::DateTime,
    client::{
        ClientBuilder,
        partition::{Compression, PartitionClient, UnknownTopicHandling},
    },
    record::Record,
};
use tokio::time::{sleep, timeout};

const BATCH_MAX: u16 = 1000;

/// Maximum size of a record and of a request, with a margin below Kafka's default `message.max.bytes` of 1 MiB.
const REQUEST_BYTES_MAX: usize = 900_000;

/// Time after which a silent cluster counts as away.
const ATTEMPT_MAX: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [port, directory, server, topic] = args.as_slice() else {
        anyhow::bail!("usage: kafka PORT DIRECTORY HOST:PORT TOPIC")
    };
    let readings = Definition {
        bind: vec!["sensors/#".to_owned()],
        lease: Some(Duration::from_secs(365 * 24 * 3600)), // the only consumer keeps its batch over an outage
        deliveries_max: 0,                                 // restarts during an outage make no dead letters
        ..Definition::default()
    };
    let options = Options {
        listeners: vec![ListenerOptions::tcp((Ipv4Addr::LOCALHOST, port.parse()?).into())],
        queues: vec![("readings".to_owned(), readings)],
        data: Some(DataOptions { directory: directory.into(), store: StoreOptions::default(), probe: None }),
        ..Options::default()
    };
    let broker = Broker::start(options, Anonymous, Open)?;
    println!("devices may come to {:?}", broker.addresses());
    let result = tokio::select! {
        result = forward(broker.node(), Producer { server, topic, kept: None }) => result,
        result = tokio::signal::ctrl_c() => result.context("cannot wait for Ctrl-C"),
    };
    broker.shutdown(Duration::from_secs(2)).await;
    result
}

/// Moves batches from the queue to Kafka until the node stops.
async fn forward(node: Node, mut producer: Producer<'_>) -> anyhow::Result<()> {
    let mut readings = node.queue("readings")?.consume(BATCH_MAX.into())?;
    loop {
        let deliveries = readings.next_batch(BATCH_MAX.into()).await;
        if deliveries.is_empty() {
            return Ok(());
        }
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for delivery in deliveries {
            let bytes = delivery.topic().len() + delivery.payload().len();
            if bytes > REQUEST_BYTES_MAX {
                delivery.reject("too large for Kafka")?; // kept in $dead/readings, and does not block the others
                continue;
            }
            if batch_bytes + bytes > REQUEST_BYTES_MAX {
                producer.deliver(std::mem::take(&mut batch)).await;
                batch_bytes = 0;
            }
            batch.push(delivery);
            batch_bytes += bytes;
        }
        producer.deliver(batch).await;
    }
}

struct Producer<'a> {
    server: &'a str,
    topic: &'a str,
    /// Connection of the last successful request.
    kept: Option<PartitionClient>,
}

impl Producer<'_> {
    /// Produces a batch until Kafka has taken the batch, and then acknowledges the messages.
    async fn deliver(&mut self, batch: Vec<Delivery>) {
        while let Err(error) = timeout(ATTEMPT_MAX, self.produce(&batch)).await.context("no answer").flatten() {
            eprintln!("Kafka has not taken {} messages; next attempt in 1 s: {error:#}", batch.len());
            sleep(Duration::from_secs(1)).await;
        }
        Delivery::ack_all(batch);
    }

    async fn produce(&mut self, batch: &[Delivery]) -> anyhow::Result<()> {
        let partition = if let Some(partition) = self.kept.take() {
            partition
        } else {
            let client = ClientBuilder::new(vec![self.server.to_owned()]).build().await?;
            client.partition_client(self.topic, 0, UnknownTopicHandling::Error).await?
        };
        partition.produce(batch.iter().map(record).collect(), Compression::NoCompression).await?;
        self.kept = Some(partition);
        Ok(())
    }
}

fn record(delivery: &Delivery) -> Record {
    Record {
        key: Some(delivery.topic().into()),
        value: Some(delivery.payload().into()),
        headers: [("position".to_owned(), delivery.position().0.to_string().into_bytes())].into(),
        timestamp: DateTime::from_timestamp_millis(delivery.time_unix_ms().cast_signed()).unwrap_or_default(),
    }
}
