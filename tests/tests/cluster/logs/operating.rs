//! Log commands, retention, corruption and backups on a standalone broker.

use primer_harness::{
    Broker, Client, ScratchDir,
    cli::{against, run},
    http::Http,
};

use super::{DUPLICATE, damage, files, header, log, lose_store, numbered, produce, records};
use crate::cluster::fixture::{DATA, eventually, expect_numbers, publish_numbers, resume, subscribe_and_leave, worker};

#[test]
fn log_commands_report_results_and_errors() {
    let broker = Broker::start();
    against(&broker, "log create l --max-age 1h").printed(0, &["l, open", "next 0"]);
    assert_eq!(run(&["log", "append", "l", "-p", &broker.port().to_string()], b"a\nb\nc").text(), "0\n1\n2\n");
    assert_eq!(against(&broker, "log read l --from 1 --to 2 --raw").text(), "b\n");
    assert_eq!(against(&broker, "log follow l --from 1h -n 2 --raw").text(), "a\nb\n");
    against(&broker, "log group reset l g --to 1").printed(0, &["at least once"]);
    let http = Http::as_role(&broker, "operator");
    http.poll_until_body_contains("/metrics", &[r#"primer_log_lag{log="l"} 2"#, r#"primer_log_messages{log="l"} 3"#]);
    http.poll_until_body_contains("/api/v5/logs/l/records?last=true&limit=1", &[r#""payload":"Yw==""#]);
    for (words, error) in [
        ("create l", "a different definition"),
        ("create a/from", "reserved"),
        ("update l --copies 9", "copies: must be between 1 and 5"),
        ("trim l --before 20261201", "past the end of the log (next offset is 3)"),
        ("group reset l g --to 4", "past the end of the log (next offset is 3)"),
        ("read none", "log \"none\" not found"),
        ("read l --from then", "an age such as"),
        ("group rm l none", "group \"none\" not found"),
        ("force-close l --accept-loss", "forced recovery is not needed"),
    ] {
        against(&broker, &format!("log {words}")).failed(1, &[error]);
    }
    against(&broker, "log append l --producer p --seq 1 d").printed(0, &["3"]);
    assert_eq!(against(&broker, "log append l --producer p --seq 1 d e").text(), "duplicate\n4\n");
    against(&broker, "log show").failed(2, &["<NAME>"]);
    let scratch = ScratchDir::new("logs");
    scratch.write("p.toml", "[logs.l]\nage = 1\ncopies = 0");
    run(&["serve", "-c", &scratch.arg("p.toml")], b"")
        .assert_stderr(1, &["p.toml:2", "unknown setting", "p.toml:3", "between 1 and 5"]);
}

#[test]
#[ignore = "slow"]
fn retention_deletes_oldest_records_and_files() {
    let mut broker = Broker::with_args(DATA);
    log(&broker, "create l --max-bytes 32k");
    publish_numbers(&broker, "$log/l", 0..20_000);
    let size = |broker: &Broker| files(broker).iter().flat_map(std::fs::metadata).map(|file| file.len()).sum::<u64>();
    eventually("the files are trimmed to the size limit", || (24 << 10..=32 << 10).contains(&size(&broker)));
    log(&broker, "update l --max-messages 100");
    eventually("100 records remain", || log(&broker, "show l")["messages"] == 100);
    assert_eq!(records(&broker), numbered(19_900..20_000));
    log(&broker, "update l --max-age 1s");
    eventually("all records have expired", || files(&broker).is_empty());
    broker.restart();
    assert_eq!(log(&broker, "append l x")["offsets"][0], 20_000);
}

/// Regression: a broker that had lost its store just advised deleting its log files.
#[test]
#[ignore = "slow"]
fn log_is_recovered_from_files_after_store_loss() {
    let mut broker = Broker::with_args(DATA);
    log(&broker, "create l --max-bytes 1M --bind plant/#");
    publish_numbers(&broker, "$log/l", 0..5_000);
    lose_store(&mut broker);
    let kept = records(&broker);
    assert!(kept.len() > 500, "{} records", kept.len());
    assert_eq!(kept, numbered(0..kept.len() as u64));
    assert_eq!(Client::v5(broker.addr(), "").publish("plant/1", "new", 1), 0);
    broker.restart();
    let new = (1_000_000_000_000, "new".to_owned());
    assert_eq!(records(&broker), [kept, vec![new]].concat(), "offsets must not be reused");
}

#[test]
#[ignore = "slow"]
fn oldest_records_are_evicted_at_disk_limit() {
    let broker = Broker::with_args(&["--data", "data", "--disk-limit", "36M"]);
    log(&broker, "create l");
    let mut client = Client::v5(broker.addr(), "");
    let payload = primer_random::Random::new(1).bytes(200_000);
    (0..200).for_each(|_| assert_eq!(client.publish("$log/l", &payload, 1), 0));
    let _line = broker.wait_for_line("not enough disk space; evicting oldest log records");
    let all =
        || std::fs::read_dir(broker.dir().join("data")).expect("a folder").flatten().flat_map(|file| file.metadata());
    eventually("disk usage is within the limit", || all().map(|file| file.len()).sum::<u64>() <= 36 << 20);
    assert_eq!(worker(&broker, "$log/l/from/190").recv().payload, payload);
}

#[test]
#[ignore = "slow"]
fn corrupt_block_is_skipped_and_files_survive_store_loss() {
    let mut broker = Broker::with_args(DATA);
    log(&broker, "create l --max-bytes 256k");
    publish_numbers(&broker, "$log/l", 0..10_000);
    damage(&mut broker);
    let mut reader = worker(&broker, "$log/l/from/earliest");
    let skipped = header(&reader.recv(), "primer-skipped").expect("a gap");
    expect_numbers(&mut reader, skipped as u32 + 1..10_000);
    let _line = broker.wait_for_line("skipping corrupt log records");

    broker.kill9();
    run(&["store", "check", "--data", &broker.dir().join("data").display().to_string()], b"")
        .printed(1, &[&format!("{skipped} unreadable record")]);
    let before = files(&broker);
    let all = std::fs::read_dir(broker.dir().join("data")).expect("a folder").flatten().map(|entry| entry.path());
    // The journal and the second copy of the state are part of the store, and both refer to the log.
    all.filter(|path| {
        path.extension().is_some_and(|end| end == "redb") || path.ends_with("JOURNAL") || path.ends_with("STATE")
    })
    .for_each(|path| std::fs::write(path, "junk").expect("written"));
    broker.start_again();
    let _line = broker.wait_for_line("recovered log from its files");
    log(&broker, "create other");
    log(&broker, "rm other");
    assert_eq!(files(&broker), before);
}

/// Regression: startup mistook this corruption for a torn write, so the lost records went unreported.
#[test]
#[ignore = "slow"]
fn corruption_in_active_log_file_is_reported() {
    for is_at_the_end in [false, true] {
        let mut broker = Broker::with_args(&["--data", "data", "--disk-limit", "36M"]);
        log(&broker, "create l");
        publish_numbers(&broker, "$log/l", 0..100_000);
        eventually("records are written to a file", || !files(&broker).is_empty());
        broker.terminate();
        broker.wait(primer_harness::TIMEOUT).expect("the broker must stop");
        let path = files(&broker).pop().expect("a file");
        let mut bytes = std::fs::read(&path).expect("a file");
        let at = if is_at_the_end { bytes.len() - 1 } else { 0 };
        bytes[at] ^= 1;
        std::fs::write(path, bytes).expect("written");

        let data = broker.dir().join("data").display().to_string();
        run(&["store", "check", "--data", &data], b"").printed(1, &["unreadable record"]);
        broker.start_again();
        let _line = broker.wait_for_line("a file is corrupt or missing");
        let status =
            || String::from_utf8_lossy(&crate::cluster::fixture::primer(&broker, &["status"]).stdout).into_owned();
        eventually("an alarm is raised", || status().contains("records to corrupt files"));
    }
}

#[test]
#[ignore = "slow"]
fn backup_preserves_records_groups_producers_and_positions() {
    let mut old = Broker::with_args(DATA);
    let mut new = Broker::with_args(DATA);
    for (broker, name) in [(&old, "l"), (&new, "kept")] {
        log(broker, &format!("create {name} --max-bytes 1M"));
        publish_numbers(broker, &format!("$log/{name}"), 0..5_000);
    }
    subscribe_and_leave(&old, "reader", "$log/l");
    log(&old, "trim l --before 10");
    log(&old, "group reset l g --to 4998");
    produce(&old, 5_000);
    old.kill9();
    new.kill9();
    let [from, file, to] =
        [old.dir().join("data"), old.dir().join("dump"), new.dir().join("data")].map(|path| path.display().to_string());
    run(&["store", "check", "--data", &from], b"").text();
    run(&["backup", "--data", &from, &file], b"").text();
    run(&["restore", "--merge", "--data", &to, &file], b"").text();
    let before = files(&new);
    run(&["restore", "--merge", "--data", &to, &file], b"").failed(1, &["exists in both"]);
    assert_eq!(files(&new), before);
    new.start_again();
    assert_eq!([5_000, 5_001].map(|number| produce(&new, number)), [DUPLICATE, 0]);
    assert_eq!(records(&new), numbered(10..5_002));
    expect_numbers(&mut resume(&new, "reader"), 5_000..5_002);
    expect_numbers(&mut worker(&new, "$share/g/$log/l"), 4_998..5_002);
    expect_numbers(&mut worker(&new, "$log/kept/from/0"), 0..5_000);
    assert!(!new.stderr().contains("no known log"));
}
