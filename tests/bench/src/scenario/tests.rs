//! Tests for each scenario's plans and for option validation errors.

use super::{plans::stages, *};
use crate::{
    client::{ClientPlan, ExpectedMessages, PublishPlan},
    frame::Topics,
    stage::{End, Stage},
    track::Sent,
};

fn load(scenario: Scenario, publishers: u32, subscribers: u32) -> Load {
    Load { publishers, subscribers, progress: false, ..Load::new(scenario) }
}

/// Returns the only stage of a single-stage workload.
fn stage(load: &Load) -> Stage {
    let mut stages = stages(load, 0xAB);
    assert_eq!((stages.len(), stages[0].1), (1, Part::Measured));
    stages.remove(0).0
}

fn publishers(stage: &Stage) -> Vec<&PublishPlan> {
    stage.clients.iter().filter_map(|client| client.publish.as_ref()).collect()
}

fn subscribers(stage: &Stage) -> Vec<&ClientPlan> {
    stage.clients.iter().filter(|client| !client.subscribe.is_empty()).collect()
}

fn filters(stage: &Stage) -> Vec<&str> {
    subscribers(stage)
        .into_iter()
        .flat_map(|client| client.subscribe.iter().map(|(filter, _)| filter.as_str()))
        .collect()
}

fn topics<'s>(stage: &'s Stage) -> Vec<&'s str> {
    let name = |publish: &&'s PublishPlan| match &publish.topics {
        Topics::One(topic) => topic.as_str(),
        Topics::Numbered { .. } => "numbered",
    };
    publishers(stage).iter().map(name).collect()
}

fn expected(client: &ClientPlan) -> std::ops::Range<u32> {
    match &client.expects {
        ExpectedMessages::All(range) | ExpectedMessages::Part(range) => range.clone(),
        ExpectedMessages::Nothing | ExpectedMessages::Others => 0..0,
    }
}

#[test]
fn subscribers_connect_before_publishers() {
    for scenario in [Scenario::P2p, Scenario::FanIn, Scenario::FanOut, Scenario::Shared, Scenario::Wildcard] {
        for client in stage(&load(scenario, 2, 2)).clients {
            assert_eq!(client.wave, usize::from(client.publish.is_some()), "{scenario:?} {}", client.id);
        }
    }
}

#[test]
fn client_ids_are_unique_and_valid_for_mqtt_31() {
    let stage = stage(&load(Scenario::P2p, 3, 3));
    let mut ids: Vec<&str> = stage.clients.iter().map(|client| client.id.as_str()).collect();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 6);
    let longest = self::stage(&load(Scenario::Conn, 0, 12_000)).clients.iter().map(|client| client.id.len()).max();
    assert!(longest.unwrap() <= 23, "{longest:?}");
}

#[test]
fn each_pair_has_its_own_topic() {
    let stage = stage(&load(Scenario::P2p, 2, 2));
    assert_eq!(filters(&stage), ["bench/000000ab/0", "bench/000000ab/1"]);
    assert_eq!(topics(&stage), filters(&stage));
    assert_eq!(subscribers(&stage).into_iter().map(expected).collect::<Vec<_>>(), [0..1, 1..2]);
    assert!(publishers(&stage).iter().all(|publish| publish.fan == 1 && !publish.retain));
}

#[test]
fn fan_in_and_fan_out_plans_have_expected_clients() {
    let fan_in = stage(&load(Scenario::FanIn, 3, 1));
    assert_eq!((filters(&fan_in), topics(&fan_in).len()), (vec!["bench/000000ab/#"], 3));
    assert_eq!(expected(subscribers(&fan_in)[0]), 0..3);
    let fan_out = stage(&load(Scenario::FanOut, 1, 4));
    assert_eq!((subscribers(&fan_out).len(), publishers(&fan_out)[0].fan), (4, 4));
}

#[test]
fn share_group_runs_on_one_worker_and_delivers_once() {
    let stage = stage(&Load { topic: Some("x".to_owned()), ..load(Scenario::Shared, 2, 3) });
    assert_eq!(filters(&stage), ["$share/bench/x/#"; 3]);
    assert!(subscribers(&stage).iter().all(|client| client.worker == 0 && expected(client) == (0..2)));
    assert!(publishers(&stage).iter().all(|publish| publish.fan == 1));
}

#[test]
fn pub_and_sub_topics_expand_client_number() {
    let topic = |topic: &str| Some(topic.to_owned());
    let alone = stage(&Load { topic: topic("a/%i/b"), retain: true, ..load(Scenario::Pub, 2, 0) });
    assert_eq!(topics(&alone), ["a/0/b", "a/1/b"]);
    assert!(publishers(&alone).iter().all(|publish| publish.retain && publish.fan == 0));
    let listeners = stage(&Load { topic: topic("a/+/b"), ..load(Scenario::Sub, 0, 2) });
    assert_eq!(filters(&listeners), ["a/+/b", "a/+/b"]);
    assert_eq!(filters(&stage(&load(Scenario::Sub, 0, 2))), topics(&stage(&load(Scenario::Pub, 2, 0))), "they meet");
}

#[test]
fn all_wildcard_filters_are_distributed() {
    let stage = stage(&Load { messages: 10, ..load(Scenario::Wildcard, 3, 3) });
    assert_eq!(subscribers(&stage).iter().map(|client| client.subscribe.len()).collect::<Vec<_>>(), [3, 3, 4]);
    let mut all = filters(&stage);
    all.dedup();
    assert_eq!((all.len(), all[9]), (10, "bench/000000ab/+/000009/#"));
    let of = |publish: &&PublishPlan| match publish.topics {
        Topics::Numbered { first, count, .. } => (first, count),
        Topics::One(_) => (0, 0),
    };
    assert_eq!(publishers(&stage).iter().map(of).collect::<Vec<_>>(), [(0, 3), (3, 3), (6, 4)]);
}

#[test]
fn retained_scenario_fills_reads_and_clears() {
    let stages = stages(&Load { messages: 5, ..load(Scenario::Retained, 3, 2) }, 0xAB);
    let [(fill, Part::Prepare), (read, Part::Measured), (clear, Part::Clear)] = &stages[..] else {
        panic!("{stages:?}")
    };
    let counts = |stage: &Stage| publishers(stage).iter().map(|publish| publish.messages.unwrap()).collect::<Vec<_>>();
    assert_eq!((counts(fill), counts(clear)), (vec![1, 2, 2], vec![1, 2, 2]), "5 messages across 3 publishers");
    assert!(publishers(fill).iter().all(|publish| publish.retain && publish.qos == QoS::AtLeastOnce));
    assert!(publishers(clear).iter().all(|publish| publish.retain && publish.payload_bytes == 0));
    assert!(matches!(read.end, End::Received(10)));
    assert_eq!(
        read.sent_before,
        [1, 2, 2].map(|messages| Sent { messages, refused: 0 }),
        "sent counts are needed to detect losses"
    );
}

#[test]
fn more_publishers_than_messages_is_allowed() {
    for scenario in [Scenario::Retained, Scenario::Backlog] {
        let load = Load { messages: 2, qos: QoS::AtLeastOnce, ..load(scenario, 5, 1) };
        assert!(load.check().is_ok());
        let stages = stages(&load, 1);
        let fill = stages.iter().find(|(stage, _)| stage.name == "fill").unwrap();
        let sum: u64 = publishers(&fill.0).iter().map(|publish| publish.messages.unwrap()).sum();
        assert_eq!(sum, 2);
    }
}

#[test]
fn backlog_session_is_resumed_then_cleared() {
    let stages = stages(&Load { messages: 9, ..load(Scenario::Backlog, 2, 1) }, 0xAB);
    let names: Vec<_> = stages.iter().map(|(stage, part)| (stage.name, *part)).collect();
    let parts = [Part::Prepare, Part::Prepare, Part::Measured, Part::Clear];
    assert_eq!(names, ["subscribe", "fill", "backlog", "clear"].into_iter().zip(parts).collect::<Vec<_>>());
    let [sleep, _, wake, clear] = [0, 1, 2, 3].map(|at| &stages[at].0.clients[0]);
    assert!(sleep.id == wake.id && wake.id == clear.id);
    assert_eq!([sleep.clean, wake.clean, clear.clean], [false, false, true]);
    assert!(sleep.session_expiry_s > 0 && clear.session_expiry_s == 0);
    assert!(wake.subscribe.is_empty() && expected(wake) == (0..2));
}

#[test]
fn offline_session_is_created_first_and_cleared_last() {
    let stages = stages(&load(Scenario::Away, 3, 1), 0xAB);
    let names: Vec<_> = stages.iter().map(|(stage, part)| (stage.name, *part)).collect();
    assert_eq!(names, [("subscribe", Part::Prepare), ("away", Part::Measured), ("clear", Part::Clear)]);
    let [sleep, _, clear] = [0, 1, 2].map(|at| &stages[at].0.clients[0]);
    assert!(sleep.id == clear.id && !sleep.clean && clear.clean);
    assert_eq!(publishers(&stages[1].0).len(), 3);
}

#[test]
fn undelivered_limit_defaults_to_window() {
    let fan_in = Load { rhythm: LoopMode::Closed { window: 40 }, ..load(Scenario::FanIn, 2, 1) };
    assert_eq!(stage(&fan_in).window, 40);
    assert_eq!(stage(&Load { undelivered: Some(80), ..fan_in }).window, 80);
}

#[test]
fn invalid_options_are_rejected_with_clear_messages() {
    let refused = |load: Load| load.check().map_or_else(|error| error.to_string(), |()| "accepted".to_owned());
    let p2p = || load(Scenario::P2p, 2, 2);
    let text = |text: &str| Some(text.to_owned());
    for (load, words) in [
        (Load { publishers: 0, ..p2p() }, "at least one publisher"),
        (Load { publishers: 3, ..p2p() }, "as many publishers as subscribers"),
        (load(Scenario::Sub, 0, 0), "at least one subscriber"),
        (Load { publishers: 600_000, subscribers: 600_000, ..p2p() }, "at most 1000000"),
        (Load { payload_bytes: 27, ..p2p() }, "at least 28"),
        (Load { payload_format: PayloadFormat::Json, payload_bytes: 82, ..p2p() }, "at least 83"),
        (Load { undelivered: Some(0), ..p2p() }, "`--undelivered` must be between 1 and 16384"),
        (Load { payload_bytes: 1 << 30, ..p2p() }, "at most"),
        (Load { messages: 0, ..load(Scenario::Retained, 1, 1) }, "between 1 and 1000000"),
        (Load { messages: 1, ..load(Scenario::Wildcard, 2, 2) }, "at least one filter"),
        (Load { qos: QoS::AtMostOnce, ..load(Scenario::Backlog, 1, 1) }, "QoS must be 1 or 2"),
        (Load { qos: QoS::AtMostOnce, ..load(Scenario::Away, 1, 1) }, "QoS must be 1 or 2"),
        (Load { threads: 0, ..p2p() }, "between 1 and 64"),
        (Load { duration: Duration::ZERO, ..p2p() }, "`--duration` must be greater than 0"),
        (Load { connect_rate: f64::NAN, ..p2p() }, "connection rate"),
        (Load { rhythm: LoopMode::Closed { window: 0 }, ..p2p() }, "between 1 and 16384"),
        (Load { rhythm: LoopMode::Closed { window: 16_385 }, ..p2p() }, "between 1 and 16384"),
        (Load { rhythm: LoopMode::Open { rate: 0.0 }, ..p2p() }, "greater than 0"),
        (Load { rhythm: LoopMode::Open { rate: f64::INFINITY }, ..p2p() }, "at most"),
        (Load { rhythm: LoopMode::Open { rate: f64::NAN }, ..p2p() }, "greater than 0"),
        (Load { topic: text(""), ..p2p() }, "topic must not be empty"),
        (Load { topic: text("a/+"), ..p2p() }, "wildcard"),
        (Load { topic: text("a/%i"), ..p2p() }, "only supported by `pub` and `sub`"),
        (Load { topic: text("a\0b"), ..p2p() }, "NUL"),
        (Load { topic: Some("a".repeat(60_001)), ..p2p() }, "at most 60000"),
        (Load { filter: text("#"), ..p2p() }, "only supported by `retained`"),
        (Load { retain: true, ..p2p() }, "`--retain` is only supported by `pub`"),
        (Load { password: text("p"), ..p2p() }, "without a username"),
    ] {
        let said = refused(load);
        assert!(said.contains(words), "{said:?} does not contain {words:?}");
    }
    assert_eq!(refused(Load { password: text("p"), version: Version::V5, ..p2p() }), "accepted");
    for scenario in [Scenario::Conn, Scenario::Pub, Scenario::Retained, Scenario::Backlog, Scenario::Wildcard] {
        assert_eq!(refused(Load::new(scenario)), "accepted", "{scenario:?}");
    }
}

#[test]
fn errors_name_missing_host_or_process() {
    let failed = |load: Load| run(&load).unwrap_err().to_string();
    let quick = || Load { duration: Duration::from_millis(1), ..load(Scenario::P2p, 1, 1) };
    let host = "no such host".to_owned();
    assert_eq!(failed(Load { host, ..quick() }), "failed to resolve host \"no such host\"");
    assert!(failed(Load { pids: vec![u32::MAX], ..quick() }).contains("usage of process 4294967295"));
    let nobody = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let refused = failed(Load { port: nobody.port(), ..quick() });
    assert!(refused.contains("of 2 clients failed; first error: failed to connect to"), "{refused}");
    assert!(refused.contains("refused"), "{refused}");
}
