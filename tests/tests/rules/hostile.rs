//! Malicious scripts: each one fails on its own messages without affecting other clients.

use std::time::{Duration, Instant};

use primer_harness::Client;

use crate::rules::fixture::TestDir;
use crate::rules::serving::{serve, stats, until_within};

/// How long to wait for a rule to fail. A queued rule gets one second of CPU time, which takes much longer when all of
/// these rules compete for a busy machine. The broker stops the call after 50 seconds in any case.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(60);

/// Each script's name, body and expected failure reason. An empty reason matches any.
const HOSTILE_RULES: [(&str, &str, &str); 11] = [
    ("loop", "loop { }", "time"),
    (
        "map",
        "let m = #{}; let s = \"x\"; s = s.pad(500000, 'x'); let n = 0; loop { n += 1; m[`${n}`] = s + n; }",
        "size or time",
    ),
    ("padding", "let s = \"x\"; s = s.pad(100000000, 'x');", "size"),
    ("array", "let a = [1]; a.pad(100000000, 1);", "size"),
    // Whether the size limit or the time limit is hit first depends on the machine's speed.
    ("text", "let s = \"x\"; loop { s += s; }", "size or time"),
    ("doubling", "let a = [1]; loop { a = [a, a]; }", "size or time"),
    ("deep", "let a = [1]; loop { a = [[[[[[[[a]]]]]]]]; }", ""),
    ("recursion", "fn_f(0)", "depth"),
    ("storm", "loop { publish(\"storm/out\", \"x\"); }", "size or time"),
    ("pattern", "let s = \"a\"; s = s.pad(60000, 'a'); loop { regex_is_match(s, \"(a+)+$\"); }", "time"),
    ("circle", "publish(\"harm/circle\", msg); publish(\"harm/circle\", msg); ok", ""),
];

fn rules(stage: &str) -> String {
    let mut text = "fn fn_f(n) { fn_f(n + 1) + 1 }\n".to_owned();
    for (name, body, _) in HOSTILE_RULES {
        let options = if stage == "queued" {
            "may_loop: true, max_messages: 200, overflow: \"drop_oldest\""
        } else {
            "stage: \"ingress\""
        };
        text += &format!("rule(\"{name}\", \"harm/{name}\", #{{ {options} }}, |msg| {{ {body} }});\n");
    }
    text
}

fn assert_other_clients_unaffected(stage: &str, feeds: usize) {
    let folder = TestDir::with("harm.rhai", &rules(stage));
    let broker = serve(&folder);
    let mut sub = Client::v5(broker.addr(), "sub");
    sub.subscribe("good/#", 1);
    let mut victim = Client::v5(broker.addr(), "harmed");
    let mut client = Client::v5(broker.addr(), "other");
    let mut longest = Duration::ZERO;
    for round in 0..feeds {
        for (name, ..) in HOSTILE_RULES {
            // Use QoS 0, because this test doesn't depend on the acknowledgment.
            victim.publish(&format!("harm/{name}"), "x", 0);
        }
        for number in 0..20 {
            let started = Instant::now();
            assert_eq!(client.publish("good/1", format!("{round} {number}"), 1), 0);
            assert_eq!(sub.recv().text(), format!("{round} {number}"));
            longest = longest.max(started.elapsed());
        }
    }
    println!("{stage}: the longest delay for another client was {longest:?}");
    for (name, _, reason) in HOSTILE_RULES {
        if stage == "ingress" && name == "circle" {
            continue; // published messages do not pass rules of stage ingress again
        }
        until_within(FAILURE_TIMEOUT, &format!("rule {name:?} fails with reason {reason:?}"), || {
            let failures = &stats(&mut client, name)["stats"]["failures"];
            failures.as_object().is_some_and(|all| {
                all.iter().any(|(why, count)| {
                    (reason.is_empty() || reason.split(" or ").any(|expected| expected == why))
                        && count.as_u64() > Some(0)
                })
            })
        });
    }
}

#[test]
#[ignore = "slow"]
fn hostile_queued_rules_do_not_block_other_clients() {
    assert_other_clients_unaffected("queued", 20);
}

#[test]
#[ignore = "slow"]
fn hostile_ingress_rules_do_not_block_other_clients() {
    assert_other_clients_unaffected("ingress", 20);
}
