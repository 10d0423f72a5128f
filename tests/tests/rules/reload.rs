//! Replacing rules under load: no message is lost or duplicated, and the new script takes over at a single point in the
//! stream.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use primer_harness::{Client, Launch};
use serde_json::json;

use crate::rules::fixture::TestDir;
use crate::rules::serving::{ask, drain, serve, stats, until};

const VERSIONS: u64 = 12;

/// Messages per publisher after each change. This is a count rather than a duration, because a slow disk accepts few
/// messages in a fixed time.
const MESSAGES_PER_VERSION: u64 = 10;

fn script(version: u64) -> String {
    format!(
        "rule(\"stamp\", \"in/+\", |msg| {{ enqueue(\"out\", `${{msg.text}} {version}`); ok }});
         rule(\"guard\", \"in/+\", #{{ stage: \"ingress\" }}, |msg| {{ msg.text += \" {version}\"; ok }});"
    )
}

/// Publishes numbers until `is_over` is set; returns how many.
fn publish(addr: std::net::SocketAddr, id: &str, sent: &AtomicU64, is_over: &AtomicBool) -> u64 {
    let mut client = Client::v5(addr, id);
    let mut number = 0;
    while !is_over.load(Ordering::Relaxed) {
        assert_eq!(client.publish(&format!("in/{id}"), format!("{id} {number}"), 1), 0);
        number += 1;
        sent.store(number, Ordering::Relaxed);
    }
    number
}

fn reloads(change: impl Fn(u64, &TestDir, &mut Client), uses_commands: bool) {
    let folder = TestDir::with("stamp.rhai", &script(0));
    let data = TestDir::new();
    let broker = if uses_commands { Launch::new().args(&["--data", data.path()]).start() } else { serve(&folder) };
    let is_over = AtomicBool::new(false);
    let sent = [("a", AtomicU64::new(0)), ("b", AtomicU64::new(0))];
    let mut control = Client::v5(broker.addr(), "control");
    if uses_commands {
        change(0, &folder, &mut control);
    }
    let published: BTreeMap<&str, u64> = std::thread::scope(|scope| {
        let publishers: Vec<_> =
            sent.iter().map(|(id, sent)| (*id, scope.spawn(|| publish(broker.addr(), id, sent, &is_over)))).collect();
        for version in 1..=VERSIONS {
            change(version, &folder, &mut control);
            for (_, sent) in &sent {
                let enough = sent.load(Ordering::Relaxed) + MESSAGES_PER_VERSION;
                until("messages pass the new script", || sent.load(Ordering::Relaxed) >= enough);
            }
        }
        is_over.store(true, Ordering::Relaxed);
        publishers.into_iter().map(|(id, publisher)| (id, publisher.join().expect("no fault"))).collect()
    });
    // The rule may be far behind on a slow disk, so the timeout applies to each step rather than to the whole backlog.
    let mut waiting = u64::MAX;
    while waiting > 0 {
        let before = waiting;
        until("the rule makes progress", || {
            waiting = stats(&mut control, "stamp")["waiting"].as_u64().expect("a number");
            waiting < before
        });
    }
    let payloads = drain(&broker, "out");
    let all: u64 = published.values().sum();
    assert!(all > 200, "too few messages for a meaningful test: {published:?}");
    let mut last: BTreeMap<&str, (u64, [u64; 2])> = BTreeMap::new();
    for text in &payloads {
        let words: Vec<&str> = text.split(' ').collect();
        let number: Vec<u64> = words[1..].iter().map(|word| word.parse().expect("a number")).collect();
        let [number, guard, stamp] = number[..] else { panic!("{text}") };
        let (next, versions) = last.entry(words[0]).or_default();
        assert_eq!(number, *next, "lost, duplicated or out of order: {text}");
        assert!(guard >= versions[0] && stamp >= versions[1], "an old script version ran again: {text}");
        *next = number + 1;
        *versions = [guard, stamp];
    }
    for (id, count) in &published {
        assert_eq!(last[id].0, *count, "{id}");
        assert_eq!(last[id].1, [VERSIONS, VERSIONS], "{id}");
    }
    let calls = stats(&mut control, "stamp")["stats"]["calls"].as_u64();
    println!("{all} messages through {VERSIONS} versions, {calls:?} calls");
    assert_eq!(calls, Some(all));
}

/// Waits until the broker runs this version of the script.
fn await_version(version: u64, control: &mut Client) {
    until("the file is read", || {
        let text = ask(control, &json!({"command": "getScript", "name": "stamp"}))["data"]["text"].clone();
        text == script(version)
    });
}

#[test]
#[ignore = "nightly"]
fn rule_file_changes_under_load_lose_nothing() {
    reloads(
        |version, folder, control| {
            folder.put("stamp.rhai", &script(version));
            await_version(version, control);
        },
        false,
    );
}

#[test]
#[ignore = "slow"]
fn applying_scripts_under_load_loses_nothing() {
    reloads(
        |version, _, control| {
            let apply = json!({"command": "applyScript", "name": "stamp", "text": script(version)});
            let applied = ask(control, &apply);
            assert_eq!(applied["data"]["rules"], json!(["stamp", "guard"]), "{applied}");
            // An invalid script in between changes nothing.
            let wrong = "rule(\"stamp\", \"in/+\", |msg| { nothing( });";
            let wrong = json!({"command": "applyScript", "name": "stamp", "text": wrong});
            assert!(ask(control, &wrong)["error"].as_str().is_some_and(|why| why.contains("stamp.rhai:1:")));
        },
        true,
    );
}

#[test]
fn sighup_reloads_rules_directory() {
    let folder = TestDir::with("stamp.rhai", &script(0));
    let mut broker = serve(&folder);
    let mut control = Client::v5(broker.addr(), "control");
    folder.put("stamp.rhai", &script(7));
    folder.put("wrong.rhai", "rule(");
    broker.sighup();
    await_version(7, &mut control);
    let listed = ask(&mut control, &json!({"command": "listRules"}));
    let wrong =
        listed["data"]["scripts"].as_array().and_then(|all| all.iter().find(|entry| entry["name"] == "wrong.rhai"));
    assert!(
        wrong.is_some_and(|entry| entry["error"].as_str().is_some_and(|why| why.contains("wrong.rhai:1:"))),
        "{listed}"
    );
    assert_eq!(control.publish("in/x", "x 0", 1), 0);
    assert_eq!(drain(&broker, "out"), ["x 0 7 7"]);
}
