//! Migrating queues and their groups to another broker, which must then behave exactly like the original.

use std::time::{Duration, Instant};

use primer_harness::{Broker, Client, ScratchDir};
use serde_json::{Value, json};

use crate::dump::fixture::{CommandOutput, content, durable, lines, primer, primer_with, serve, stop};
use crate::dump::queue_lines::handwritten_dump;

/// Runs `primer queue` against the broker, passing `words` followed by `more`.
#[track_caller]
fn run_queue_command(broker: &Broker, words: &str, more: &[&str]) -> CommandOutput {
    let port = broker.port().to_string();
    let words = ["queue", "-p", &port].into_iter().chain(words.split_ascii_whitespace());
    // Options must follow the subcommand.
    let words: Vec<&str> = words.collect();
    let words: Vec<&str> = [&words[..1], &words[3..], more, &words[1..3]].concat();
    primer(&words)
}

#[track_caller]
fn queue(broker: &Broker, words: &str) -> Value {
    let words = format!("{words} --json");
    run_queue_command(broker, &words, &[]).assert_success().json()
}

/// Returns the payloads that a group receives right now.
#[track_caller]
fn get_payloads(broker: &Broker, words: &str) -> Vec<String> {
    let wait = if words.contains("--wait") { "" } else { "--wait 1s" };
    let output = run_queue_command(broker, &format!("get {words} --json {wait}"), &[]);
    let messages: Value = if output.stdout.is_empty() { json!([]) } else { output.json() };
    let text = |message: &Value| {
        let headers = message["headers"].as_array().cloned().unwrap_or_default();
        let attempt = headers.iter().find(|header| header[0] == "primer-attempt").map(|header| header[1].clone());
        let text = message["text"].as_str().unwrap_or("(no text)");
        attempt.map_or_else(|| text.to_owned(), |attempt| format!("{text} #{}", attempt.as_str().unwrap_or("?")))
    };
    messages.as_array().expect("a list").iter().map(text).collect()
}

/// Returns the messages in a queue without consuming them.
#[track_caller]
fn browse_messages(broker: &Broker, name: &str) -> Vec<Value> {
    let output = run_queue_command(broker, &format!("browse {name} -n 1000 --json"), &[]);
    let page = if output.stdout.is_empty() { json!({ "messages": [] }) } else { output.json() };
    page["messages"].as_array().expect("a list").clone()
}

fn payloads(messages: &[Value]) -> Vec<&str> {
    messages.iter().map(|message| message["text"].as_str().unwrap_or("(no text)")).collect()
}

/// Creates queues in every state. Returns the time when the delayed messages were added.
fn fill(broker: &Broker) -> Instant {
    queue(broker, "create jobs --dedupe-window 1h --max-deliveries 3 --max-messages 500");
    // A group receives the messages that are queued when it is created, plus all later ones.
    assert_eq!(
        (get_payloads(broker, "jobs --wait 10ms"), get_payloads(broker, "jobs --group audit --wait 10ms")),
        (vec![], vec![])
    );
    queue(broker, "create keyed --by-key --key topic");
    queue(broker, "create once --at-most-once");
    queue(broker, "create bound --bind plant/+");
    for (n, options) in
        ["--id i-0", "--key k", "", "--priority 9 --id i-3 --ttl 1h", "", "--header a=b", ""].iter().enumerate()
    {
        queue(broker, &format!("put jobs -m job-{n} {options}"));
    }
    assert_eq!(get_payloads(broker, "jobs"), ["job-3"]);
    assert_eq!(get_payloads(broker, "jobs --reject"), ["job-0"]);
    assert_eq!(get_payloads(broker, "jobs --group audit -n 3"), ["job-3", "job-0", "job-1"]);
    assert_eq!(get_payloads(broker, "jobs --nack"), ["job-1"]);
    assert_eq!(get_payloads(broker, "jobs --nack"), ["job-1 #2"]);
    queue(broker, "put keyed -m first --topic a");
    queue(broker, "put keyed -m second --topic a");
    queue(broker, "put keyed -m other --topic b");
    assert_eq!(get_payloads(broker, "keyed --nack"), ["first"]);
    queue(broker, "put once -m 1");
    assert_eq!(get_payloads(broker, "once --nack"), ["1"]);
    queue(broker, "put once -m 2");
    queue(broker, "put stopped -m waits");
    queue(broker, "pause stopped");
    // No group exists yet, so these messages wait for the first group.
    queue(broker, "put waiting -m w-1 -m w-2");
    let mut session = durable(broker, "s");
    session.subscribe("plant/+", 1);
    session.disconnect();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    publisher.publish_retained("plant/7", "for three", 1);
    publisher.disconnect();
    let delayed_since = Instant::now();
    queue(broker, "put late -m soon --delay 4s");
    queue(broker, "put late -m never --delay 10h");
    delayed_since
}

/// Exercises the queues and returns a transcript of everything that clients observe.
fn exercise_queues(broker: &Broker, delayed_since: Instant) -> Vec<String> {
    let mut transcript = Vec::new();
    let list = queue(broker, "ls");
    let names: Vec<String> =
        list["queues"].as_array().expect("queues").iter().map(|summary| summary["name"].to_string()).collect();
    for name in &names {
        let name = name.trim_matches('"');
        let info = queue(broker, &format!("show {name}"));
        let groups = info["groups"].as_array().expect("groups").iter().map(Value::to_string);
        let definition = &info["definition"];
        let is_paused = &info["is_paused"];
        let messages = &info["messages"];
        transcript.push(format!("{name}: {messages}, {is_paused}, {definition}"));
        transcript.extend(groups);
        for mut message in browse_messages(broker, name) {
            // Each process reads the clocks independently, so the times can differ by a millisecond.
            if let (Some(due), Some(sent)) = (message["due_unix_ms"].as_u64(), message["time_unix_ms"].as_u64()) {
                message["due_unix_ms"] = json!(format!("{} s later", (due - sent + 500) / 1000));
            }
            if let Some(fields) = message.as_object_mut().filter(|fields| fields["text"] == "soon") {
                // The message may become due between two observations.
                fields.retain(|name, _| !["state", "due_unix_ms"].contains(&name.as_str()));
            }
            transcript.push(message.to_string());
        }
    }
    let mut does = |what: &str, got: Vec<String>| transcript.push(format!("{what}: {got:?}"));
    let soon = get_payloads(broker, "late --wait 1m");
    assert!(delayed_since.elapsed() >= Duration::from_secs(4), "the delayed message arrived early");
    does("soon", soon);
    queue(broker, "put jobs -m twice --id i-0");
    queue(broker, "put jobs -m new");
    does("texts", payloads(&browse_messages(broker, "jobs")).into_iter().map(str::to_owned).collect());
    does("last", vec![browse_messages(broker, "jobs").last().expect("a message")["position"].to_string()]);
    does("third", get_payloads(broker, "jobs --nack"));
    does("jobs", get_payloads(broker, "jobs -n 10"));
    does("audit", get_payloads(broker, "jobs --group audit -n 10"));
    does("empty", payloads(&browse_messages(broker, "jobs")).into_iter().map(str::to_owned).collect());
    let dead = browse_messages(broker, "jobs --dead");
    let dead = dead
        .iter()
        .map(|letter| format!("{} {} {}", letter["text"], letter["dead"]["reason"], letter["dead"]["deliveries"]));
    does("dead", dead.collect());
    does("back", vec![queue(broker, "move --dead jobs")["moved"].to_string()]);
    does("again", get_payloads(broker, "jobs -n 10"));
    for words in [
        "keyed -n 10 --nack",
        "keyed -n 10",
        "once -n 10",
        "bound",
        "waiting -n 10",
        "waiting --group second -n 10",
        "stopped",
    ] {
        does(words, get_payloads(broker, words));
    }
    queue(broker, "resume stopped");
    does("resumed", get_payloads(broker, "stopped"));
    let mut session = durable(broker, "s");
    does("session", vec![session.recv().text()]);
    transcript
}

#[test]
#[ignore = "slow"]
fn restored_queues_behave_like_originals() {
    let dir = ScratchDir::new("dump");
    let first = dir.arg("first");
    let second = dir.arg("second");
    let mut broker = serve(&first);
    let delayed_since = fill(&broker);
    broker.kill9();
    let dump = primer(&["backup", "--data", &first]).assert_success();
    primer_with(&["restore", "--data", &second, "-"], &dump.stdout).assert_success();
    primer(&["store", "check", "--data", &first]).assert_success();
    primer(&["store", "check", "--data", &second]).assert_success();
    let again = primer(&["backup", "--data", &second]).assert_success();
    for (original, other) in content(&dump.stdout).iter().zip(content(&again.stdout)) {
        assert_eq!(*original, other);
    }
    assert_eq!(content(&dump.stdout).len(), content(&again.stdout).len());
    let lines = lines(&dump.stdout);
    let end = &lines.last().expect("the dump is empty")["end"];
    assert_eq!((&end["queues"], &end["left_out"]), (&json!(8), &json!(0)), "{end}");
    let shared = lines.iter().filter(|line| line["message"]["topic"] == "plant/7").collect::<Vec<_>>();
    assert_eq!(shared.len(), 1, "a shared payload must be dumped only once");
    assert_eq!(shared[0]["message"]["to"].as_array().map(Vec::len), Some(3), "{}", shared[0]);
    // Run both brokers in parallel, because both have delayed messages pending.
    let transcript = std::thread::scope(|scope| {
        let brokers = [&first, &second].map(|data| {
            scope.spawn(move || {
                let broker = serve(data);
                let transcript = exercise_queues(&broker, delayed_since);
                stop(broker);
                transcript
            })
        });
        brokers.map(|broker| broker.join().expect("the observer thread panicked"))
    });
    for (original, other) in transcript[0].iter().zip(&transcript[1]) {
        assert_eq!(original, other);
    }
    assert_eq!(transcript[0].len(), transcript[1].len());
    let was_observed = |what: &str| transcript[1].iter().any(|line| line == what);
    for what in [
        r#"texts: ["job-1", "job-2", "job-4", "job-5", "job-6", "new"]"#,
        r#"last: ["7"]"#,
        r#"third: ["job-1 #3"]"#,
        r#"jobs: ["job-2", "job-4", "job-5", "job-6", "new"]"#,
        r#"audit: ["job-2", "job-4", "job-5", "job-6", "new"]"#,
        r#"dead: ["\"job-0\" \"rejected\" 1", "\"job-1\" \"max_deliveries\" 3"]"#,
        r#"keyed -n 10 --nack: ["first", "other"]"#, // one message per key at a time
        r#"keyed -n 10: ["first #2", "other #2", "second"]"#,
        r#"once -n 10: ["2"]"#,
        r#"waiting -n 10: ["w-1", "w-2"]"#,
        r#"stopped: []"#,
        r#"resumed: ["waits"]"#,
        r#"soon: ["soon"]"#,
        r#"session: ["for three"]"#,
    ] {
        assert!(was_observed(what), "{what} not found in {:#?}", transcript[1]);
    }
}

/// Creates the queue `jobs` with the group `default` and one other group. `default` has acknowledged the first of three
/// messages.
fn create_partly_consumed_queue(broker: &Broker, other_group: &str, of: &str) {
    assert_eq!(get_payloads(broker, "jobs --wait 10ms"), Vec::<String>::new());
    assert_eq!(get_payloads(broker, &format!("jobs --group {other_group} --wait 10ms")), Vec::<String>::new());
    queue(broker, &format!("put jobs -m {of}-0 --id id"));
    queue(broker, &format!("put jobs -m {of}-1"));
    queue(broker, &format!("put jobs -m {of}-2 --id {of}"));
    assert_eq!(get_payloads(broker, "jobs"), [format!("{of}-0")]);
    assert_eq!(get_payloads(broker, "jobs --nack"), [format!("{of}-1")]);
    assert_eq!(get_payloads(broker, "jobs --nack"), [format!("{of}-1 #2")]);
}

#[test]
#[ignore = "slow"]
fn merge_appends_dumped_messages_after_existing_ones() {
    let dir = ScratchDir::new("dump");
    let from = dir.arg("from");
    let into = dir.arg("into");
    let broker = serve(&from);
    queue(&broker, "create jobs --dedupe-window 1h --max-messages 7");
    create_partly_consumed_queue(&broker, "backup", "dump");
    queue(&broker, "create only-in-dump --max-messages 8");
    queue(&broker, "pause only-in-dump");
    // An empty queue with a group that is waiting for messages.
    queue(&broker, "put quiet -m gone");
    assert_eq!(get_payloads(&broker, "quiet --group g"), ["gone"]);
    stop(broker);
    let dump = primer(&["backup", "--data", &from]).assert_success().stdout;
    let broker = serve(&into);
    queue(&broker, "create jobs --dedupe-window 1h --max-messages 500");
    create_partly_consumed_queue(&broker, "there", "kept");
    queue(&broker, "put quiet -m waits-for-a-group");
    queue(&broker, "put only-there -m stays");
    stop(broker);
    primer_with(&["restore", "--data", &into, "-"], &dump).failed_with(&[
        "3 queues, 0 tables",
        "5 messages",
        "--merge",
    ]);
    primer_with(&["restore", "--merge", "--data", &into, "-"], &dump).assert_success();
    primer(&["store", "check", "--data", &into]).assert_success();
    let merged = primer(&["backup", "--data", &into]).assert_success().stdout;
    let merged = lines(&merged);
    let jobs = merged.iter().map(|line| &line["queue"]).find(|queue| queue["name"] == "jobs").expect("the queue");
    let groups: Vec<&Value> = jobs["groups"].as_array().expect("groups").iter().map(|group| &group["done"]).collect();
    assert_eq!(groups, [&json!([[0, 0], [3, 3]]), &Value::Null, &Value::Null], "{jobs}");
    assert_eq!(jobs["groups"][0]["deliveries"], json!([[1, 2], [4, 2]]));
    let broker = serve(&into);
    assert_eq!(
        queue(&broker, "show jobs")["definition"]["max_messages"],
        500,
        "the existing queue must keep its definition"
    );
    assert_eq!(queue(&broker, "show only-in-dump")["definition"]["max_messages"], 8);
    assert_eq!(queue(&broker, "show only-in-dump")["is_paused"], true);
    // The message identifiers from both stores are known, so the duplicates are dropped.
    for id in ["id", "dump", "kept"] {
        run_queue_command(&broker, "put jobs -m again --id", &[id]).assert_success();
    }
    let all = ["kept-0", "kept-1", "kept-2", "dump-0", "dump-1", "dump-2"];
    assert_eq!(payloads(&browse_messages(&broker, "jobs")), all);
    assert_eq!(get_payloads(&broker, "jobs -n 10"), ["kept-1 #3", "kept-2", "dump-1 #3", "dump-2"]);
    assert_eq!(get_payloads(&broker, "jobs --group there -n 10"), all);
    assert_eq!(get_payloads(&broker, "jobs --group backup -n 10"), all);
    assert!(browse_messages(&broker, "jobs").is_empty());
    assert_eq!(get_payloads(&broker, "quiet --group g -n 10"), ["waits-for-a-group"]);
    assert_eq!(get_payloads(&broker, "only-there"), ["stays"]);
    queue(&broker, "put jobs -m last");
    assert_eq!(browse_messages(&broker, "jobs")[0]["position"], 6);
    stop(broker);
}

/// A merge that would give a queue too many groups fails and changes nothing.
#[test]
fn merge_exceeding_group_limit_is_rejected() {
    let dir = ScratchDir::new("dump");
    let with_groups = |of: &str| {
        let group = |n| format!(r#"{{"name":"{of}-{n}","at_most_once":false,"by_key":false,"from":0}}"#);
        let groups = (0..40).map(group).collect::<Vec<_>>().join(",");
        let queue = format!(r#"{{"queue":{{"name":"q","paused":false,"next":0,"groups":[{groups}]}}}}"#);
        handwritten_dump(&[&queue], r#""sessions":0,"queues":1,"tables":0,"rows":0,"messages":0"#)
    };
    let data = dir.arg("data");
    primer_with(&["restore", "--data", &data, "-"], &with_groups("a")).assert_success();
    let before = primer(&["backup", "--data", &data]).assert_success().stdout;
    primer_with(&["restore", "--merge", "--data", &data, "-"], &with_groups("b")).failed_with(&["line 2", "80 groups"]);
    assert_eq!(content(&primer(&["backup", "--data", &data]).assert_success().stdout), content(&before));
    primer_with(&["restore", "--merge", "--data", &data, "-"], &with_groups("a")).assert_success();
    assert_eq!(content(&primer(&["backup", "--data", &data]).assert_success().stdout), content(&before));
}

#[test]
fn store_stats_list_queues_and_sessions() {
    let dir = ScratchDir::new("dump");
    let data = dir.arg("data");
    let broker = serve(&data);
    queue(&broker, "create empty");
    assert_eq!(get_payloads(&broker, "jobs --wait 10ms"), Vec::<String>::new());
    queue(&broker, "put jobs -m one -m two");
    let mut session = durable(&broker, "s");
    session.subscribe("t", 1);
    session.disconnect();
    Client::v5(broker.addr(), "publisher").publish("t", "for the session", 1);
    stop(broker);
    let stats = primer(&["store", "stats", "--json", "--by", "messages", "--data", &data]).assert_success().json();
    for (name, number) in [
        ("named_queues", 2),
        ("in_named_queues", 2),
        ("sessions", 1),
        ("queued", 1),
        ("messages", 3),
        ("records_damaged", 0),
    ] {
        assert_eq!(stats[name], number, "{name} in {stats}");
    }
    let largest: Vec<(&Value, &Value, &Value)> = stats["queues"]
        .as_array()
        .expect("queues")
        .iter()
        .map(|queue| (&queue["name"], &queue["messages"], &queue["groups"]))
        .collect();
    let named = json!(["queue jobs", "session s", "queue empty"]);
    assert_eq!(largest[0], (&named[0], &json!(2), &json!(1)));
    assert_eq!(largest[1], (&named[1], &json!(1), &Value::Null));
    assert_eq!(largest[2], (&named[2], &json!(0), &json!(0)));
    assert!(stats["queues"][0]["oldest_unix_ms"].as_u64().is_some_and(|unix_ms| unix_ms > 1_600_000_000_000));
    let text = String::from_utf8(primer(&["store", "stats", "--data", &data]).assert_success().stdout).expect("text");
    assert!(
        text.contains("queue jobs  1 groups, oldest message ") && text.contains("queue empty  0 groups\n"),
        "{text}"
    );
    let check = primer(&["store", "check", "--json", "--data", &data]).assert_success().json();
    assert_eq!((&check["is_intact"], &check["records_damaged"]), (&json!(true), &json!(0)));
}
