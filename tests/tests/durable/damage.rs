//! Corrupt pages in a real broker's files: their messages are lost, an alarm is raised, and the broker keeps running.

use std::{fs::OpenOptions, os::unix::fs::FileExt, path::Path};

use primer_harness::{Broker, Client, SILENCE, Version};

use super::fixture::{Stop, broker_with, create_offline_session, end, fetch};
use crate::cluster::fixture::{Cluster, await_ready, eventually, json, primer, queue_info, worker};

const SMALL_DISK: &[&str] = &["--data", "data", "--disk-limit", "100M"];
const FIRST_SEGMENT: &str = "data/0000000001.redb";

/// The number of jobs that fill the first segment, and their size. They are too large to be compressed, so a test can
/// find them in the file. Three fit on a page.
const JOBS: usize = 7_000;
const JOB_BYTES: usize = 1_000;

fn publish_jobs(broker: &Broker, topic: &str, count: usize) {
    let mut client = Client::v5(broker.addr(), "");
    for number in 0..count {
        assert_eq!(client.publish(topic, format!("<{number}>{:JOB_BYTES$}", ""), 1), 0);
    }
}

/// Zeroes every page that contains `text`.
fn zero_pages_with(path: &Path, text: &str) {
    let bytes = std::fs::read(path).expect("a file");
    let file = OpenOptions::new().write(true).open(path).expect("a file");
    let has_text = |page: &[u8]| page.windows(text.len()).any(|window| window == text.as_bytes());
    let pages: Vec<u64> = (0..).zip(bytes.chunks(4096)).filter(|(_, page)| has_text(page)).map(|(at, _)| at).collect();
    assert!(!pages.is_empty(), "{} does not contain {text}", path.display());
    pages.iter().for_each(|page| file.write_all_at(&[0; 4096], page * 4096).expect("written"));
}

/// Consumes jobs until the last one has arrived and the queue is idle, and returns their numbers.
fn take_jobs(broker: &Broker) -> Vec<usize> {
    let mut worker = worker(broker, "$queue/jobs");
    let number = |text: String| text.trim_end().trim_matches(['<', '>']).parse().expect("a number");
    let mut numbers = Vec::new();
    while numbers.last() != Some(&(JOBS - 1)) {
        numbers.push(number(worker.recv().text()));
    }
    numbers.extend(std::iter::from_fn(|| worker.recv_publish(SILENCE)).map(|job| number(job.text())));
    numbers
}

/// Regression: the queue stalled until a restart without raising an alarm, and backups failed.
#[test]
#[ignore = "slow"]
fn corrupt_page_at_runtime_loses_only_its_jobs_and_is_reported() {
    // A job that is still in memory would not be lost.
    let broker = broker_with(&[SMALL_DISK, &["--memory-limit", "16M"]].concat());
    publish_jobs(&broker, "$queue/jobs", JOBS);
    zero_pages_with(&broker.dir().join(FIRST_SEGMENT), "<3000>");

    // The backup is the first to read the page.
    let file = broker.dir().join("backup").display().to_string();
    let backup = primer(&broker, &["backup", &file]);
    assert!(Path::new(&file).exists(), "{backup:?}");

    let numbers = take_jobs(&broker);
    let lost = JOBS - numbers.len();
    assert!(numbers.is_sorted() && (1..=4).contains(&lost), "{lost} jobs were lost");
    let _line = broker.wait_for_line(&format!("messages lost: {lost} from queue \"jobs\""));
    eventually("the corrupt file is deleted", || !broker.dir().join(FIRST_SEGMENT).exists());
}

#[test]
#[ignore = "slow"]
fn corrupt_page_is_repaired_from_replica() {
    let mut cluster = Cluster::start_with(2, SMALL_DISK);
    let [first, second] = &mut cluster.nodes[..] else { panic!("two nodes") };
    create_offline_session(second.addr(), Version::V5, "absent", "plant/#", 1);
    json(first, &["queue", "create", "jobs", "--bind", "plant/#"]);
    publish_jobs(second, "plant/1", JOBS);
    await_ready(second);
    zero_pages_with(&first.dir().join(FIRST_SEGMENT), "<1000>");
    let file = first.dir().join("backup").display().to_string();
    primer(first, &["backup", &file]);
    let _line = first.wait_for_line("lost on this node (other nodes may have copies)");

    eventually("the queue has all its messages", || queue_info(first, "jobs")["messages"] == JOBS);
    await_ready(second);
    second.kill9();
    let mut numbers = take_jobs(first);
    numbers.sort_unstable();
    assert_eq!(numbers, (0..JOBS).collect::<Vec<_>>());
    assert_eq!(fetch(first.addr(), Version::V5, "absent", JOBS).len(), JOBS);
}

/// Regression: this kind of corruption lost all users, queues and sessions.
#[test]
fn corrupt_definition_page_loses_no_queue_or_session() {
    let mut broker = broker_with(&[]);
    create_offline_session(broker.addr(), Version::V5, "the-sleeper", "plant/#", 1);
    json(&broker, &["queue", "create", "the-queue", "--bind", "plant/#"]);
    // After this many jobs, the journal has wrapped around and no longer contains the first ones.
    publish_jobs(&broker, "plant/1", 400);
    end(&mut broker, Stop::Term);
    for text in ["the-sleeper", "the-queue", "<50>"] {
        let path = broker.dir().join(FIRST_SEGMENT);
        // Two of them may share a page.
        if String::from_utf8_lossy(&std::fs::read(&path).expect("a file")).contains(text) {
            zero_pages_with(&path, text);
        }
    }
    broker.start_again();
    let left = queue_info(&broker, "the-queue")["messages"].as_u64().expect("the queue");
    assert!((388..400).contains(&left), "{left} messages remain");
    assert_eq!(fetch(broker.addr(), Version::V5, "the-sleeper", left as usize).len() as u64, left);
    let _line = broker.wait_for_line(&format!("messages lost: {} from queue \"the-queue\"", 400 - left));
}
