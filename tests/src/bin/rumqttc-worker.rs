//! A worker that uses rumqttc with manual acknowledgments. Started by the tests in `tests/workers`.

use std::io::Write;
use std::time::Duration;

// Only the tests use rumqttd. Cargo.toml explains why it is not a dev-dependency.
use rumqttd as _;

/// Runs the worker with one protocol version's types, which share their names but have no common trait.
macro_rules! run {
    ($client:path, $packets:path, $qos:expr, $port:expr, $filters:expr, $note:expr) => {{
        use $client as client;
        use $packets as Packet;
        let mut options = client::MqttOptions::new(format!("rumqttc-{}", std::process::id()), "127.0.0.1", $port);
        options.set_manual_acks(true);
        let (client, mut connection) = client::Client::new(options, 4_096);
        $filters.for_each(|filter| client.subscribe(filter, $qos).expect("a subscription"));
        let (jobs, arrived) = std::sync::mpsc::sync_channel(4_096);
        let network = std::thread::spawn(move || {
            for event in connection.iter().map_while(Result::ok) {
                match event {
                    client::Event::Incoming(Packet::Publish(job)) => drop(jobs.send(job)),
                    client::Event::Outgoing(rumqttc::Outgoing::Disconnect) => break,
                    _ => {}
                }
            }
        });
        for job in arrived {
            let topic = String::from_utf8_lossy(job.topic.as_ref()).into_owned();
            let text = String::from_utf8_lossy(&job.payload).into_owned();
            let words: Vec<&str> = text.splitn(3, ' ').collect();
            let what = words.get(2).copied().unwrap_or_default();
            let say = |answer: &str| client.publish(&topic, $qos, false, answer.to_owned()).expect("an answer");
            $note(format!("begin {} {topic}\n", words[0]));
            if what == "extend" {
                say("extend 1h");
            }
            std::thread::sleep(Duration::from_millis(words[1].parse().expect("milliseconds")));
            if what == "crash" {
                std::process::exit(1);
            }
            $note(format!("done {}\n", words[0]));
            client.ack(&job).expect("a PUBACK");
            if topic.starts_with("$ack/") {
                say(if ["", "leave", "extend"].contains(&what) { "ack" } else { what });
            }
            if what == "leave" {
                client.disconnect().expect("a DISCONNECT");
                break;
            }
        }
        network.join().expect("the network thread panicked");
    }};
}

fn main() {
    let setting = |name| std::env::var(name).expect(name);
    let ledger = std::fs::File::options().create(true).append(true).open(setting("LEDGER")).expect("the ledger");
    let note = |line: String| (&ledger).write_all(line.as_bytes()).expect("a line");
    let port = setting("PORT").parse().expect("a port");
    let filters = setting("FILTERS");
    if setting("VERSION") == "5" {
        let qos = rumqttc::v5::mqttbytes::QoS::AtLeastOnce;
        run!(rumqttc::v5, rumqttc::v5::mqttbytes::v5::Packet, qos, port, filters.split(' '), note);
    } else {
        run!(rumqttc, rumqttc::Packet, rumqttc::QoS::AtLeastOnce, port, filters.split(' '), note);
    }
}
