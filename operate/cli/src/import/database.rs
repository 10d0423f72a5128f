//! `primer import mosquitto.db --data DIR`: imports sessions, queued messages and retained messages.

use std::{
    io::Cursor,
    path::{Path, PathBuf},
    process::ExitCode,
    time::SystemTime,
};

use anyhow::Context;
use primer::StoreOptions;
use primer_config::mosquitto::{BridgeSession, bridge_sessions};
use primer_diagnostic::Diagnostic;
use primer_dump::{ConvertedDatabase, DumpSource, ExistingData, RestoreOptions};

use crate::{
    data_dir::{budget_bytes, restore_file_ownership},
    machine::ThisMachine,
    report,
    units::count_of,
};

pub(super) fn run(file: &Path, config: Option<&Path>, directory: &Path, merge: bool) -> anyhow::Result<ExitCode> {
    let bytes = std::fs::read(file).with_context(|| format!("failed to read {}", file.display()))?;
    let nothing_imported = || format!("nothing was imported from {}", file.display());
    let bridges = match config {
        Some(config) => bridge_sessions(config, &ThisMachine).with_context(nothing_imported)?,
        None => find_bridges(file),
    };
    let bridge_of = |id: &str, is_like_bridge| {
        bridges.iter().find(|session| session.matches(id, is_like_bridge)).map(|session| &*session.bridge)
    };
    let converted = primer_dump::convert_mosquitto(&bytes, bridge_of, env!("CARGO_PKG_VERSION"), SystemTime::now());
    let ConvertedDatabase { dump, sessions, subscriptions, waiting, retained, outboxes, possible_bridges, omissions } =
        converted.with_context(nothing_imported)?;
    // The configuration may be the wrong one, or may have changed.
    let bridge_warnings = possible_bridges.iter().map(|client_id| {
        Diagnostic::new(format!(
            "imported {client_id:?} as a client session; if it belongs to a mosquitto bridge, its messages will not \
             be forwarded"
        ))
        .with_hint("import again into an empty directory with the correct `--mosquitto-config`")
    });
    let warnings: Vec<_> = omissions.into_iter().map(Diagnostic::new).chain(bridge_warnings).collect();

    let store = StoreOptions { budget_bytes: budget_bytes(directory), ..StoreOptions::default() };
    let existing = if merge { ExistingData::Merge } else { ExistingData::Refuse };
    let what =
        RestoreOptions { directory: directory.to_owned(), store, existing, holds: false, redact: |_, _, _| None };
    let restored = primer_dump::restore(what, DumpSource::Stream(Box::new(Cursor::new(dump))), &mut |_| {});
    restore_file_ownership(directory);
    restored.with_context(nothing_imported)?;

    println!(
        "imported {} ({}, {}) and {}",
        count_of(sessions, "session"),
        count_of(subscriptions, "subscription"),
        count_of(waiting, "queued message"),
        count_of(retained, "retained message")
    );
    for (bridge, count) in outboxes {
        println!("imported {} into the outbox of bridge {bridge:?}", count_of(count, "message"));
    }
    warnings.iter().cloned().for_each(report::warning);
    Ok(super::exit_code(!warnings.is_empty()))
}

/// Returns the bridges from the first readable mosquitto.conf in the usual locations. The Docker image keeps it in
/// `../config`.
fn find_bridges(database: &Path) -> Vec<BridgeSession> {
    let directory = database.parent().unwrap_or(database);
    let places =
        [directory.to_owned(), directory.join(".."), directory.join("../config"), PathBuf::from("/etc/mosquitto")];
    places
        .iter()
        .find_map(|place| bridge_sessions(&place.join("mosquitto.conf"), &ThisMachine).ok())
        .unwrap_or_default()
}
