//! Corrupt dumps and directories that are in use: the command rejects them and changes nothing.

use std::fs;
use std::path::Path;

use primer_harness::{Client, ScratchDir};

use crate::dump::fixture::{content, files, primer, primer_with, rows, serve, small_store, stop};

/// Creates a store and returns its dump.
fn dumped(dir: &ScratchDir) -> Vec<u8> {
    let data = dir.arg("data");
    small_store(&data, "s", 20);
    primer(&["backup", "--data", &data]).assert_success().stdout
}

/// Asserts that restoring into a new directory fails, both from a file and from stdin, and leaves no files behind.
#[track_caller]
pub(crate) fn refused(dir: &ScratchDir, dump: &[u8], expected: &[&str]) {
    let file = dir.arg("bad");
    let target = dir.arg("target");
    fs::write(&file, dump).expect("a file");
    primer(&["restore", "--data", &target, &file]).failed_with(expected);
    assert!(file_paths_in(&dir.file("target")).is_empty(), "the failed restore wrote files");
    primer_with(&["restore", "--data", &target, "-"], dump).failed_with(expected);
    assert!(file_paths_in(&dir.file("target")).is_empty(), "the failed restore left files behind");
}

fn file_paths_in(directory: &Path) -> Vec<std::path::PathBuf> {
    if !directory.exists() {
        return Vec::new();
    }
    files(directory).into_iter().map(|(path, _)| path).collect()
}

#[test]
#[ignore = "slow"]
fn truncated_dump_is_rejected_at_any_length() {
    let dir = ScratchDir::new("dump");
    let dump = dumped(&dir);
    let end = dump.len() - 1; // without the line end of the last line, which is optional
    for len in [end - 1, end - 20, end - 100, dump.len() / 2, 200] {
        refused(&dir, &dump[..len], &["is truncated", "copy the file again"]);
    }
    refused(&dir, b"", &["not a Primer backup"]);
    // Remove whole lines.
    let lines: Vec<&[u8]> = dump.split_inclusive(|byte| *byte == b'\n').collect();
    refused(&dir, &lines[..lines.len() - 1].concat(), &["is truncated", &format!("after line {}", 24 + rows(&dump))]);
    refused(&dir, &[&lines[..3], &lines[4..]].concat().concat(), &["is corrupt", "checksum"]);
    primer_with(&["restore", "--data", &dir.arg("target"), "-"], &dump[..end]).assert_success();
}

#[test]
#[ignore = "slow"]
fn modified_dump_is_rejected() {
    let dir = ScratchDir::new("dump");
    let dump = dumped(&dir);
    let text = String::from_utf8(dump.clone()).expect("text");
    refused(&dir, text.replace("small/t", "small/u").as_bytes(), &["is corrupt", "checksum"]);
    refused(
        &dir,
        text.replace("\"sessions\":1", "\"sessions\":2").as_bytes(),
        &["is corrupt", "sessions is 1", "expected 2"],
    );
    refused(&dir, &[&dump[..], &dump[..]].concat(), &["data after the end marker"]);
    let packed = dir.arg("packed.gz");
    primer(&["backup", "--data", &dir.arg("data"), "--compress", &packed]).assert_success();
    let mut packed = fs::read(packed).expect("failed to read the compressed dump");
    refused(&dir, &packed[..packed.len() - 9], &["is truncated"]);
    let middle = packed.len() / 2;
    packed[middle] ^= 0x10;
    primer_with(&["restore", "--data", &dir.arg("target"), "-"], &packed).failed_with(&["nothing was restored"]);
}

#[test]
#[ignore = "slow"]
fn invalid_lines_report_line_number_and_expected_value() {
    let dir = ScratchDir::new("dump");
    let header = r#"{"primer_dump":{"format":8,"program":"0","time":"","incarnation":0}}"#;
    let session = |id: &str| {
        format!(r#"{{"session":{{"client_id":"{id}","expiry_s":null,"gone_unix_ms":1,"subscriptions":{{}}}}}}"#)
    };
    let message = |to: &str| format!(r#"{{"message":{{"sequence":1,"topic":"t","payload":"","to":[{to}]}}}}"#);
    let to_session = |id: &str, qos: u8| {
        message(&format!(r#"{{"session":{{"client_id":"{id}","position":0,"qos":{qos},"retain":false}}}}"#))
    };
    let retained = message(r#"{"retained":{"position":0,"qos":1}}"#);
    let options = r#"{"qos":1,"no_local":false,"retain_as_published":false,"retain_handling":0}"#;
    let subscriber = session("a").replace("{}", &format!(r#"{{"f":{options}}}"#));
    let stranger = session("a").replace("{}", r#"{},"by":{"client_id":"a","address":"nowhere"}"#);
    for (lines, expected) in [
        (vec!["hello"], vec!["not a Primer backup", "got \"hello\""]),
        (vec!["{}"], vec!["not a Primer backup", "must be {\"primer_dump\""]),
        (vec![&*header.replace("8,", "7,")], vec!["format 7", "supports formats"]),
        (vec![&*header.replace("8,", "10,")], vec!["format 10", "supports formats"]),
        (vec![header, &session(r"a\tb")], vec!["line 2", "invalid client ID", "control characters"]),
        (vec![header, &retained.replace(r#""t""#, r#""a\tb""#)], vec!["line 2", "topic name"]),
        (vec![header, "garbage"], vec!["line 2", "expected", "JSON"]),
        (vec![header, "{\"what\":1}"], vec!["line 2", "unknown variant `what`"]),
        (vec![header, &session("a"), &session("a")], vec!["line 3", "\"a\"", "unique"]),
        (vec![header, &subscriber.replace(r#""f""#, r##""#/f""##)], vec!["line 2", "topic filter"]),
        (vec![header, &subscriber.replace(r#""qos":1"#, r#""qos":3"#)], vec!["line 2", "QoS 3", "0, 1 or 2"]),
        (vec![header, &subscriber.replace(r#""qos""#, r#""log""#)], vec!["line 2", "unknown field `log`"]),
        (vec![header, &stranger], vec!["line 2", "nowhere", "IP address"]),
        (vec![header, &session("")], vec!["line 2", "invalid client ID"]),
        (vec![header, &to_session("a", 1)], vec!["line 2", "unknown session \"a\"", "expected the session"]),
        (vec![header, &session("a"), &to_session("a", 3)], vec!["line 3", "QoS 3", "0, 1 or 2"]),
        (vec![header, &retained.replace("\"t\"", "\"t/#\"")], vec!["line 2", "wildcard", "topic name"]),
        (vec![header, &retained.replace("\"\"", "\"?\"")], vec!["line 2", "base64"]),
        (vec![header, &retained.replace("\"payload\":\"\",", "")], vec!["line 2", "missing field `payload`"]),
        (
            vec![header, &retained.replace("\"payload\"", "\"color\":1,\"payload\"")],
            vec!["line 2", "unknown field `color`"],
        ),
        (vec![header, &message("")], vec!["line 2", "has no destination"]),
        (vec![header, header], vec!["line 2", "second header"]),
    ] {
        // Give the last line a correct checksum, so that only the content of the other lines is invalid.
        let body = lines.join("\n") + "\n";
        let counts = r#""sessions":0,"queues":0,"tables":0,"rows":0,"messages":0"#;
        let end = format!("{{\"end\":{{{counts},\"left_out\":0,\"crc32c\":\"{:08x}\"}}}}\n", crc32c(body.as_bytes()));
        refused(&dir, (body + &end).as_bytes(), &expected);
    }
}

/// Computes the CRC-32C bit by bit.
pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    let mut crc = u32::MAX;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = if crc & 1 == 1 { crc >> 1 ^ 0x82F6_3B78 } else { crc >> 1 };
        }
    }
    !crc
}

#[test]
#[ignore = "slow"]
fn restore_rejects_non_empty_or_locked_directory() {
    let dir = ScratchDir::new("dump");
    let dump = dumped(&dir);
    let file = dir.arg("dump");
    fs::write(&file, &dump).expect("a file");
    let other = dir.arg("other");
    small_store(&other, "there", 1);
    let before = files(&dir.file("other"));
    primer(&["restore", "--data", &other, &file]).failed_with(&[
        "not empty",
        "1 session, 0 queues, 0 tables",
        "3 messages",
        "--merge",
    ]);
    assert!(before == files(&dir.file("other")), "a rejected restore must not modify the directory");
    let broker = serve(&other);
    for args in [
        vec!["backup", "--data", &other],
        vec!["restore", "--data", &other, &file],
        vec!["restore", "--merge", "--data", &other, &file],
        vec!["store", "check", "--data", &other],
        vec!["store", "stats", "--data", &other],
    ] {
        primer(&args).failed_with(&["in use by another process", &other]);
    }
    Client::v5(broker.addr(), "alive").ping();
    stop(broker);
    for args in [vec!["backup"], vec!["store", "check"], vec!["store", "stats"]] {
        let nowhere = dir.arg("nowhere");
        primer(&[&args[..], &["--data", &nowhere]].concat()).failed_with(&["no store found in", &nowhere]);
        assert!(!dir.file("nowhere").exists(), "a read-only command created the directory");
    }
    // A store that a broker has created but that holds no data counts as empty.
    let empty = dir.arg("empty");
    stop(serve(&empty));
    primer(&["restore", "--data", &empty, &file]).assert_success();
    assert_eq!(content(&primer(&["backup", "--data", &empty]).assert_success().stdout), content(&dump));
}

#[test]
fn unwritable_backup_path_and_tiny_disk_limit_are_rejected() {
    let dir = ScratchDir::new("dump");
    let _dump = dumped(&dir);
    let file = dir.arg("missing/dump");
    primer(&["backup", "--data", &dir.arg("data"), &file]).failed_with(&["failed to write", "missing/dump"]);
    let target = dir.arg("target");
    let dump = primer(&["backup", "--data", &dir.arg("data")]).assert_success().stdout;
    let too_large = String::from_utf8(dump).expect("text");
    primer_with(&["restore", "--data", &target, "--disk-limit", "1M", "-"], too_large.as_bytes())
        .failed_with(&["must be a size of at least"]);
}
