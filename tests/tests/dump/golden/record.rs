//! Records the archives for the formats of the binary under test. An existing archive is never replaced.

use std::{
    fs::{self, File},
    path::Path,
};

use flate2::{Compression, write::GzEncoder};
use primer_harness::{
    Broker, Client, ScratchDir, Version, cli, eventually,
    port::free_port,
    wire::{Ack, Will, prop, publish, pubrec},
};
use serde_json::{Value, json};

use super::{
    archive, backup_format,
    site::{self, BACKUP, BULK_MESSAGES, FACTS, PASSWORD, RECORDS, bulk, client, log_in, persistent, run},
    store_format,
};
use crate::dump::fixture::{files, primer};

/// The window is a thousand years long, so that it is still open whenever the archive is read.
const RULES: &str = r#"
rule("sum", "meters/+", |msg| { state.incr("readings"); state.collect("watt", msg.json, "365000d"); ok });
silence("quiet", "fridges/+", "2s", |msg| { publish("late/silence", msg.text); ok });
"#;

/// A site that is being recorded. The clients stay connected until the broker is killed.
struct FilledSite {
    broker: Broker,
    facts: Value,
    _clients: Vec<Client>,
}

pub(super) fn is_requested() -> bool {
    std::env::var_os("PRIMER_WRITE_GOLDEN").is_some()
}

pub(super) fn store() {
    let dir = ScratchDir::new("golden");
    let mut site = fill(&dir, &[], |_| {});
    site.broker.kill9();
    // The reserve and the journal's unused bytes are filler, which would not compress.
    fs::remove_file(dir.join("data/RESERVE")).expect("failed to remove the reserve");
    let mut journal = fs::read(dir.join("data/JOURNAL")).expect("failed to read the journal");
    let filler = ScratchDir::new("filler");
    primer(&["init", &filler.arg("site")]).assert_success();
    let unused = fs::read(filler.join("site/data/JOURNAL")).expect("failed to read the journal");
    for (chunk, _) in journal.chunks_mut(64).zip(unused.chunks(64)).filter(|(chunk, unused)| chunk == unused) {
        chunk.fill(0);
    }
    fs::write(dir.join("data/JOURNAL"), journal).expect("failed to write the journal");
    pack(&format!("store-{}", store_format(&dir.join("data"))), &dir, &site.facts);
}

pub(super) fn backups() {
    back_up(&fill(&ScratchDir::new("golden"), &[], |_| {}));

    let [first, second] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    let join = format!("a secret for the tests@{first}");
    let (dir, mut peer) = (ScratchDir::new("golden"), None);
    back_up(&fill(&dir, &["--join", &join, "--cluster-bind", &first], |broker| {
        let args = ["--data", "data", "--set", "node.name=peer", "--join", &join, "--cluster-bind", &second];
        peer = Some(Broker::with_args(&args));
        eventually("the peer has joined", || cli::against(broker, "cluster status").stdout.contains("connected"));
    }));
}

fn back_up(site: &FilledSite) {
    let dir = ScratchDir::new("backup");
    primer(&["backup", &dir.arg(BACKUP), "-p", &site.broker.port().to_string()]).assert_success();
    let format = backup_format(&fs::read(dir.join(BACKUP)).expect("failed to read the backup"));
    pack(&format!("backup-{format}"), &dir, &site.facts);
}

fn pack(name: &str, dir: &ScratchDir, facts: &Value) {
    if archive(name).exists() {
        return;
    }
    fs::write(dir.join(FACTS), facts.to_string()).expect("failed to write the facts");
    let file = File::create_new(archive(name)).expect("failed to create the archive");
    let mut builder = tar::Builder::new(GzEncoder::new(file, Compression::best()));
    builder.sparse(false);
    for (path, _) in files(dir.path()) {
        let name = path.strip_prefix(dir.path()).expect("the file is in the directory");
        builder.append_path_with_name(&path, name).expect("failed to write the archive");
    }
    builder.into_inner().and_then(GzEncoder::finish).expect("failed to write the archive");
}

/// Creates a site in `dir` with every kind of stored data. Calls `on_start` before any data is added.
fn fill(dir: &ScratchDir, args: &[&str], on_start: impl FnOnce(&Broker)) -> FilledSite {
    primer(&["init", &dir.path().to_string_lossy(), "--node", "gateway"]).assert_success();
    let broker = site::launch(dir.path()).args(&["--set", "storage.disk_limit=36M"]).args(args).start();
    on_start(&broker);
    let secret = add_accounts(&broker);
    let bridge_client_id = add_bridge(&broker);
    let script = broker.dir().join("golden.rhai");
    fs::write(&script, RULES).expect("failed to write the script");
    run(&broker, &format!("rule apply {}", script.display()));
    run(&broker, "log create history --bind history/# --max-age never");
    run(&broker, "queue create jobs --max-deliveries 7");
    let mut auditor = client(&broker, "auditor");
    auditor.subscribe("$share/audit/$queue/jobs", 1);
    auditor.disconnect();
    let sessions = [("offline", "offline/#"), ("backlog", "bulk/#"), ("watcher", "late/#"), ("distant", "distant/#")];
    for (id, filter) in sessions {
        let mut subscriber = persistent(&broker, id);
        subscriber.subscribe_with(&[(filter, 2)], &[prop::subscription_identifier(7)]);
        subscriber.disconnect();
    }

    // The first round ends up in a sealed segment, and the second in the active segment and the journal.
    let mut publisher = client(&broker, "publisher");
    publish_round(&mut publisher, 0);
    for number in 0..BULK_MESSAGES {
        assert_eq!(publisher.publish("bulk/t", bulk(number), 1), 0);
    }
    for extension in ["summary", "log"] {
        eventually(extension, || has_file(&dir.join("data"), extension));
    }
    publish_round(&mut publisher, 1);
    let worker = consume_jobs(&broker);
    let (receiver, in_flight) = leave_in_flight(&broker, &mut publisher);
    let will = Will::new("late/will", b"will").qos(1);
    let options = |connect| log_in(connect, "operator").clean(false).session_expiry(u32::MAX).will(will);
    let with_will = Client::v5_with(broker.addr(), "with-will", options);
    assert_eq!(publisher.publish("$delayed/4000000/distant/t", "distant", 1), 0);

    // These two are due two seconds from now, so they go last.
    assert_eq!(publisher.publish("fridges/1", "silence", 1), 0);
    eventually("the rule has stored the topic", || run(&broker, "rule state quiet").to_string().contains("fridges/1"));
    assert_eq!(publisher.publish("$delayed/2/late/delayed", "delayed", 1), 0);
    let facts = json!({ "device_secret": secret, "bridge_client_id": bridge_client_id, "in_flight": in_flight });
    FilledSite { broker, facts, _clients: vec![worker, receiver, with_will] }
}

fn has_file(directory: &Path, extension: &str) -> bool {
    let mut entries = fs::read_dir(directory).expect("failed to list the directory").flatten();
    entries.any(|entry| entry.path().extension().is_some_and(|found| found == extension))
}

/// Adds users, a device with a twin, and an API key. Returns the device's secret.
fn add_accounts(broker: &Broker) -> Value {
    for (user, preset) in [("operator", "admin"), ("boiler", "sensor")] {
        let args = ["user", "create", user, "--permissions", preset, "-p", &broker.port().to_string()];
        cli::run(&args, PASSWORD.as_bytes()).printed(0, &[]);
    }
    let created = run(broker, "device create pump --group pumps --tag hall=north");
    run(broker, "acl create --group pumps write pumps/%c/#");
    run(broker, r#"device twin pump --desired {"speed":3}"#);
    run(broker, "key create monitoring --role viewer");
    created["devices"][0]["secret"].clone()
}

/// Adds a bridge that has connected once and is now paused. Returns its client ID.
fn add_bridge(broker: &Broker) -> String {
    let remote = Broker::start();
    let mut subscriber = Client::v5(remote.addr(), "subscriber");
    subscriber.subscribe("up/#", 1);
    let settings = "--timestamp --loop-detection=false --tcp-user-timeout 45s --wait-for-remote 1s";
    run(broker, &format!("bridge create uplink mqtt://{} --out up/# {settings}", remote.addr()));
    client(broker, "publisher").publish("up/t", "sent", 1);
    assert_eq!(subscriber.recv().text(), "sent");
    let client_id = site::bridge_client_id(&remote);
    eventually("the outbox is empty", || run(broker, "bridge show uplink")["backlog"] == 0);
    run(broker, "bridge pause uplink");
    client_id
}

fn publish_round(publisher: &mut Client, round: usize) {
    let props = [
        prop::content_type("text/plain"),
        prop::user_property("unit", "bar"),
        prop::message_expiry_interval(4_000_000_000),
    ];
    for qos in [1, 2] {
        assert_eq!(publisher.publish_with("offline/t", format!("round {round} qos {qos}"), qos, &props), 0);
    }
    let mut send = |topic: &str, payload: String| assert!(publisher.publish(topic, payload, 1) < 0x80, "{topic}");
    send("up/t", format!("outbox {round}"));
    send("meters/1", (10 + round).to_string());
    (0..2).for_each(|n| send("$queue/jobs", format!("job {}", 2 * round + n)));
    // The log moves the first round's large records to a file of its own.
    for number in round * RECORDS / 2..(round + 1) * RECORDS / 2 {
        send("history/t", if round == 0 { bulk(number) } else { number.to_string() });
    }
    publisher.publish_retained(&format!("retained/{round}"), format!("retained {round}"), 1);
}

/// The group `audit` processes nothing. The default group acknowledges job 0, rejects job 1, and holds the others.
fn consume_jobs(broker: &Broker) -> Client {
    let options = |connect| log_in(connect, "operator").props(&[prop::prefetch(4)]);
    let mut worker = Client::v5_with(broker.addr(), "worker", options);
    worker.subscribe("$ack/+/$queue/jobs", 1);
    for (job, response) in worker.recv_publishes(4).iter().zip(["ack", "reject unprintable"]) {
        assert_eq!(worker.publish(&job.topic, response, 1), 0);
    }
    eventually("the dead letter is stored", || {
        cli::against(broker, "queue browse $dead/jobs --json").stdout.contains("job 1")
    });
    worker
}

/// Leaves three outgoing exchanges unfinished (QoS 1, QoS 2, and QoS 2 after its PUBREC), and one incoming exchange.
/// Returns the packet IDs of the outgoing ones.
fn leave_in_flight(broker: &Broker, publisher: &mut Client) -> (Client, Vec<u16>) {
    let mut receiver = persistent(broker, "in-flight");
    receiver.manual_ack();
    receiver.subscribe("flight/t", 2);
    for (number, qos) in [1, 2, 2].into_iter().enumerate() {
        assert_eq!(publisher.publish("flight/t", format!("in flight {number}"), qos), 0);
    }
    let ids: Vec<u16> = receiver.recv_publishes(3).iter().filter_map(|message| message.pid).collect();
    receiver.send(&pubrec(ids[2]));
    receiver.await_ack(Ack::Pubrel, ids[2]);
    receiver.send(&publish(Version::V5, "offline/t", b"once").qos(2, 9).build());
    assert_eq!(receiver.await_ack(Ack::Pubrec, 9), 0);
    (receiver, ids)
}
