//! Reading part of a log: filters, permissions, the last record per topic, CSV export and a group's dead letters.

use primer_harness::{Broker, Client, SILENCE, ScratchDir, cli::against};

use super::{header, log};
use crate::cluster::fixture::{Cluster, DATA, eventually, publish_numbers, queue_info, resume, worker};

fn publish(node: &Broker, messages: &[(&str, &str)]) {
    let mut client = Client::v5_with(node.addr(), "", |connect| connect.user("root").password(b"secret"));
    messages.iter().for_each(|(topic, payload)| assert_eq!(client.publish(topic, payload, 1), 0));
}

fn recv_payloads(client: &mut Client, count: usize) -> Vec<String> {
    client.recv_publishes(count).iter().map(|message| message.text()).collect()
}

#[track_caller]
fn printed(node: &Broker, words: &str) -> String {
    against(node, &format!("log {words}")).text().to_owned()
}

#[test]
#[ignore = "slow"]
fn cli_filters_records_reads_last_and_exports_csv() {
    let broker = Broker::start();
    log(&broker, "create l --bind p/#");
    publish(&broker, &[("p/8", r#"{"c":1}"#), ("p/7", r#"{"c":2,"pump":{"on":true}}"#)]);
    publish_numbers(&broker, "p/noise", 0..2_500);
    publish(&broker, &[("p/8", r#"{"c":-3,"time":"a,b"}"#), ("$log/l", "=cmd")]);
    assert_eq!(printed(&broker, "read l -t p/8 --raw").lines().count(), 2);
    assert_eq!(printed(&broker, "read l -t # --raw").lines().count(), 2_504);
    assert_eq!(printed(&broker, "last l -t p/noise --raw"), "2499\n");
    assert_eq!(printed(&broker, "follow l --from last -t p/7 -n 1 --raw").lines().count(), 1);
    let without_time = |line: &str| {
        let cells: Vec<&str> = line.splitn(3, ',').collect();
        format!("{} {}", cells[0], cells[2])
    };
    let csv: Vec<String> = printed(&broker, "last l --csv").lines().map(without_time).collect();
    let wanted = [
        "offset topic,c,pump.on,payload.time,payload",
        "2503 $log/l,,,,'=cmd",
        "1 p/7,2,true,,",
        r#"2502 p/8,-3,,"a,b","#,
        "2501 p/noise,,,,2499",
    ];
    assert_eq!(csv, wanted);
    assert_eq!(
        printed(&broker, "read l --csv -t p/8").lines().next(),
        Some("offset,time,topic,c,payload.time,payload")
    );
    against(&broker, "log read l -t a/#/b").failed(1, &["invalid topic filter"]);
    against(&broker, "log trim l --before last").failed(1, &["cannot be used as a position"]);
    log(&broker, "trim l --before 2");
    assert_eq!(printed(&broker, "last l -t p/7"), "", "retention must remove the topic");
}

#[test]
fn from_last_redelivers_until_acked_then_follows() {
    let nodes = Cluster::start_with(2, DATA);
    let [first, second] = [&nodes.nodes[0], &nodes.nodes[1]];
    log(first, "create l --bind p/# --copies 1");
    publish(first, &[("p/1", "a"), ("p/2", "old"), ("p/2", "b")]);
    let mut client = resume(second, "panel");
    client.manual_ack();
    client.subscribe("$log/l/from/last/#", 1);
    assert_eq!(recv_payloads(&mut client, 2), ["a", "b"]);
    client.abort();
    let mut client = resume(second, "panel");
    assert_eq!(recv_payloads(&mut client, 2), ["a", "b"], "only the last record of each topic must be redelivered");
    publish(first, &[("p/1", "c")]);
    assert_eq!(recv_payloads(&mut client, 1), ["c"]);
    client.disconnect();
    publish(first, &[("p/1", "d"), ("p/1", "e")]);
    assert_eq!(recv_payloads(&mut resume(second, "panel"), 2), ["d", "e"]);
    assert_eq!(Client::v5(first.addr(), "").subscribe("$share/g/$log/l/from/last", 1), 0x8F);
}

#[test]
fn filtered_session_advances_past_unmatched_records() {
    let broker = Broker::start();
    log(&broker, "create l --bind p/#");
    let mut client = resume(&broker, "panel");
    client.subscribe("$log/l/from/earliest/p/7", 1);
    publish_numbers(&broker, "p/8", 0..3_000);
    publish(&broker, &[("p/7", "a")]);
    assert_eq!(recv_payloads(&mut client, 1), ["a"]);
    client.disconnect();
    log(&broker, "trim l --before latest");
    publish(&broker, &[("p/7", "b")]);
    let next = resume(&broker, "panel").recv();
    assert_eq!((next.text(), header(&next, "primer-skipped")), ("b".to_owned(), None));
}

/// Regression: read access to a log exposed every topic in it.
#[test]
fn reader_receives_only_authorized_topics() {
    let scratch = ScratchDir::new("logs");
    let acl = "topic $CONTROL/#\nuser root\ntopic #\ntopic $log/l\n\
               user x\ntopic read $log/l\ntopic read $dead/#\ntopic read p/x\ntopic $CONTROL/#\n";
    scratch.write("acl", acl);
    scratch.write(
        "primer.toml",
        "[access]\nallow_anonymous = true\nusers = ['root:secret', 'x:secret']\nacl_file = 'acl'",
    );
    let broker = Broker::with_args(&["-c", &scratch.arg("primer.toml")]);
    log(&broker, "create l --bind p/#");
    publish(&broker, &[("p/y", "secret"), ("p/x", "own"), ("p/y", "secret")]);
    let connect = |user: &str, filter: &str| {
        let mut client = Client::v5_with(broker.addr(), "", |connect| connect.user(user).password(b"secret"));
        assert_eq!(client.subscribe(filter, 1), 1);
        client
    };
    let mut members = Vec::new();
    for filter in ["$log/l/from/earliest", "$log/l/from/last/#", "$share/g/$log/l"] {
        let mut client = connect("x", filter);
        assert_eq!(recv_payloads(&mut client, 1), ["own"], "{filter}");
        client.expect_no_publish(SILENCE);
        members.push(client);
    }
    assert_eq!(
        recv_payloads(&mut connect("root", "$share/g/$log/l"), 2),
        ["secret"; 2],
        "records that x cannot read must stay available"
    );
    assert_eq!(members[0].subscribe("$dead/$log/l", 1), 0x87, "must be denied: dead letters can have any topic");
    for command in ["read", "last"] {
        let output = against(&broker, &format!("log {command} l --raw -u x -P secret"));
        assert_eq!((&*output.stdout, output.stderr.contains("do not have read access")), ("own\n", true));
    }
}

#[test]
fn same_group_name_with_different_filters_is_two_groups() {
    let broker = Broker::start();
    log(&broker, "create l --bind p/#");
    let [mut seven, mut eight] = ["7", "8"].map(|n| worker(&broker, &format!("$share/g/$log/l/from/earliest/p/{n}")));
    publish(&broker, &[("p/7", "a"), ("p/8", "b"), ("p/9", "c")]);
    assert_eq!([recv_payloads(&mut seven, 1), recv_payloads(&mut eight, 1)], [["a"], ["b"]]);
    let lags =
        || log(&broker, "show l")["groups"].as_array().into_iter().flatten().filter(|group| group["lag"] == 0).count();
    eventually("both groups have caught up", || lags() == 2);
    let left = log(&broker, "group rm l g --topic p/7");
    assert_eq!((&left["groups"][0]["topic"], left["groups"].get(1)), (&"p/8".into(), None));
}

#[test]
#[ignore = "slow"]
fn group_dead_letters_are_readable_from_any_node() {
    let nodes = Cluster::start_with(2, DATA);
    let [first, second] = [&nodes.nodes[0], &nodes.nodes[1]];
    log(first, "create l --bind p/# --max-deliveries 2 --lease 2s");
    publish(first, &[("p/1", "crash"), ("p/2", "bad"), ("p/3", "fails"), ("p/4", "ignored"), ("p/5", "good")]);
    let join = || worker(second, "$share/g/$ack/+/$log/l/#");
    let mut client = join();
    let mut seen = Vec::new();
    while queue_info(first, "$dead/$log/l")["messages"] != 4 {
        let Some(record) = client.recv_publish(SILENCE) else { continue };
        assert!(seen.len() < 20, "{seen:?}");
        seen.push(record.text());
        match &*record.text() {
            "crash" => std::mem::replace(&mut client, join()).abort(),
            "bad" => drop(client.publish(&record.topic, "reject no such pump", 1)),
            "fails" => drop(client.publish(&record.topic, "nack 10ms", 1)),
            "good" => drop(client.publish(&record.topic, "ack", 1)),
            _ => {}
        }
    }
    eventually("the group has caught up", || log(first, "show l")["groups"][0]["lag"] == 0);
    assert_eq!(log(second, "show l")["dead_letters"], 4);
    let mut letters: Vec<_> = worker(second, "$dead/$log/l/#").recv_publishes(4);
    letters.sort_by(|a, b| a.topic.cmp(&b.topic));
    let facts = letters
        .iter()
        .map(|letter| (&*letter.topic, header(letter, "primer-offset"), header(letter, "primer-dead-deliveries")));
    let wanted = [
        ("$dead/$log/l/p/1", 0, 2),
        ("$dead/$log/l/p/2", 1, 1),
        ("$dead/$log/l/p/3", 2, 2),
        ("$dead/$log/l/p/4", 3, 2),
    ];
    assert_eq!(facts.collect::<Vec<_>>(), wanted.map(|(topic, offset, failed)| (topic, Some(offset), Some(failed))));
}
