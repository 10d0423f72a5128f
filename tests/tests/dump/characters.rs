//! Tests of control characters in topics and identifiers, which earlier versions accepted and clients refuse.

use primer_harness::{Client, ScratchDir};

use crate::dump::fixture::{primer_with, serve, stop};
use crate::dump::queue_lines::made_up;

/// A single retained message whose topic contained a tab made clients with mosquitto's library reconnect forever.
/// `primer restore` replaces the control character with U+FFFD and reports the replacement. No message is lost.
#[test]
fn a_topic_with_a_control_character_is_restored_as_clients_take_it() {
    let place = ScratchDir::new("dump");
    let options = r#""qos":1,"no_local":false,"retain_as_published":false,"retain_handling":0"#;
    let session = format!(r#"{{"session":{{"client_id":"s","subscriptions":[{{"filter":"a\tb",{options}}}]}}}}"#);
    let message = |topic: &str, position: u32| {
        let to = format!(r#"[{{"retained":{{"position":{position},"qos":1}}}}]"#);
        let what = format!(r#""topic":"{topic}","properties":{{"user":[["k","1\n2"]]}},"payload":"eA==""#);
        format!(r#"{{"message":{{"sequence":{position},{what},"to":{to}}}}}"#)
    };
    let lines = [session, message(r"a\tb", 1), message("plain", 2)];
    let lines: Vec<&str> = lines.iter().map(|line| &**line).collect();
    let dump = made_up(2, &lines, r#""sessions":1,"queues":0,"messages":2"#);
    let data = place.arg("data");
    let restored = primer_with(&["restore", "--data", &data, "-"], &dump).good();
    let told = "2 topics had control characters";
    assert!(restored.stderr.contains(told) && restored.stderr.contains(r#""a\tb""#), "{}", restored.stderr);

    let broker = serve(&data);
    let mut client = Client::v5(broker.addr(), "reader");
    client.subscribe("#", 1);
    let got = client.recv_publishes(2);
    let topics: Vec<&str> = got.iter().map(|message| &*message.topic).collect();
    assert_eq!(topics, ["a\u{fffd}b", "plain"]);
    assert!(got.iter().all(|message| format!("{:?}", message.props).contains("1\u{fffd}2")), "{got:?}");
    drop(client);
    stop(broker);
}
