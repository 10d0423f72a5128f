//! The `$SYS/broker` values under their mosquitto-exporter names.

use primer_broker::admin::console::Console;

use super::scrape::{Sample, Scrape};

/// The `$SYS/broker` subtrees that contain no user-chosen names.
const BRANCHES: [&str; 14] = [
    "uptime",
    "bytes",
    "clients",
    "connections",
    "delayed",
    "drops",
    "heap",
    "load",
    "messages",
    "publish",
    "retained messages",
    "shared_subscriptions",
    "store",
    "subscriptions",
];

pub(crate) fn scrape(console: &Console) -> Scrape {
    let mut all = Scrape::default();
    for branch in BRANCHES {
        console.visit_retained(&format!("$SYS/broker/{branch}/#"), |retained| {
            let topic = retained.message.topic();
            let text = String::from_utf8_lossy(retained.message.payload());
            if let Ok(value) = text.trim_end_matches(" seconds").parse() {
                all.family(
                    &topic.trim_start_matches("$SYS/").replace(|letter: char| !letter.is_ascii_alphanumeric(), "_"),
                    topic,
                )
                .add(&[], Sample::Real(value));
            }
        });
    }
    all
}
