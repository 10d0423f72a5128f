//! Stored data opens, whole, in every later build (docs/reference/stability.md#formats).
//!
//! `golden/README.md` describes the archives, and how to record one for a new format.

mod record;
mod site;
mod verify;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::{Path, PathBuf},
};

use flate2::read::GzDecoder;
use primer_harness::{Broker, ScratchDir, program::workspace};
use sha2::{Digest, Sha256};

use crate::dump::fixture::{files, lines, primer};

const ARCHIVES: &str = "tests/tests/dump/golden";

/// Returns the SHA-256 and path of every recording of a stable format. Add lines, but never change or remove one.
fn checksums() -> String {
    fs::read_to_string(workspace().join(ARCHIVES).join("SHA256SUMS")).expect("failed to read the checksums")
}

fn archive(name: &str) -> PathBuf {
    workspace().join(ARCHIVES).join(format!("{name}.tar.gz"))
}

/// Unpacks each archive whose name starts with `prefix`, and runs `check` on it in a thread with the archive's name.
fn for_each_archive(prefix: &str, check: fn(&ScratchDir)) {
    let checksums = checksums();
    let names = checksums.lines().filter_map(|line| line.rsplit_once('/')?.1.strip_suffix(".tar.gz"));
    let names: Vec<&str> = names.filter(|name| name.starts_with(prefix)).collect();
    assert!(names.len() >= 2, "archives are missing: {names:?}");
    std::thread::scope(|scope| {
        for name in names {
            let run = move || {
                let dir = ScratchDir::new(name);
                let file = File::open(archive(name)).expect("failed to open the archive");
                tar::Archive::new(GzDecoder::new(file)).unpack(dir.path()).expect("failed to unpack the archive");
                check(&dir);
            };
            std::thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, run).expect("failed to spawn");
        }
    });
}

/// Returns the format in `STORE`, which is at the same offset in every version.
fn store_format(data: &Path) -> u8 {
    fs::read(data.join("STORE")).expect("failed to read STORE")[8]
}

fn backup_format(backup: &[u8]) -> u64 {
    lines(backup)[0]["primer_dump"]["format"].as_u64().expect("the header must include the format")
}

#[test]
fn data_directory_in_every_format_opens_whole() {
    if record::is_requested() {
        return record::store();
    }
    for_each_archive("store-", |dir| {
        let data = dir.join("data");
        let (before, recorded_format) = (files(&data), store_format(&data));
        primer(&["store", "check", "--data", &dir.arg("data")]).assert_success();
        assert!(files(&data) == before, "an offline command modified the directory");

        let broker = site::launch(dir.path()).start();
        verify::verify(&broker, dir);
        let log = broker.stderr();
        let is_migrated = recorded_format < store_format(&data);
        assert_eq!(log.contains("migrating store"), is_migrated, "{log}");
        assert!(!is_migrated || log.contains("segment=1 of=2"), "the migration must show its progress: {log}");
    });
}

#[test]
fn backup_in_every_format_restores_whole() {
    if record::is_requested() {
        return record::backups();
    }
    for_each_archive("backup-", |dir| {
        primer(&["restore", &dir.arg(site::BACKUP), &dir.arg("site"), "--connect"]).assert_success();
        let broker = site::launch(&dir.join("site")).start();
        verify::verify(&broker, dir);
    });
}

#[test]
fn current_formats_have_archives() {
    let broker = Broker::with_args(&["--data", "data"]);
    let backup = primer(&["backup", "-", "-p", &broker.port().to_string()]).assert_success().stdout;
    let store = store_format(&broker.dir().join("data"));
    for name in [format!("store-{store}"), format!("backup-{}", backup_format(&backup))] {
        assert!(archive(&name).exists(), "{name} has no archive; see golden/README.md");
    }
}

#[test]
fn golden_files_never_change() {
    let root = workspace();
    let directories = [ARCHIVES, "storage/tests/golden", "primer/mesh/tests/golden"];
    let is_source = |path: &Path| {
        path.ends_with("SHA256SUMS") || path.extension().is_some_and(|end| end == "md" || end == "rs" || end == "txt")
    };
    let mut found = BTreeMap::new();
    for (path, bytes) in directories.iter().flat_map(|directory| files(&root.join(directory))) {
        if !is_source(&path) {
            let digits: Vec<String> = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
            found.insert(path, digits.concat());
        }
    }
    let checksums = checksums();
    let pinned = checksums.lines().filter_map(|line| line.split_once("  "));
    let pinned: BTreeMap<_, _> = pinned.map(|(checksum, path)| (root.join(path), checksum.to_owned())).collect();
    assert_eq!(found, pinned);
}
