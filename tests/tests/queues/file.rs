//! Queue definitions in a file: `primer serve --queues FILE`.

use primer_harness::{Broker, Launch, ScratchDir};
use serde_json::json;

use crate::queues::fixture::queue;

#[test]
fn queues_use_definitions_from_file() {
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/../config/queues.toml");
    let broker = Broker::with_args(&["--queues", sample]);
    let list = queue(&broker, "ls --json", &[]).json();
    let names: Vec<&str> =
        list["queues"].as_array().expect("queues").iter().filter_map(|it| it["name"].as_str()).collect();
    assert_eq!(names, ["jobs", "readings"], "patterns without wildcards must create queues at startup");
    queue(&broker, "put plant/7/alarms -m fire --header device=d", &[]).text();
    let info = queue(&broker, "show plant/7/alarms --json", &[]).json();
    assert_eq!((&info["definition"]["by_key"], &info["definition"]["ttl"]), (&json!(true), &json!("7d")));
    assert_eq!(queue(&broker, "browse plant/7/alarms --json", &[]).json()["messages"][0]["key"], "d");
    // A queue created by a command starts with the settings of the matching pattern.
    queue(&broker, "create plant/8/alarms --max-messages 5", &[]).text();
    let info = queue(&broker, "show plant/8/alarms --json", &[]).json();
    assert_eq!((&info["definition"]["by_key"], &info["definition"]["max_messages"]), (&json!(true), &json!(5)));
}

#[test]
fn invalid_queue_file_fails_startup_with_line_number() {
    let folder = ScratchDir::new("queues");
    let file = folder.write("queues.toml", "[queues.jobs]\noverflow = \"drop\"\n");
    let name = file.to_str().expect("a name");
    let story = Launch::new().args(&["--queues", name]).refusal();
    for word in [&format!("{name}:2: "), "drop_oldest", "queues.jobs.overflow"] {
        assert!(story.contains(word), "no {word:?} in {story}");
    }
    std::fs::remove_file(&file).expect("the file");
    let story = Launch::new().args(&["--queues", name]).refusal();
    assert!(story.contains(name) && story.contains("No such file"), "{story}");
}
