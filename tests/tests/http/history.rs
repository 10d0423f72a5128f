//! Charts, past alarms and incidents across a restart.

use std::{fs, path::PathBuf, thread::sleep};

use primer_harness::{Broker, Client, Launch, ScratchDir, TIMEOUT, cli::against, eventually, http::Http, peers};

use crate::http::fixture::{apply, bridge_to_nowhere, start};

fn stop(broker: &mut Broker) {
    broker.terminate();
    assert!(broker.wait(TIMEOUT).expect("the broker must stop").success());
}

fn file(broker: &Broker) -> PathBuf {
    broker.dir().join("data/HISTORY")
}

/// Waits until a metric sums to `wanted` over all points of a chart. The newest point can be up to 20 seconds old.
#[track_caller]
pub(crate) fn await_sum(http: &Http, path: &str, pointer: &str, wanted: u64) {
    let sum = || {
        let points = http.get(path);
        points.as_array().expect("points").iter().filter_map(|point| point.pointer(pointer)?.as_u64()).sum::<u64>()
    };
    for _ in 0..200 {
        if sum() == wanted {
            return;
        }
        sleep(TIMEOUT / 40);
    }
    assert_eq!(sum(), wanted, "{pointer} of {path}");
}

fn publish(broker: &Broker, client: &str, topic: &str, count: usize) {
    let mut client = Client::v5(broker.addr(), client);
    for _ in 0..count {
        client.publish(topic, "21", 1);
    }
    client.disconnect();
}

/// Starts a broker whose wall clock is set by the file `time`, in faketime notation.
fn with_clock(folder: &ScratchDir, fakes_monotonic: bool) -> (Broker, Http) {
    let broker = Launch::new()
        .env("LD_PRELOAD", &peers::faketime().to_string_lossy())
        .env("FAKETIME_TIMESTAMP_FILE", &folder.write("time", "+0").to_string_lossy())
        .env("FAKETIME_CACHE_DURATION", "1")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", if fakes_monotonic { "0" } else { "1" })
        .args(&["--data", "data"])
        .start();
    let http = Http::as_role(&broker, "administrator");
    (broker, http)
}

#[test]
#[ignore = "slow"]
fn shutdown_saves_latest_charts_alarms_and_incidents() {
    let (mut broker, http) = start();
    bridge_to_nowhere(&http);
    against(&broker, "log create records --bind x").text();
    apply(&http, r#"rule("copy", "x", |msg| { enqueue("jobs", msg); ok });"#);
    for _ in 0..10 {
        publish(&broker, "pump", "x", 1);
    }
    http.poll_until_body_contains("alarms", &["reconnects"]);
    publish(&broker, "valve", "x", 2);
    http.poll_until_body_contains("queues/jobs", &[r#""messages":12"#]);
    stop(&mut broker);
    broker.start_again();
    let http = http.to(&broker);
    http.expect("GET incidents?client=valve", 200, &["ending"]);
    http.expect("GET why?client=valve", 200, &["last connection closed"]);
    http.expect("GET alarms?activated=false", 200, &[r#"\"pump\" disconnected 10 times"#]);
    assert!(!http.send("GET alarms").body.contains("reconnects"), "old incidents must not raise an alarm");
    await_sum(&http, "charts/queue/jobs", "/counts/in", 12);
    await_sum(&http, "charts/rule/copy?latest=86400", "/counts/calls", 12);
    http.poll_until_body_contains("charts/log/records", &[r#""messages":12"#]);
    http.poll_until_body_contains("charts/bridge/x", &[r#""backlog":12"#]);
}

/// Advances the clocks by an hour twice, instead of waiting for a census and the save that follows it.
fn advance_clocks(folder: &ScratchDir, http: &Http, from_hours: u32) {
    for hours in [from_hours + 1, from_hours + 2] {
        folder.write("time", format!("+{hours}h"));
        for _ in 0..20 {
            http.expect("GET /clusterz", 200, &[]); // wakes the timers
            sleep(TIMEOUT / 100);
        }
    }
}

fn file_bytes(broker: &Broker) -> u64 {
    fs::metadata(file(broker)).map_or(0, |about| about.len())
}

#[test]
#[ignore = "needs faketime"]
fn history_is_not_written_when_idle_and_is_capped_in_flood() {
    let folder = ScratchDir::new("leap");
    let (mut broker, http) = with_clock(&folder, true);
    publish(&broker, "first", "$queue/jobs", 3);
    advance_clocks(&folder, &http, 0);
    let before = file_bytes(&broker);
    advance_clocks(&folder, &http, 2);
    assert!(before > 0 && file_bytes(&broker) == before, "an idle broker must not write history");
    (0..500).for_each(|at| publish(&broker, &format!("flood-{at}"), "x", 0));
    publish(&broker, "last", "$queue/jobs", 4);
    advance_clocks(&folder, &http, 4);
    broker.restart();
    let http = http.to(&broker);
    let saved = http.expect("GET incidents?kind=ending&limit=1000", 200, &["first", "last"]);
    assert!((1..50).contains(&saved.body.matches("flood-").count()), "{saved:?}");
    await_sum(&http, "charts/queue/jobs?latest=86400", "/counts/in", 7);
}

#[test]
#[ignore = "needs faketime"]
fn torn_history_file_is_read_and_rewritten_on_next_save() {
    let folder = ScratchDir::new("torn");
    let (mut broker, http) = with_clock(&folder, true);
    publish(&broker, "first", "$queue/jobs", 3);
    stop(&mut broker);
    let torn = [fs::read(file(&broker)).expect("the history"), b"\x40a torn record".to_vec()].concat();
    fs::write(file(&broker), torn).expect("the history");
    broker.start_again();
    let _warning = broker.wait_for_line("file is truncated or corrupt");
    publish(&broker, "second", "$queue/jobs", 4);
    advance_clocks(&folder, &http.to(&broker), 0);
    broker.restart();
    let http = http.to(&broker);
    http.expect("GET incidents?kind=ending", 200, &["first", "second"]);
    await_sum(&http, "charts/queue/jobs?latest=86400", "/counts/in", 7);
}

#[test]
#[ignore = "needs faketime"]
fn history_survives_boots_with_wrong_clock() {
    let folder = ScratchDir::new("clock");
    let (mut broker, http) = with_clock(&folder, false);
    publish(&broker, "pump", "$queue/jobs", 5);
    for time in ["@1970-01-01 00:00:10", "+20y", "+0"] {
        stop(&mut broker);
        folder.write("time", time);
        broker.start_again();
        http.to(&broker).expect("GET incidents?client=pump", 200, &["ending"]);
    }
    await_sum(&http.to(&broker), "charts/queue/jobs", "/counts/in", 5);
}

#[test]
#[ignore = "slow"]
fn busiest_queues_keep_charts_and_history_file_stays_small() {
    let (mut broker, http) = start();
    let mut client = Client::v5(broker.addr(), "c");
    for at in 0..2_000 {
        client.publish(&format!("$queue/q{at}"), "x", 0);
    }
    publish(&broker, "busy", "$queue/busy", 9);
    eventually("all queues exist", || http.get("queues?limit=1")["meta"]["count"] == 2_001);
    stop(&mut broker);
    assert!((1..8_000).contains(&file_bytes(&broker)), "{}", file_bytes(&broker));
    broker.start_again();
    await_sum(&http.to(&broker), "charts/queue/busy", "/counts/in", 9);
}
