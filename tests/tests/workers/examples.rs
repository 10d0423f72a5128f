//! Runs the workers in `examples/workers` unmodified.

use std::path::Path;

use crate::workers::site::Site;
use crate::workers::worker::{Kind, Worker};

/// Sends an example worker a valid job and an empty one, then another job after a broker restart.
fn check(kind: Kind, name: &str) {
    let mut command = kind.interpreter();
    let mut site = Site::start(4, 1);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/workers").join(name);
    let port = site.entry_node().port().to_string();
    let worker = if kind == Kind::NodeRed {
        let flow =
            std::fs::read_to_string(path).expect("the flow").replace("1883", &port).replace("localhost", "127.0.0.1");
        Worker::node_red(command, &serde_json::from_str(&flow).expect("JSON"))
    } else {
        command.arg(path).args(["127.0.0.1", &port]);
        Worker::of(command)
    };
    site.publish("$queue/jobs", ["print 7 pages", ""]);
    site.until("the queue is empty", || site.waiting("jobs") == 0);
    assert_eq!(site.waiting("$dead/jobs"), 1);
    site.nodes[0].restart();
    site.publish("$queue/jobs", ["print 8 pages"]);
    site.until("the queue is empty again", || site.waiting("jobs") == 0);
    let output = worker.output();
    assert!(output.contains("done: print 7 pages") && output.contains("done: print 8 pages"), "{output}");
}

#[test]
#[ignore = "needs paho-mqtt"]
fn paho() {
    check(Kind::Paho, "paho_worker.py");
}

#[test]
#[ignore = "needs Python with aiomqtt"]
fn aiomqtt() {
    check(Kind::Aiomqtt, "aiomqtt_worker.py");
}

#[test]
#[ignore = "needs MQTT.js"]
fn mqttjs() {
    check(Kind::MqttJs, "mqttjs_worker.js");
}

#[test]
#[ignore = "needs Node-RED"]
fn node_red() {
    check(Kind::NodeRed, "node-red-flow.json");
}
