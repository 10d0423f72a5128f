//! Gateway that stores MQTT messages in PostgreSQL or TimescaleDB:
//! `cargo run -p primer-examples --features postgres --bin postgres -- 1883 data 'host=localhost user=postgres'`.
//!
//! Messages to `sensors/#` wait in a queue in the data directory. The program acknowledges a batch only after the
//! database has committed the batch, so an outage of either side loses nothing. The primary key absorbs a batch that
//! comes twice. The connection has no TLS.

use std::{net::Ipv4Addr, time::Duration};

use anyhow::Context;
use primer::{Definition, Delivery, Node, StoreOptions};
use primer_broker::{
    Broker, DataOptions, Options,
    access::{Anonymous, Open},
    options::ListenerOptions,
};
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, Config, NoTls};

const BATCH_MAX: u16 = 1000;

/// Time after which a silent database counts as away.
const ATTEMPT_MAX: Duration = Duration::from_secs(30);

/// Positions are unique in a queue. The time keeps the key unique over a new data directory.
const CREATE: &str = "CREATE TABLE IF NOT EXISTS readings (
    time timestamptz, position bigint, topic text NOT NULL, payload bytea NOT NULL, PRIMARY KEY (time, position))";

/// One statement for a batch, and therefore one transaction.
const INSERT: &str = "INSERT INTO readings
    SELECT * FROM unnest($1::timestamptz[], $2::bigint[], $3::text[], $4::bytea[]) ON CONFLICT DO NOTHING";

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [port, directory, database] = args.as_slice() else { anyhow::bail!("usage: postgres PORT DIRECTORY DATABASE") };
    let database: Config = database.parse()?;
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
        result = forward(broker.node(), &database) => result,
        result = tokio::signal::ctrl_c() => result.context("cannot wait for Ctrl-C"),
    };
    broker.shutdown(Duration::from_secs(2)).await;
    result
}

/// Moves batches from the queue to the database until the node stops.
async fn forward(node: Node, database: &Config) -> anyhow::Result<()> {
    let mut readings = node.queue("readings")?.consume(BATCH_MAX.into())?;
    let mut client = None;
    loop {
        let batch = readings.next_batch(BATCH_MAX.into()).await;
        if batch.is_empty() {
            return Ok(());
        }
        while let Err(error) =
            timeout(ATTEMPT_MAX, insert(&mut client, database, &batch)).await.context("no answer").flatten()
        {
            eprintln!("the database has not taken {} messages; next attempt in 1 s: {error:#}", batch.len());
            sleep(Duration::from_secs(1)).await;
        }
        Delivery::ack_all(batch);
    }
}

/// Inserts a batch. Only a connection that has worked stays in `kept`.
async fn insert(kept: &mut Option<Client>, database: &Config, batch: &[Delivery]) -> anyhow::Result<()> {
    let client = match kept.take() {
        Some(client) => client,
        None => connect(database).await?,
    };
    let times: Vec<_> = batch.iter().map(|one| one.published_at()).collect();
    let positions: Vec<_> = batch.iter().map(|one| one.position().0.cast_signed()).collect();
    let topics: Vec<_> = batch.iter().map(|one| one.topic()).collect();
    let payloads: Vec<_> = batch.iter().map(|one| one.payload()).collect();
    client.execute(INSERT, &[&times, &positions, &topics, &payloads]).await?;
    *kept = Some(client);
    Ok(())
}

async fn connect(database: &Config) -> anyhow::Result<Client> {
    let (client, connection) = database.connect(NoTls).await?;
    tokio::spawn(connection); // the next statement reports a broken connection
    client.batch_execute(CREATE).await?;
    Ok(client)
}
