//! Every release's data directory and backup remain readable (docs/reference/stability.md).
//!
//! Each archive in `golden` contains a `data` directory and its backup, `backup.jsonl`. `PRIMER_WRITE_GOLDEN=1` writes
//! the archive for the current version. A released version's archive never changes.

use std::{fs, path::Path, process::Command};

use primer_harness::{Client, ScratchDir};

use crate::dump::{
    cycle::{fill, guide_example_dump},
    fixture::{content, lines, primer, primer_with, serve, stop},
};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/dump/golden");

/// Line types that a golden backup must contain to cover every kind of record.
const KINDS: [&str; 7] = ["session", "queue", "table", "message", "row", "log", "record"];

fn tar(mode: &str, archive: &Path, folder: &ScratchDir, members: &[&str]) {
    let status = Command::new("tar").arg(mode).arg(archive).args(members).current_dir(folder.path()).status();
    assert!(status.expect("tar starts").success());
}

fn write_archive() {
    let dir = ScratchDir::new("golden");
    let data = dir.arg("data");
    primer_with(&["restore", "--data", &data, "-"], guide_example_dump().as_bytes()).assert_success();
    let broker = serve(&data);
    primer(&["log", "create", "history", "--port", &broker.addr().port().to_string()]).assert_success();
    assert_eq!(Client::v5(broker.addr(), "historian").publish("$log/history", "first record", 1), 0);
    fill(&broker);
    stop(broker);
    fs::write(dir.join("backup.jsonl"), primer(&["backup", "--data", &data]).assert_success().stdout)
        .expect("the backup");
    let archive = Path::new(GOLDEN).join(concat!(env!("CARGO_PKG_VERSION"), ".tar.gz"));
    // After a clean shutdown, these two files contain only incompressible filler.
    tar("-czf", &archive, &dir, &["--exclude=JOURNAL", "--exclude=RESERVE", "data", "backup.jsonl"]);
}

#[test]
fn data_and_backup_from_every_release_are_readable() {
    if std::env::var_os("PRIMER_WRITE_GOLDEN").is_some() {
        write_archive();
    }
    let archives: Vec<_> =
        fs::read_dir(GOLDEN).expect("the folder").map(|entry| entry.expect("a file").path()).collect();
    assert!(!archives.is_empty());
    for archive in archives {
        let dir = ScratchDir::new("golden");
        tar("-xzf", &archive, &dir, &[]);
        let recorded = fs::read(dir.join("backup.jsonl")).expect("the backup");
        for kind in KINDS {
            assert!(lines(&recorded).iter().any(|line| line.get(kind).is_some()), "{archive:?} has no {kind}");
        }
        let restored = dir.arg("restored");
        primer_with(&["restore", "--data", &restored, "-"], &recorded).assert_success();
        for data in [dir.arg("data"), restored] {
            let backup = primer(&["backup", "--data", &data]).assert_success().stdout;
            assert_eq!(content(&backup), content(&recorded), "{data} of {archive:?}");
            stop(serve(&data));
        }
    }
}
