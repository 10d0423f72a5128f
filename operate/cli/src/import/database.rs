//! `primer import mosquitto.db --data DIR`: takes over the sessions, the waiting messages and the retained messages.

use std::{io::Cursor, path::Path, process::ExitCode, time::SystemTime};

use anyhow::Context;
use primer_broker::storage;
use primer_dump::{Converted, Restore, Source};

use crate::data_dir::{budget_bytes, leave_to_owner};

pub(super) fn run(file: &Path, directory: &Path, merge: bool) -> anyhow::Result<ExitCode> {
    let bytes = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let nothing_imported = || format!("nothing was imported from {}", file.display());
    let converted = primer_dump::convert_mosquitto(&bytes, env!("CARGO_PKG_VERSION"), SystemTime::now());
    let Converted { dump, sessions, subscriptions, waiting, retained, omissions } =
        converted.with_context(nothing_imported)?;

    let store = storage::Options { budget_bytes: budget_bytes(directory), ..storage::Options::default() };
    let what = Restore { directory: directory.to_owned(), store, merge, holds: false, redact: |_, _, _| None };
    let restored = primer_dump::restore(what, Source::Stream(Box::new(Cursor::new(dump))), &mut |_| {});
    leave_to_owner(directory);
    restored.with_context(nothing_imported)?;

    println!(
        "imported {sessions} sessions with {subscriptions} subscriptions and {waiting} waiting messages, and \
         {retained} retained messages"
    );
    omissions.iter().for_each(|omission| eprintln!("{omission}"));
    Ok(super::exit_code(!omissions.is_empty()))
}
