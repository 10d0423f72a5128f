//! Tests of `primer store`: `check` locates corruption, and `stats` reports correct numbers.

use std::{fs, process::Command};

use primer_harness::{Client, ScratchDir, program};

use crate::dump::fixture::{content, durable, files, primer, rows, serve, small_store, stop};

#[test]
fn check_locates_flipped_bit() {
    let dir = ScratchDir::new("dump");
    let data = dir.arg("data");
    small_store(&data, "s", 1_000);
    let intact = primer(&["store", "check", "--json", "--data", &data]).assert_success().json();
    assert_eq!(
        (&intact["is_intact"], &intact["messages"], &intact["sessions"]),
        (&true.into(), &1_002.into(), &1.into())
    );
    let file = dir.file("data").join("0000000001.redb");
    let bytes = fs::read(&file).expect("the segment");
    let at = find(&bytes, b" for s").expect("the block's first payload was not found");
    let mut damaged = bytes.clone();
    damaged[at] ^= 1;
    fs::write(&file, &damaged).expect("the segment");
    let before = files(&dir.file("data"));
    let found = primer(&["store", "check", "--data", &data]);
    assert_eq!(found.code, Some(1), "{}", found.stderr);
    let stdout = String::from_utf8(found.stdout).expect("text");
    assert!(stdout.contains("0000000001.redb") && stdout.contains("CORRUPT") && stdout.contains("row "), "{stdout}");
    let json = primer(&["store", "check", "--json", "--data", &data]).json();
    assert_eq!((&json["is_intact"], &json["files"][0]["name"]), (&false.into(), &"0000000001.redb".into()));
    assert!(before == files(&dir.file("data")), "a check must not modify the store");
    // The intact data is still dumped, and the exit code signals that the dump is incomplete.
    let dump = primer(&["backup", "--data", &data]);
    assert_eq!(dump.code, Some(2), "{}", dump.stderr);
    assert!(dump.stderr.contains("store is corrupt"), "{}", dump.stderr);
    let found = content(&dump.stdout).len() - rows(&dump.stdout);
    assert!((500..1_003).contains(&found), "expected one session and all but one block of messages, got {found}");
    // The corrupt row is still identified without the file that holds the checksum salt.
    fs::remove_file(dir.file("data").join("STORE")).expect("failed to remove the store's identity file");
    let without_salt = primer(&["store", "check", "--json", "--data", &data]).json();
    assert_eq!(without_salt["files"][0], json["files"][0]);
    // A truncated file that is no longer a valid store.
    fs::write(&file, &bytes[..bytes.len() / 2]).expect("the segment");
    let found = primer(&["store", "check", "--data", &data]);
    assert_eq!(found.code, Some(1), "{}", found.stderr);
    assert!(String::from_utf8_lossy(&found.stdout).contains("0000000001.redb"));
}

/// Regression: redb followed a corrupt page number before verifying the page, and tried to allocate 4 GiB, which
/// aborted the process on a small machine. The check counts live messages using the broker's startup code.
#[test]
fn corrupt_page_number_does_not_cause_huge_allocation() {
    // A redb branch page has an 8-byte header, a 16-byte checksum per child, and then the children's page numbers. The
    // last byte of each 8-byte page number encodes that page's size.
    const BRANCH: u8 = 2;
    const SIZE_OF_4_GIB: u8 = 0xA0;
    let dir = ScratchDir::new("dump");
    let data = dir.arg("data");
    small_store(&data, "s", 1_000);
    let file = dir.file("data").join("0000000001.redb");
    let mut bytes = fs::read(&file).expect("the segment");
    for page in bytes.as_chunks_mut::<4096>().0.iter_mut().filter(|page| page[0] == BRANCH) {
        let children = usize::from(page[2]) + 1;
        page[8 + 16 * children + 7] = SIZE_OF_4_GIB;
    }
    fs::write(&file, &bytes).expect("the segment");

    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -d 900000 && exec \"$0\" \"$@\""]).arg(program::command().get_program());
    let output = limited.args(["store", "check", "--data", &data]).output().expect("failed to run primer");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains("CORRUPT") && stdout.contains("1002 live messages"), "{output:?}");
}

fn find(bytes: &[u8], text: &[u8]) -> Option<usize> {
    bytes.windows(text.len()).position(|window| window == text)
}

#[test]
fn stats_match_stored_data() {
    let dir = ScratchDir::new("dump");
    let data = dir.arg("data");
    small_store(&data, "s", 12);
    let stats = primer(&["store", "stats", "--json", "--data", &data]).assert_success().json();
    for (name, number) in [
        ("sessions", 1),
        ("subscriptions", 1),
        ("messages", 14),
        ("queued", 13),
        ("retained", 2),
        ("in_named_queues", 0),
    ] {
        assert_eq!(stats[name], number, "{name} in {stats}");
    }
    assert_eq!(stats["queues"][0]["name"], "session s");
    assert_eq!(stats["oldest"]["topic"], "small/t");
    assert_eq!(stats["was_closed"], true);
    let live = stats["live_bytes"].as_u64().expect("a number");
    assert!(live > 0 && live < stats["file_bytes"].as_u64().expect("a number"));
    let text = String::from_utf8(primer(&["store", "stats", "--data", &data]).assert_success().stdout).expect("text");
    assert!(text.contains("session s") && text.contains("incarnation 0"), "{text}");
}

/// Covers a store that was never closed, and an empty store.
#[test]
fn offline_commands_read_unclean_and_empty_stores() {
    let dir = ScratchDir::new("dump");
    let data = dir.arg("data");
    let mut broker = serve(&data);
    let mut subscriber = durable(&broker, "s");
    subscriber.subscribe("#", 1);
    subscriber.disconnect();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for n in 0..100 {
        publisher.publish("t", format!("message {n}"), 1);
    }
    broker.kill9();
    let before = files(&dir.file("data"));
    let dump = primer(&["backup", "--data", &data]).assert_success();
    assert_eq!(content(&dump.stdout).len() - rows(&dump.stdout), 101);
    primer(&["store", "check", "--data", &data]).assert_success();
    assert_eq!(primer(&["store", "stats", "--json", "--data", &data]).assert_success().json()["was_closed"], false);
    assert!(before == files(&dir.file("data")), "read-only commands must not modify an unclean store");
    let empty = dir.arg("empty");
    stop(serve(&empty));
    assert!(content(&primer(&["backup", "--data", &empty]).assert_success().stdout).is_empty());
}
