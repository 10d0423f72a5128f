//! MQTT gateway: `cargo run -p primer-examples --bin iot -- 1883`. Devices publish `sensors/DEVICE/temperature` over
//! MQTT. The readings go to a queue, and the program handles the readings of each device in order. Pass a data
//! directory as the second argument to persist the queue. Readings above 80 C raise `alarms/DEVICE`.

use std::{net::Ipv4Addr, path::PathBuf, time::Duration};

use primer::{Definition, Job, JobError, KeyOf, Message, Node, StoreOptions};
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
    let node = broker.node();
    // A payload that is not a number is kept in $dead/readings for inspection.
    let worker = node.queue("readings")?.typed::<f64>().worker().concurrency(100);
    worker.run_until(tokio::signal::ctrl_c(), async move |reading| check_temperature(&node, reading).await).await?;
    broker.shutdown(Duration::from_secs(2)).await;
    Ok(())
}

async fn check_temperature(node: &Node, reading: Job<f64>) -> Result<(), JobError> {
    let celsius = reading.data;
    if celsius > 80.0 {
        let device = reading.envelope().topic().split('/').nth(1).unwrap_or_default();
        // The alarm is retained, so MQTT clients that subscribe later also receive it.
        node.publish(Message::new(format!("{celsius} C")).topic(format!("alarms/{device}")).retain(true)).await?;
    }
    Ok(())
}
