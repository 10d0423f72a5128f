//! Backups of a running broker.

use std::{
    fs,
    io::Read,
    os::unix::fs::PermissionsExt,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use primer_harness::{Broker, Client, ScratchDir, cli::against, eventually, http::Http};
use serde_json::{Value, json};

use crate::dump::fixture::{durable, files, primer, serve, small_store};

const FIRST_SEGMENT: &str = "data/0000000001.redb";

/// Starts a broker with 4 MB segments.
fn start(disk_limit: &str) -> Broker {
    Broker::with_args(&["--data", "data", "--disk-limit", disk_limit])
}

fn subscribe_and_leave(broker: &Broker, id: &str, filter: &str) {
    let mut client = durable(broker, id);
    client.subscribe(filter, 1);
    client.disconnect();
}

/// Returns a 50 kB string that starts with `number`.
fn large(number: u32) -> String {
    format!("{number:<50000}")
}

fn restore(dir: &ScratchDir, file: &str) -> Broker {
    primer(&["restore", "--data", &dir.arg("restored"), file]).assert_success();
    serve(&dir.arg("restored"))
}

#[track_caller]
fn expect_numbers(mut client: Client, count: u32) {
    (0..count).for_each(|number| assert_eq!(client.recv().text().trim_end(), number.to_string()));
}

fn subscriber(broker: &Broker, filter: &str) -> Client {
    let mut client = Client::v5(broker.addr(), "");
    client.subscribe(filter, 1);
    client
}

/// Sends one command, and returns its response.
fn command(client: &mut Client, command: &Value) -> Value {
    client.publish("$CONTROL/backup/v1", json!({"commands": [command]}).to_string(), 1);
    serde_json::from_str::<Value>(&client.recv().text()).expect("JSON")["responses"][0].take()
}

/// Reads a started backup until it completes or fails.
fn read(client: &mut Client, started: &Value) -> Result<Vec<u8>, String> {
    let mut file = Vec::new();
    for _ in 0..10_000 {
        let response = command(client, &json!({"command": "readBackup", "backup": started["data"]["backup"]}));
        let data = response["data"]["data"].as_str().ok_or_else(|| response["error"].to_string())?;
        file.extend(BASE64_STANDARD.decode(data).expect("base64"));
        if response["data"]["is_last"] == true {
            return Ok(file);
        }
    }
    panic!("the backup never finished");
}

#[test]
#[ignore = "slow"]
fn backup_under_load_includes_all_acked_messages() {
    let dir = ScratchDir::new("backup");
    let file = dir.arg("backup.jsonl.gz");
    let broker = start("64M");
    against(&broker, "queue create jobs --bind t --json").json();
    against(&broker, "log create l --bind t --json").json();
    subscribe_and_leave(&broker, "away", "t");
    let acknowledged = AtomicU32::new(0);
    let is_over = AtomicBool::new(false);
    let (before, output) = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut publisher = Client::v5(broker.addr(), "publisher");
            for number in (0..900).take_while(|_| !is_over.load(SeqCst)) {
                // Repeatedly discarding a backlog leaves segments nearly empty, which triggers compaction.
                if number % 20 == 0 {
                    Client::v5(broker.addr(), "churn").disconnect();
                    subscribe_and_leave(&broker, "churn", "churn");
                }
                assert_eq!(publisher.publish("churn", large(number), 1), 0);
                assert_eq!(publisher.publish_retained("t", number.to_string(), 1), 0);
                acknowledged.store(number + 1, SeqCst);
            }
        });
        eventually("the load has started", || acknowledged.load(SeqCst) > 100);
        eventually("the first segment is compacted", || !broker.dir().join(FIRST_SEGMENT).exists());
        let before = acknowledged.load(SeqCst);
        let output = against(&broker, &format!("backup {file}"));
        is_over.store(true, SeqCst);
        (before, output)
    });
    assert_eq!((output.code, &*output.stderr), (Some(0), ""));
    assert_eq!(fs::metadata(&file).expect("the file").permissions().mode() & 0o777, 0o600);
    let restored = restore(&dir, &file);
    expect_numbers(durable(&restored, "away"), before);
    expect_numbers(subscriber(&restored, "$queue/jobs"), before);
    expect_numbers(subscriber(&restored, "$log/l/from/earliest"), before);
    let retained: u32 = subscriber(&restored, "t").recv().text().parse().expect("a number");
    assert!(retained + 1 >= before, "retained message is {retained}, but {before} were acknowledged");
}

#[test]
#[ignore = "slow"]
fn slow_backup_keeps_snapshot_without_blocking_compaction() {
    let dir = ScratchDir::new("backup");
    let broker = start("64M");
    against(&broker, "log create l --bind t --json").json();
    subscribe_and_leave(&broker, "away", "t");
    subscribe_and_leave(&broker, "stays", "small");
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for number in 0..150 {
        assert_eq!(publisher.publish("t", large(number), 1), 0);
        assert_eq!(publisher.publish("small", number.to_string(), 1), 0);
    }
    let started = command(&mut publisher, &json!({"command": "startBackup"}));
    publisher.publish("small", "later", 1);
    expect_numbers(durable(&broker, "away"), 150);
    against(&broker, "log rm l --json").json();
    eventually("the first segment is compacted", || !broker.dir().join(FIRST_SEGMENT).exists());
    fs::write(dir.arg("backup"), read(&mut publisher, &started).expect("a backup")).expect("a file");
    let restored = restore(&dir, &dir.arg("backup"));
    expect_numbers(durable(&restored, "away"), 150);
    expect_numbers(subscriber(&restored, "$log/l/from/earliest"), 150);
    let mut stays = durable(&restored, "stays");
    (0..150).for_each(|number| assert_eq!(stays.recv().text(), number.to_string()));
    stays.expect_no_publish_before_ping();
}

#[test]
#[ignore = "slow"]
fn backup_is_aborted_to_free_disk_space() {
    let broker = start("36M");
    subscribe_and_leave(&broker, "away", "t");
    let mut publisher = Client::v5(broker.addr(), "publisher");
    (0..500).for_each(|number| assert_eq!(publisher.publish("t", large(number), 1), 0));
    let started = command(&mut publisher, &json!({"command": "startBackup"}));
    (0..500).for_each(|number| assert_eq!(publisher.publish("t", large(number), 1), 0));
    let descriptors = fs::read_dir(format!("/proc/{}/fd", broker.pid())).expect("the descriptors");
    let open: Vec<_> = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok()).collect();
    let removed = open.iter().filter(|path| path.to_string_lossy().ends_with(".redb (deleted)")).count();
    assert!(removed <= 1, "at most one deleted file may still be open: {open:?}");
    let error = read(&mut publisher, &started).expect_err("no backup");
    assert!(error.contains("backup aborted to free disk space"), "{error}");
}

#[test]
fn rest_backup_is_restorable_and_audited() {
    let dir = ScratchDir::new("backup");
    small_store(&dir.arg("data"), "away", 3);
    let broker = serve(&dir.arg("data"));
    let http = Http::as_role(&broker, "administrator");
    let mut response = Vec::new();
    http.open("GET backup").read_to_end(&mut response).expect("a response");
    let body = response.windows(4).position(|bytes| bytes == b"\r\n\r\n").expect("a head") + 4;
    assert!(String::from_utf8_lossy(&response[..body]).contains("-with-secrets.jsonl.gz\""));
    fs::write(dir.arg("backup"), &response[body..]).expect("a file");
    http.expect("GET audit", 200, &["GET /backup with secrets"]);
    assert_eq!(durable(&restore(&dir, &dir.arg("backup")), "away").recv().text(), "message 0 for away");
}

#[test]
fn truncated_or_corrupt_backup_leaves_store_unchanged() {
    let dir = ScratchDir::new("backup");
    let data = dir.arg("data");
    let file = dir.arg("backup.gz");
    small_store(&data, "away", 50);
    let mut broker = serve(&data);
    assert_eq!(against(&broker, &format!("backup {file}")).code, Some(0));
    broker.kill9();
    let before = files(Path::new(&data));
    let contents = fs::read(&file).expect("the file");
    let mut damaged = contents.clone();
    damaged[contents.len() / 2] ^= 1;
    let cases = [
        (&contents[..contents.len() / 2], "is truncated"),
        (&contents[..contents.len() - 1], "is truncated"),
        (&damaged[..], "backup "),
    ];
    for (bytes, why) in cases {
        fs::write(&file, bytes).expect("a file");
        primer(&["restore", "--merge", "--data", &data, &file]).failed_with(&["nothing was restored", why]);
        assert!(files(Path::new(&data)) == before);
    }
}

#[test]
fn failed_backup_keeps_previous_file() {
    let dir = ScratchDir::new("backup");
    let file = dir.arg("backup");
    let earlier = r#"{"an earlier": "backup"}"#;
    fs::write(&file, earlier).expect("a file");
    let output = against(&Broker::start(), &format!("backup {file}"));
    assert!(output.code == Some(1) && output.stderr.contains("--data DIR"), "{}", output.stderr);
    assert_eq!(fs::read_to_string(&file).expect("the file"), earlier);
    assert!(!Path::new(&format!("{file}.part")).exists());
}
