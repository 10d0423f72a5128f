//! Runs the fuzz targets on a limited number of inputs: the committed corpus, mutated packets and random bytes.
//! `tests/fuzz` runs the same targets without a limit under cargo-fuzz.

#![expect(clippy::disallowed_methods, reason = "the test reads corpus files; the crate under test reads none")]

use primer_random::Random;

use crate::{
    generate::{Sample, Source, VERSIONS, kinds},
    targets,
};
use primer_mqtt::{
    Version,
    codec::{EndpointRole, encode},
};
use std::{env, fs, path::PathBuf};

const MUTATIONS: usize = 30_000;

/// Applies one to four small mutations: flipping a bit, replacing a byte, or removing, repeating or truncating a range.
fn mutate(random: &mut Random, bytes: &mut Vec<u8>) {
    for _ in 0..=random.index(4) {
        if bytes.is_empty() {
            return;
        }
        let at = random.index(bytes.len());
        let len = random.index(8).min(bytes.len() - at);
        match random.index(6) {
            0 => bytes[at] ^= 1 << random.index(8),
            1 => bytes[at] = random.byte(),
            2 => bytes[at] = [0x00, 0x7F, 0x80, 0xFF][random.index(4)],
            3 => drop(bytes.drain(at..at + len)),
            4 => {
                let piece = bytes[at..at + len].to_vec();
                bytes.splice(at..at, piece);
            }
            _ => bytes.truncate(at),
        }
    }
}

fn target(role: EndpointRole) -> fn(&[u8]) {
    match role {
        EndpointRole::Client => targets::decode_server,
        EndpointRole::Server => targets::decode_client,
    }
}

/// Returns the first byte of an input, which selects the version (see `targets::decode_server`).
/// CONNECT has no version.
fn choice(version: Version, bytes: &[u8]) -> u8 {
    match version {
        _ if bytes.first().is_some_and(|first| first >> 4 == 1) => 0,
        Version::V31 => 1,
        Version::V311 => 2,
        Version::V5 => 3,
    }
}

/// Returns a stream of one to three valid packets from `sender`.
fn stream(sender: EndpointRole, version: Version, random: &mut Random) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..=random.index(3) {
        let kinds = kinds(sender, version);
        let kind = kinds[random.index(kinds.len())];
        let sample = Sample::new(kind, version, sender, &mut Source::new(&random.bytes(120)));
        encode(&sample.packet(), version, &mut bytes).unwrap();
    }
    [vec![choice(version, &bytes), 0], bytes].concat()
}

#[test]
#[ignore = "slow"]
fn mutated_packets_never_panic() {
    let mut random = Random::new(1);
    for _ in 0..MUTATIONS {
        let version = VERSIONS[random.index(3)];
        let sender = [EndpointRole::Client, EndpointRole::Server][random.index(2)];
        let mut bytes = stream(sender, version, &mut random);
        target(sender)(&bytes);
        mutate(&mut random, &mut bytes);
        target(sender)(&bytes);
    }
}

#[test]
fn random_bytes_never_panic() {
    let mut random = Random::new(2);
    for _ in 0..MUTATIONS {
        let len = random.index(80);
        let bytes = random.bytes(len);
        targets::decode_server(&bytes);
        targets::decode_client(&bytes);
        targets::roundtrip(&bytes);
    }
}

fn corpus(target: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../tests/fuzz/corpus").join(target)
}

/// Returns the corpus seeds: one small packet per type, version and sender.
fn seeds() -> Vec<(&'static str, String, Vec<u8>)> {
    let mut seeds = Vec::new();
    let mut random = Random::new(3);
    for version in VERSIONS {
        for sender in [EndpointRole::Client, EndpointRole::Server] {
            for kind in kinds(sender, version) {
                let choices = random.bytes(60);
                let sample = Sample::new(kind, version, sender, &mut Source::new(&choices));
                let mut bytes = Vec::new();
                encode(&sample.packet(), version, &mut bytes).unwrap();
                let target = if sender == EndpointRole::Client { "decode_server" } else { "decode_client" };
                let name = format!("{kind:?}-{version:?}").to_lowercase();
                if bytes.len() < 400 {
                    seeds.push((target, name, [vec![choice(version, &bytes), 0], bytes].concat()));
                }
            }
        }
    }
    for at in 0..24 {
        seeds.push(("roundtrip", format!("choices-{at:02}"), random.bytes(20 + 8 * at)));
    }
    seeds
}

/// Checks that the corpus contains the current seeds. `PRIMER_WRITE_CORPUS=1` writes the seeds first.
#[test]
fn corpus_contains_current_seeds() {
    for (target, name, bytes) in seeds() {
        let path = corpus(target).join(name);
        if env::var_os("PRIMER_WRITE_CORPUS").is_some() {
            fs::create_dir_all(corpus(target)).unwrap();
            fs::write(&path, &bytes).unwrap();
        }
        assert_eq!(fs::read(&path).ok(), Some(bytes), "{}", path.display());
    }
}

#[test]
fn corpus_inputs_never_panic() {
    for name in ["decode_server", "decode_client", "roundtrip"] {
        let target = match name {
            "decode_server" => targets::decode_server,
            "decode_client" => targets::decode_client,
            _ => targets::roundtrip,
        };
        let mut random = Random::new(4);
        let mut files = 0;
        for entry in fs::read_dir(corpus(name)).unwrap() {
            let bytes = fs::read(entry.unwrap().path()).unwrap();
            target(&bytes);
            for _ in 0..200 {
                let mut changed = bytes.clone();
                mutate(&mut random, &mut changed);
                target(&changed);
            }
            files += 1;
        }
        assert!(files >= 20, "{name} has only {files} seeds");
    }
}
