//! MQTT gateway: `cargo run -p primer-examples --bin iot -- 1883`. Devices publish `sensors/DEVICE/temperature` over
//! MQTT. The readings go to a queue, and the program handles the readings of each device in order. Pass a data
//! directory as the second argument to persist the queue. Readings above 80 C raise `alarms/DEVICE`.

use std::{net::Ipv4Addr, path::PathBuf, time::Duration};

use primer::{Definition, KeyOf, Message, Node, StoreOptions};
use primer_broker::{
    Broker, DataOptions, Options,
    access::{AnonymousAuthenticator, OpenAuthorizer},
    options::ListenerOptions,
};
use primer_inspect::Inspector;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let port = args.next().map_or(Ok(1883), |port| port.parse())?;
    let data = args.next().map(PathBuf::from);
    let readings = Definition {
        bind: vec!["sensors/+/temperature".to_owned()],
        by_key: true,
        key: KeyOf::Topic, // process each device's readings in order
        ..Definition::default()
    };
    let options = Options {
        listeners: vec![ListenerOptions::tcp((Ipv4Addr::LOCALHOST, port).into())],
        queues: vec![("readings".to_owned(), readings)],
        data: data.map(|directory| DataOptions { directory, store: StoreOptions::default() }),
        ..Options::default()
    };
    let broker = Broker::start_bridging(options, AnonymousAuthenticator, OpenAuthorizer, |bridging| {
        // Optional: serves `primer top` and `primer why`, and publishes the broker's own alarms under `$SYS`.
        Inspector::serve(bridging).start_publishing_alarms();
        Ok(())
    })?;
    println!("listening on {:?}", broker.addresses());
    let handlers: Vec<_> = (0..2).map(|_| tokio::spawn(handle(broker.node()))).collect();
    tokio::signal::ctrl_c().await?;
    broker.shutdown(Duration::from_secs(2)).await;
    for handler in handlers {
        handler.await??;
    }
    Ok(())
}

/// Handles readings until the broker stops.
async fn handle(node: Node) -> anyhow::Result<()> {
    let mut readings = node.queue("readings")?.consume(100)?;
    while let Some(reading) = readings.next().await {
        let device = reading.topic().split('/').nth(1).unwrap_or_default().to_owned();
        match reading.text().map(str::parse::<f64>) {
            Some(Ok(celsius)) => {
                if celsius > 80.0 {
                    // The alarm is retained, so MQTT clients that subscribe later also receive it.
                    let alarm = Message::new(format!("{celsius} C")).topic(format!("alarms/{device}")).retain(true);
                    node.publish(alarm).await?;
                }
                reading.ack()?
            }
            _ => reading.reject("not a number")?, // kept in $dead/readings for inspection
        };
    }
    Ok(())
}
