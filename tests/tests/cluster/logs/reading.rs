//! MQTT clients using a log on a standalone broker.

use primer_harness::{
    Broker, Client, SILENCE, ScratchDir,
    wire::{self, prop},
};

use super::{DUPLICATE, header, is_redelivered, log, numbered, produce, records};
use crate::cluster::fixture::{DATA, eventually, expect_numbers, publish_numbers, resume, subscribe_and_leave, worker};

#[test]
fn configured_log_captures_topics_and_reads_from_any_position() {
    let scratch = ScratchDir::new("logs");
    scratch.write("primer.toml", "[logs.l]\nbind = ['plant/+/t', 'plant/#']\nmax_age = '30d'\nmax_bytes = '10M'");
    let mut broker = Broker::with_args(&["-c", &scratch.arg("primer.toml")]);
    publish_numbers(&broker, "plant/1/t", 0..5);
    for (filter, first) in [
        ("$log/l/from/earliest", 0),
        ("$stream/l/from/3", 3),
        ("$log/l/from/1h", 0),
        ("$log/l/from/2020-01-01T00:00:00Z", 0),
    ] {
        let mut old = Client::v311(broker.addr(), "old");
        assert_eq!(old.subscribe(filter, 2), 1);
        expect_numbers(&mut old, first..5);
    }
    let mut latest = worker(&broker, "$log/l/#");
    let mut future = worker(&broker, "$log/l/from/2999-01-01");
    std::thread::sleep(SILENCE / 10); // the next record has a later time
    publish_numbers(&broker, "plant/2/t", 5..6);
    let message = latest.recv();
    assert_eq!((&*message.topic, header(&message, "primer-offset")), ("$log/l/plant/2/t", Some(5)));
    let micros = (header(&message, "primer-time").expect("a time") * 1000).to_string();
    for (name, start, first) in [("from", "2", 2), ("stream-offset", "earliest", 0), ("stream-offset", &micros, 5)] {
        let mut client = Client::v5(broker.addr(), "");
        assert_eq!(client.subscribe_with(&[("$log/l", 0)], &[prop::user_property(name, start)]), [0]);
        expect_numbers(&mut client, first..6);
    }
    future.expect_no_publish_before_ping();

    scratch.write("primer.toml", "[logs.l]\nbind = ['other']\nmax_age = 'never'");
    broker.sighup_and_wait_for("setting=logs.l change=changed bind, max_age");
    publish_numbers(&broker, "other", 6..7);
    expect_numbers(&mut latest, 6..7);
    eventually("the definition has changed", || log(&broker, "show l")["definition"]["max_age"] == "never");
}

#[test]
fn invalid_or_unauthorized_log_requests_are_rejected() {
    let scratch = ScratchDir::new("logs");
    scratch.write("acl", "topic $CONTROL/#\ntopic $log/#\ntopic $stream/#\ntopic $queue/#\ntopic deny $log/secret\n");
    let broker = primer_harness::Launch::new().env("PRIMER_ACCESS__ACL_FILE", &scratch.arg("acl")).start();
    ["create l", "create secret"].iter().for_each(|words| drop(log(&broker, words)));
    let mut client = Client::v5(broker.addr(), "");
    for (topic, code) in [("$log/none", 0x90), ("$stream/secret", 0x87), ("$queue/$outbox/l", 0x90), ("$stream/l", 0)] {
        assert_eq!(client.publish(topic, "x", 2), code, "{topic}");
    }
    assert_eq!(client.publish_with("$log/l", "x", 1, &[prop::user_property("primer-producer", "p")]), 0x99);
    for (filter, code) in [
        ("$log/none", 0x8F),
        ("$log/#", 0x8F),
        ("$log/l/from/then", 0x8F),
        ("$stream/secret/from/0", 0x87),
        ("$share/g/$log/secret", 0x87),
    ] {
        assert_eq!(client.subscribe(filter, 1), code, "{filter}");
    }
    assert_eq!(client.subscribe_with(&[("$log/l", 1)], &[prop::user_property("from", "then")]), [0x8F]);
    client.subscribe("$log/l", 1);
    client.publish_with(
        "$log/l",
        "forged",
        1,
        &[prop::user_property("primer-skipped", "9"), prop::user_property("own", "7")],
    );
    let forged = client.recv();
    assert_eq!(["primer-skipped", "own"].map(|name| header(&forged, name)), [None, Some(7)]);
}

#[test]
#[ignore = "slow"]
fn session_tracks_log_position_without_queuing_messages() {
    let mut broker = Broker::with_args(&["--data", "data", "--set", "sessions.max_queued_messages=10"]);
    log(&broker, "create l");
    publish_numbers(&broker, "$log/l", 0..1);
    subscribe_and_leave(&broker, "reader", "$log/l");
    publish_numbers(&broker, "$log/l", 1..3_000);
    broker.kill9();
    broker.start_again();
    let mut reader = resume(&broker, "reader");
    expect_numbers(&mut reader, 1..3_000);
    reader.manual_ack();
    publish_numbers(&broker, "$log/l", 3_000..3_003);
    let three = reader.recv_publishes(3);
    reader.ack(&three[0]);
    reader.disconnect();
    broker.terminate();
    assert!(broker.wait(primer_harness::TIMEOUT).is_some());
    broker.start_again();
    let mut reader = resume(&broker, "reader");
    reader.subscribe_with(&[("$log/l", 1)], &[prop::user_property("from", "earliest")]);
    expect_numbers(&mut reader, 3_001..3_003);
    reader.expect_no_publish(SILENCE);
    reader.disconnect();

    publish_numbers(&broker, "$log/l", 3_003..3_010);
    log(&broker, "trim l --before 3009");
    let mut reader = resume(&broker, "reader");
    reader.manual_ack();
    assert_eq!(header(&reader.recv(), "primer-skipped"), Some(6));
    reader.disconnect();
    let mut reader = resume(&broker, "reader");
    assert_eq!(header(&reader.recv(), "primer-skipped"), Some(6));
    log(&broker, "rm l");
    log(&broker, "create l");
    publish_numbers(&broker, "$log/l", 0..2);
    expect_numbers(&mut reader, 0..2);
}

#[test]
#[ignore = "slow"]
fn deduplication_and_group_state_survive_crash() {
    let mut broker = Broker::with_args(DATA);
    log(&broker, "create l");
    assert_eq!([0, 1, 1, 0].map(|number| produce(&broker, number)), [0, 0, DUPLICATE, DUPLICATE]);
    let mut member = Client::v5_with(broker.addr(), "", |connect| connect.props(&[prop::prefetch(2)]));
    member.manual_ack();
    member.subscribe("$share/g/$log/l", 1);
    let two = member.recv_publishes(2);
    member.ack(&two[1]);
    eventually("the acknowledgement is committed", || log(&broker, "group ls l")["groups"][0]["lag"] == 1);
    broker.kill9();
    broker.start_again();
    let mut member = worker(&broker, "$share/g/$log/l");
    let again = member.recv();
    assert_eq!((&*again.text(), is_redelivered(&again)), ("0", true));
    assert_eq!([1, 2].map(|number| produce(&broker, number)), [DUPLICATE, 0]);
    expect_numbers(&mut member, 2..3);
    assert_eq!(records(&broker), numbered(0..3));
    eventually("all records are acknowledged", || log(&broker, "group ls l")["groups"][0]["lag"] == 0);
    log(&broker, "group reset l g --to 1");
    expect_numbers(&mut member, 1..3);
}

#[test]
#[ignore = "slow"]
fn stalled_reader_loses_nothing_during_qos_0_flood() {
    const COUNT: u32 = 30_000;
    let broker = Broker::with_args(&["--data", "data", "--memory-limit", "32M"]);
    log(&broker, "create l --bind t");
    let mut reader = Client::v5(broker.addr(), "reader");
    let mut publisher = Client::v5(broker.addr(), "publisher");
    reader.subscribe("$log/l", 0);
    for number in 0..COUNT {
        publisher.send(&wire::publish(publisher.version(), "t", format!("{number:1000}").as_bytes()).build());
    }
    (0..COUNT).for_each(|number| assert_eq!(reader.recv().text().trim(), number.to_string()));
}

#[test]
#[ignore = "slow"]
fn rules_append_to_and_consume_from_logs() {
    let broker = Broker::with_args(DATA);
    let scratch = ScratchDir::new("logs");
    ["create raw", "create l", "create parts --bind part"].iter().for_each(|words| drop(log(&broker, words)));
    publish_numbers(&broker, "$log/raw", 0..3_000);
    let script = r#"
        rule("in", "t", #{stage: "ingress"}, |msg| { append("raw", msg); publish("part", msg); publish("part", msg) });
        rule("copy", "log raw", |msg| { if `${msg.position}` == msg.text { append("l", msg); } });
    "#;
    scratch.write("r.rhai", script);
    crate::cluster::fixture::json(&broker, &["rule", "apply", &scratch.arg("r.rhai")]);
    let producer = [prop::user_property("primer-producer", "p"), prop::user_property("primer-seq", "1")];
    assert_eq!(Client::v5(broker.addr(), "").publish_with("t", "3000", 1, &producer), 0);
    expect_numbers(&mut worker(&broker, "$log/l/from/0"), 0..3_001);
    assert_eq!(log(&broker, "show parts")["messages"], 2, "outputs of the same input must not be deduplicated");
}

/// Regression: any client could send a high sequence number under another client's producer ID, and that producer's
/// records were then dropped as duplicates.
#[test]
fn producer_ids_are_scoped_per_user() {
    let broker = Broker::start();
    log(&broker, "create l");
    let headers = [prop::user_property("primer-producer", "p"), prop::user_property("primer-seq", "99")];
    Client::v5_with(broker.addr(), "", |connect| connect.user("mallory")).publish_with("$log/l", "0", 1, &headers);
    produce(&broker, 1);
    assert_eq!(records(&broker), numbered(0..2));
}
