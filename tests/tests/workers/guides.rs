//! Tests the subscriptions in the README and the guides, using clients that match incoming topics against their
//! filters.

use std::collections::BTreeSet;
use std::path::Path;

use crate::workers::site::{RULE, Site};
use crate::workers::worker::Kind;

/// Topics that the examples publish to. Every example filter must receive a message from one of them.
const PUBLISHED: [&str; 11] = [
    "$queue/jobs",
    "$delayed/1/jobs",
    "home/kitchen/temp",
    "alarms/door",
    "sensors/7/temp",
    "plant/7/telemetry",
    "room/1",
    "warnings/7",
    "a/b",
    "x",
    "$dead/jobs",
];

/// Returns the filters from all examples that use `mosquitto_sub` or `primer sub`.
fn filters() -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let guides = std::fs::read_dir(root.join("docs/guides")).expect("the guides").flatten().map(|entry| entry.path());
    let mut all = BTreeSet::new();
    for path in guides.chain([root.join("README.md")]) {
        let text = std::fs::read_to_string(path).expect("a guide");
        let commands =
            text.lines().filter_map(|line| line.split_once("mosquitto_sub ").or(line.split_once("primer sub ")));
        for (_, options) in commands {
            let given = options.split("-t ").skip(1).filter_map(|rest| rest.split([' ', '`']).next());
            all.extend(given.map(|filter| filter.trim_matches('\'').to_owned()));
        }
    }
    all
}

/// Like `rumqttc::matches`, which never matches a topic that starts with `$`.
fn matches(filter: &str, topic: &str) -> bool {
    let (filter, topic) = filter.strip_prefix('$').zip(topic.strip_prefix('$')).unwrap_or((filter, topic));
    rumqttc::matches(topic, filter)
}

fn check(kind: Kind) {
    let site = Site::start(5, 1);
    site.folder.write("heat.rhai", RULE);
    site.primer(&format!("rule apply {}", site.folder.arg("heat.rhai")));
    site.primer("log create telemetry --bind plant/+/telemetry");
    site.publish("$queue/jobs", ["to-browse 0"]);
    let filters = filters();
    assert!(filters.len() >= 15, "{filters:?}");
    // Testing one filter at a time would reveal nothing more, and Node-RED takes seconds to start. Browse filters run
    // before the consumers.
    let (browse_filters, others): (Vec<&str>, Vec<&str>) =
        filters.iter().map(String::as_str).partition(|filter| filter.starts_with("$browse/"));
    for filters in [browse_filters, others] {
        let _worker = site.spawn_worker(kind, &filters);
        for filter in &filters {
            let plain = filter
                .strip_prefix("$share/")
                .and_then(|rest| rest.split_once('/'))
                .map_or(*filter, |(_, plain)| plain);
            site.until(filter, || {
                PUBLISHED.iter().for_each(|topic| site.publish(topic, ["job 0"]));
                let begun = site.lines_of("ledger", "begin");
                begun.iter().filter_map(|line| line.rsplit(' ').next()).any(|topic| matches(plain, topic))
            });
        }
    }
}

#[test]
#[ignore = "needs paho-mqtt"]
fn paho_receives_message_for_each_example() {
    check(Kind::Paho);
}

#[test]
#[ignore = "needs Node-RED"]
fn node_red_receives_message_for_each_example() {
    check(Kind::NodeRed);
}
