//! Handwritten queue lines in a dump: invalid lines are reported, and valid lines are restored.

use primer_harness::ScratchDir;

use crate::dump::faults::{crc32c, refused};
use crate::dump::fixture::{content, durable, primer, primer_with, serve, stop};

/// Builds a dump from a header, the `body` lines, and an end line with the given counts.
pub(crate) fn handwritten_dump(body: &[&str], end: &str) -> Vec<u8> {
    let header = r#"{"primer_dump":{"format":8,"program":"0","time":"","incarnation":0}}"#;
    let body = [&[header], body].concat().join("\n") + "\n";
    let crc = crc32c(body.as_bytes());
    format!(r#"{body}{{"end":{{{end},"left_out":0,"crc32c":"{crc:08x}"}}}}"#).into_bytes()
}

#[test]
#[ignore = "slow"]
fn invalid_queue_lines_are_reported_with_line_number() {
    let dir = ScratchDir::new("dump");
    let jobs = r#"{"queue":{"name":"jobs","paused":false,"next":0,"groups":[]}}"#;
    let group = r#"{"name":"g","at_most_once":false,"by_key":false,"from":0}"#;
    let with_group = |groups: &str| jobs.replace("\"groups\":[]", &format!("\"groups\":[{groups}]"));
    let to = |dir: &str| {
        format!(r#"{{"message":{{"sequence":1,"topic":"t","payload":"","to":[{{"queue":{{"name":"jobs",{dir}}}}}]}}}}"#)
    };
    let message = to(r#""position":0,"priority":4,"published_unix_ms":1"#);
    let many: Vec<String> = (0..65).map(|n| group.replace("\"g\"", &format!("\"g{n}\""))).collect();
    for (lines, expected) in [
        (vec![jobs.replace("\"next\"", "\"color\":1,\"next\"")], vec!["line 2", "unknown field `color`"]),
        (vec![with_group(&group.replace("\"from\"", "\"color\":1,\"from\""))], vec!["line 2", "unknown field `color`"]),
        (vec![jobs.replace("\"paused\":false,", "")], vec!["line 2", "missing field `paused`"]),
        (vec![jobs.replace("\"jobs\"", "\"a//b\"")], vec!["line 2", "\"a//b\"", "invalid queue name"]),
        (vec![jobs.to_owned(), jobs.to_owned()], vec!["line 3", "duplicate queue \"jobs\"", "unique"]),
        (vec![with_group(&format!("{group},{group}"))], vec!["line 2", "duplicate group \"g\""]),
        (vec![with_group(&many.join(","))], vec!["line 2", "65 groups", "at most 64"]),
        (vec![with_group(&group.replace("0}", "0,\"done\":[[7,3]]}"))], vec!["line 2", "ends before it starts"]),
        (vec![jobs.replace("\"next\":0", "\"next\":4611686018427387904")], vec!["line 2", "below 2^62"]),
        (
            vec![jobs.replace("\"paused\"", "\"definition\":{\"priority\":10},\"paused\"")],
            vec!["line 2", "priority", "between 0 and 9"],
        ),
        (
            vec![jobs.replace("\"paused\"", "\"definition\":{\"what\":10},\"paused\"")],
            vec!["line 2", "unknown field `what`"],
        ),
        (vec![message.clone()], vec!["line 2", "unknown queue \"jobs\"", "expected the queue to be defined"]),
        (vec![jobs.to_owned(), message.clone(), message.clone()], vec!["line 4", "duplicate message at position 0"]),
        (vec![jobs.to_owned(), message.replace("4,", "10,")], vec!["line 3", "priority 10", "0 to 9"]),
        (vec![jobs.to_owned(), message.replace("1}", "1,\"color\":1}")], vec!["line 3", "unknown field `color`"]),
        (vec![jobs.to_owned(), message.replace("1}", "1,\"key\":7}")], vec!["line 3", "a string or {\"base64\""]),
        (
            vec![
                jobs.to_owned(),
                to(concat!(
                    r#""position":0,"priority":4,"published_unix_ms":1,"dead":{"queue":"q","group":"","#,
                    r#""reason":"bored","deliveries":1,"died_unix_ms":1}"#
                )),
            ],
            vec!["line 3", "reason \"bored\"", "`rejected`"],
        ),
    ] {
        let lines: Vec<&str> = lines.iter().map(|line| &**line).collect();
        refused(
            &dir,
            &handwritten_dump(&lines, r#""sessions":0,"queues":0,"tables":0,"rows":0,"messages":0"#),
            &expected,
        );
    }
    let wrong = r#""sessions":0,"queues":2,"tables":0,"rows":0,"messages":0"#;
    let none = r#""sessions":0,"messages":0"#;
    refused(&dir, &handwritten_dump(&[jobs], wrong), &["is corrupt", "queues is 1", "expected 2"]);
    refused(&dir, &handwritten_dump(&[jobs], none), &["line 3", "missing field `queues`"]);
}

#[test]
fn third_party_dump_is_restored() {
    let dir = ScratchDir::new("dump");
    let lines = [
        r#"{"session":{"client_id":"s","expiry_s":null,"gone_unix_ms":1,"subscriptions":{}}}"#,
        concat!(
            r#"{"message":{"sequence":7,"topic":"t","payload":"b2xk","to":["#,
            r#"{"session":{"client_id":"s","position":3,"qos":1,"retain":false}},"#,
            r#"{"retained":{"position":0,"qos":1}}]}}"#
        ),
    ];
    let dump = handwritten_dump(&lines, r#""sessions":1,"queues":0,"tables":0,"rows":0,"messages":1"#);
    let data = dir.arg("data");
    primer_with(&["restore", "--data", &data, "-"], &dump).assert_success();
    assert_eq!(content(&primer(&["backup", "--data", &data]).assert_success().stdout), content(&dump));
    let broker = serve(&data);
    assert_eq!(durable(&broker, "s").recv().text(), "old");
    stop(broker);
}

/// Binary keys and identifiers, and a group that started late, survive a restore followed by a dump.
#[test]
fn binary_keys_and_late_groups_round_trip() {
    let dir = ScratchDir::new("dump");
    let queue = concat!(
        r#"{"queue":{"name":"q","paused":true,"next":9,"groups":[{"name":"g","at_most_once":true,"by_key":true,"#,
        r#""from":4,"done":[[6,6]],"deliveries":[[5,3]]}],"#,
        r#""ids":[{"id":"a","until_unix_ms":99,"position":2},"#,
        r#"{"id":{"base64":"/w=="},"until_unix_ms":7,"position":5}]}}"#,
    );
    let message = |position: u64, more: &str| {
        let dir = format!(r#""name":"q","position":{position},"priority":0,"published_unix_ms":5{more}"#);
        format!(r#"{{"message":{{"sequence":1,"topic":"t","payload":"","to":[{{"queue":{{{dir}}}}}]}}}}"#)
    };
    let third = message(3, "");
    let sixth = message(6, r#","id":"a""#);
    let fifth = message(5, r#","key":{"base64":"/w=="}"#);
    let dump = handwritten_dump(
        &[queue, &third, &sixth, &fifth],
        r#""sessions":0,"queues":1,"tables":0,"rows":0,"messages":3"#,
    );
    let data = dir.arg("data");
    let other = dir.arg("other");
    primer_with(&["restore", "--data", &data, "-"], &dump).assert_success();
    let again = primer(&["backup", "--data", &data]).assert_success().stdout;
    assert_eq!(content(&again), content(&dump));
    // A store that contains only a queue doesn't count as empty, because a restore would lose the queue.
    let nothing = handwritten_dump(
        &[&queue.replace("true,\"next", "false,\"next")],
        r#""sessions":0,"queues":1,"tables":0,"rows":0,"messages":0"#,
    );
    primer_with(&["restore", "--data", &other, "-"], &nothing).assert_success();
    primer_with(&["restore", "--data", &other, "-"], &dump)
        .failed_with(&["0 sessions, 1 queue, 0 tables, 0 device rows, 0 messages"]);
}
