//! Tests of the data directory. An unusable directory is rejected with one clear error message. Unexpected files are
//! moved aside, and the broker starts.

use std::fs;
use std::path::Path;
use std::process::Output;

use primer_harness::{Client, Launch, Version, port, program};

use crate::durable::fixture::{
    Stop, broker, broker_with, create_offline_session, end, fetch, payloads, stop_and_restart,
};
use crate::durable::mount::Mount;

/// Runs `primer serve --data DIR`, which must fail, and returns its error message.
#[track_caller]
fn refusal(dir: &Path) -> String {
    let child = program::command()
        .args(["serve", "--bind", "127.0.0.1", "-p", &port::free_port().to_string(), "--data"])
        .arg(dir)
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::piped())
        .spawn()
        .expect("failed to start primer");
    let Output { status, stderr, .. } = wait_bounded(child);
    let text = String::from_utf8_lossy(&stderr).into_owned();
    assert_eq!(status.code(), Some(1), "{text}");
    let lines: Vec<&str> = text.lines().filter(|line| line.starts_with("error: ")).collect();
    assert!(lines.len() == 1 && !text.contains("panicked"), "expected one error line and no panic: {text}");
    assert!(lines[0].contains(&*dir.to_string_lossy()), "the error must name the directory: {text}");
    text[text.find(lines[0]).expect("the error")..].to_owned()
}

/// Waits for the process to exit. If it keeps running, kills it and panics.
fn wait_bounded(mut child: std::process::Child) -> Output {
    for _ in 0..500 {
        if child.try_wait().expect("failed to poll the process").is_some() {
            return child.wait_with_output().expect("failed to read the process output");
        }
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    child.kill().expect("SIGKILL");
    let output = child.wait_with_output().expect("failed to read the process output");
    panic!("the broker started instead of failing: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn directory_locked_by_another_broker_is_rejected() {
    let mut broker = broker();
    let data = broker.dir().join("data");
    create_offline_session(broker.addr(), Version::V5, "away", "mine", 1);
    for _ in 0..2 {
        assert!(refusal(&data).contains("in use by another process"));
    }
    Client::v5(broker.addr(), "publisher").publish("mine", "the first one goes on", 1);
    end(&mut broker, Stop::Kill);
    // The lock is released when the process dies, even though the file remains.
    assert!(data.join("LOCK").exists());
    broker.start_again();
    assert_eq!(payloads(&fetch(broker.addr(), Version::V5, "away", 1)), ["the first one goes on"]);
}

#[test]
fn regular_file_as_data_directory_is_rejected() {
    let broker = broker();
    let file = broker.dir().join("file");
    fs::write(&file, "not a directory").expect("a file");
    refusal(&file);
    refusal(&file.join("below"));
    assert_eq!(fs::read_to_string(&file).expect("the file"), "not a directory");
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn unwritable_directory_is_rejected() {
    let mount = Mount::tmpfs("size=1m,ro");
    refusal(mount.path());
    refusal(&mount.path().join("new"));
    refusal(Path::new("/proc/primer-data"));
}

/// The kernel remounts a failing card read-only, which is exactly when a backup is needed.
#[test]
#[ignore = "needs root, to mount a file system"]
fn backup_works_on_read_only_disk() {
    let mount = Mount::tmpfs("size=64m");
    let data = mount.path().join("data");
    let dir = data.to_str().expect("a path");
    for stop in [Stop::Term, Stop::Kill] {
        let mut broker = broker_with(&["--data", dir]);
        create_offline_session(broker.addr(), Version::V5, "away", "t", 1);
        Client::v5(broker.addr(), "publisher").publish("t", "on the card", 1);
        end(&mut broker, stop);
        mount.remount("ro");
        let run = |words: &[&str]| program::command().args(words).args(["--data", dir]).output().expect("it starts");
        let dump = run(&["backup"]);
        assert!(dump.status.success(), "{stop:?}: {dump:?}");
        assert!(String::from_utf8_lossy(&dump.stdout).contains("b24gdGhlIGNhcmQ"), "{stop:?}: {dump:?}");
        for words in [["store", "check"], ["store", "stats"]] {
            let output = run(&words);
            assert!(output.status.success(), "{stop:?}: {output:?}");
        }
        mount.remount("rw");
    }
}

/// The files contain messages, as well as the salt that distinguishes store rows from payloads.
#[test]
fn data_files_are_accessible_only_to_owner() {
    use std::os::unix::fs::PermissionsExt;
    let broker = broker();
    create_offline_session(broker.addr(), Version::V5, "sleeper", "t", 1);
    let data = broker.dir().join("data");
    let mode = |path: &Path| fs::metadata(path).expect("the path must exist").permissions().mode() & 0o777;
    assert_eq!(mode(&data), 0o700);
    let files: Vec<_> = fs::read_dir(&data).expect("the directory").flatten().map(|entry| entry.path()).collect();
    assert!(files.len() > 3, "{files:?}");
    assert!(files.iter().all(|file| mode(file) == 0o600), "{:?}", files.iter().map(|f| mode(f)).collect::<Vec<_>>());
}

#[test]
fn invalid_disk_limit_is_rejected() {
    for (args, word) in [
        (["--data", "x", "--disk-limit", "1M"], "must be a size of at least"),
        (["--disk-limit", "1G", "-p", "1"], "--data"),
    ] {
        let output = program::command().arg("serve").args(args).output().expect("failed to run primer");
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && text.contains(word), "{text}");
    }
}

/// Unrelated files are left alone, and invalid files that are named like the broker's own are moved aside.
#[test]
fn unexpected_files_are_moved_aside_or_ignored() {
    let mut broker = broker();
    let data = broker.dir().join("data");
    create_offline_session(broker.addr(), Version::V5, "away", "strange", 1);
    Client::v5(broker.addr(), "publisher").publish("strange", "x", 1);
    end(&mut broker, Stop::Term);
    let noise: Vec<u8> = (0..200_000_u64).map(|at| (at.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8).collect();
    fs::write(data.join("0000000002.redb"), &noise).expect("failed to write the garbage file");
    fs::write(data.join("0000000003.redb"), "").expect("failed to write the empty file");
    fs::write(data.join("0000000004.redb"), "short").expect("failed to write the short file");
    fs::write(data.join("notes.txt"), "mine").expect("failed to write the unrelated file");
    fs::create_dir(data.join("folder")).expect("a folder");
    for incarnation in 0..3 {
        broker.start_again();
        Client::v5(broker.addr(), "publisher").publish("strange", incarnation.to_string(), 1);
        end(&mut broker, if incarnation == 1 { Stop::Term } else { Stop::Kill });
    }
    broker.start_again();
    assert_eq!(payloads(&fetch(broker.addr(), Version::V5, "away", 4)), ["x", "0", "1", "2"]);
    assert!(broker.stderr().contains("moved the file aside"), "{}", broker.stderr());
    assert!(!broker.stderr().contains("panicked"), "{}", broker.stderr());
    assert_eq!(fs::read_to_string(data.join("notes.txt")).expect("the unrelated file must still exist"), "mine");
}

/// With a corrupt store file, the broker serves what is readable, reports the corruption and accepts new messages.
#[test]
#[ignore = "slow"]
fn broker_starts_with_corrupt_store() {
    for (name, damage) in [("cut", 0), ("header", 1), ("middle", 2), ("everything", 3)] {
        let mut broker = broker();
        let data = broker.dir().join("data");
        create_offline_session(broker.addr(), Version::V5, "away", "damaged", 1);
        let mut publisher = Client::v5(broker.addr(), "publisher");
        for number in 0..50 {
            publisher.publish("damaged", format!("{number} {}", "x".repeat(2000)), 1);
        }
        end(&mut broker, Stop::Kill);
        let file = data.join("0000000001.redb");
        let mut bytes = fs::read(&file).expect("failed to read the first store file");
        let len = bytes.len();
        match damage {
            0 => bytes.truncate(len / 2),
            1 => bytes[..256].fill(0xff),
            2 => bytes[len / 3..len / 3 + 8192].fill(0),
            _ => bytes.fill(0),
        }
        fs::write(&file, bytes).expect("failed to write the corrupt file");
        broker.start_again();
        assert!(!broker.stderr().contains("panicked"), "{name}: {}", broker.stderr());
        create_offline_session(broker.addr(), Version::V5, "fresh", "fresh", 1);
        Client::v5(broker.addr(), "publisher").publish("fresh", "goes on", 1);
        end(&mut broker, Stop::Kill);
        broker.start_again();
        assert_eq!(payloads(&fetch(broker.addr(), Version::V5, "fresh", 1)), ["goes on"], "{name}");
    }
}

/// Regression: the messages in a deleted store file were lost silently. The broker now reports the file once.
#[test]
fn missing_store_file_is_reported_once() {
    let mut broker = broker_with(&["--set", "sys.interval=1"]);
    let data = broker.dir().join("data");
    create_offline_session(broker.addr(), Version::V5, "away", "missing", 1);
    Client::v5(broker.addr(), "publisher").publish("missing", "lost", 1);
    end(&mut broker, Stop::Kill);
    fs::remove_file(data.join("0000000001.redb")).expect("failed to remove the first store file");
    broker.start_again();
    let mut watcher = Client::v5(broker.addr(), "watcher");
    watcher.subscribe("$SYS/broker/store/alarm", 0);
    let alarm = watcher.recv().text();
    assert!(alarm.contains("0000000001.redb is missing"), "{alarm}");
    assert!(broker.wait_for_line("store file is missing").contains("0000000001.redb"), "{}", broker.stderr());
    create_offline_session(broker.addr(), Version::V5, "fresh", "fresh", 1);
    Client::v5(broker.addr(), "publisher").publish("fresh", "goes on", 1);
    stop_and_restart(&mut broker, Stop::Kill);
    let mut watcher = Client::v5(broker.addr(), "watcher");
    watcher.subscribe("$SYS/broker/store/alarm", 0);
    assert_eq!(watcher.recv().text(), "none");
    assert_eq!(payloads(&fetch(broker.addr(), Version::V5, "fresh", 1)), ["goes on"]);
}

/// Missing directories are created recursively, even with spaces and non-ASCII characters in their names.
#[test]
fn missing_data_directory_is_created() {
    let mut first = Launch::new().args(&["--data", "a/b c/é"]).start();
    create_offline_session(first.addr(), Version::V5, "away", "made", 1);
    Client::v5(first.addr(), "publisher").publish("made", "x", 1);
    first.restart();
    assert_eq!(payloads(&fetch(first.addr(), Version::V5, "away", 1)), ["x"]);
    assert!(first.dir().join("a/b c/é/LOCK").exists());
}
