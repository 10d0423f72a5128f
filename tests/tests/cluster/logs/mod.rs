//! Logs on a single node and in a cluster.

pub(crate) mod chains;
mod faults;
mod operating;
mod reading;
mod selecting;

use std::ops::Range;

use primer_harness::{Broker, Client, Publish, cli::against, wire::prop};
use serde_json::Value;

use crate::cluster::fixture::eventually;

/// Runs `primer log` and returns its JSON output.
#[track_caller]
fn log(node: &Broker, words: &str) -> Value {
    against(node, &format!("log {words} --json")).json()
}

/// Placeholder for the offset of a provisional record.
const NO_OFFSET: u64 = u64::MAX;

/// Returns the offset and payload of every record in log `l`.
#[track_caller]
pub(crate) fn records(node: &Broker) -> Vec<(u64, String)> {
    let row = |record: Value| {
        (record["offset"].as_u64().unwrap_or(NO_OFFSET), record["text"].as_str().expect("a text").to_owned())
    };
    let output = against(node, "log read l --json");
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    output.stdout.lines().map(|line| row(serde_json::from_str(line).expect("JSON"))).collect()
}

fn numbered(offsets: Range<u64>) -> Vec<(u64, String)> {
    offsets.map(|offset| (offset, offset.to_string())).collect()
}

fn header(message: &Publish, name: &str) -> Option<u64> {
    prop::user_properties(&message.props).iter().find(|property| property.0 == name)?.1.parse().ok()
}

fn is_redelivered(message: &Publish) -> bool {
    prop::user_properties(&message.props).contains(&("primer-redelivered", "true"))
}

/// Reason code for a record that is already in the log.
const DUPLICATE: u8 = 0x10;

/// Appends `number` with a producer ID and sequence number. Returns the reason code.
fn produce(node: &Broker, number: u64) -> u8 {
    let headers = [prop::user_property("primer-producer", "p"), prop::user_property("primer-seq", &number.to_string())];
    Client::v5(node.addr(), "").publish_with("$log/l", number.to_string(), 1, &headers)
}

/// Waits until log `l` has `copies` complete replicas. Returns their node indexes, head first.
#[track_caller]
pub(crate) fn await_chain(node: &Broker, copies: usize) -> Vec<usize> {
    let mut chain = None;
    eventually("all replicas are in sync", || {
        let node_of = |replica: &Value| {
            replica["node"].as_str().filter(|_| replica["missing"] == 0)?.strip_prefix("node")?.parse().ok()
        };
        let logs = log(node, "ls");
        chain = logs["logs"][0]["replicas"]
            .as_array()
            .filter(|all| all.len() == copies)
            .and_then(|all| all.iter().map(node_of).collect());
        chain.is_some()
    });
    chain.unwrap_or_default()
}

/// Restarts a node with only the files of log `l` left on disk, and waits until it has recovered the log from them.
fn lose_store(node: &mut Broker) {
    let data = node.dir().join("data");
    let paths = || std::fs::read_dir(&data).expect("a folder").flatten().map(|entry| entry.path());
    eventually("the files are labeled", || paths().any(|path| path.extension().is_some_and(|end| end == "label")));
    node.kill9();
    let is_log_file =
        |path: &std::path::PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("log-"));
    paths().filter(|path| !is_log_file(path)).for_each(|path| std::fs::remove_file(path).expect("removed"));
    node.start_again();
    let _line = node.wait_for_line("recovered log from its files");
    eventually("the log is recovered", || log(node, "ls")["logs"][0]["name"] == "l");
}

/// Returns the sorted paths of all log files.
fn files(node: &Broker) -> Vec<std::path::PathBuf> {
    let all = std::fs::read_dir(node.dir().join("data"))
        .expect("failed to read the data directory")
        .flatten()
        .map(|entry| entry.path());
    let mut files: Vec<_> = all.filter(|path| path.extension().is_some_and(|end| end == "log")).collect();
    files.sort();
    files
}

/// Kills a node, flips a bit in the first block of its log, and restarts it.
fn damage(node: &mut Broker) {
    eventually("a file is complete", || files(node).len() > 1);
    node.kill9();
    let path = files(node).remove(0);
    let mut bytes = std::fs::read(&path).expect("a file");
    bytes[80] ^= 1;
    std::fs::write(path, bytes).expect("written");
    node.start_again();
}
