//! Data directory: its disk budget, its owner, and the log of its recovery.

use std::{
    fs,
    os::unix::fs::{MetadataExt, lchown},
    path::Path,
    time::Duration,
};

use primer_broker::{
    DataOptions,
    storage::{self, Report},
};
use primer_core::quantity::size;

use crate::machine::ThisMachine;

pub(crate) fn budget(text: &str) -> Result<u64, String> {
    let least = storage::BUDGET_BYTES_MIN;
    size(text).and_then(|bytes| {
        if bytes < least {
            Err(format!("`{text}` is too little: the minimum is {}M", least.div_ceil(1 << 20)))
        } else {
            Ok(bytes)
        }
    })
}

/// Returns the default disk budget.
pub(crate) fn budget_bytes(directory: &Path) -> u64 {
    primer_config::disk_bytes(&ThisMachine, directory)
}

/// Changes the owner of files that root has created in a data directory to the owner of the directory. Otherwise the
/// owner's broker could not use the files.
pub(crate) fn leave_to_owner(directory: &Path) {
    let Ok(folder) = fs::metadata(directory) else { return };
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.metadata().is_ok_and(|file| file.uid() != folder.uid())
            && let Err(error) = lchown(entry.path(), Some(folder.uid()), Some(folder.gid()))
        {
            eprintln!("primer: {}: cannot change the owner to that of the directory: {error}", entry.path().display());
        }
    }
}

/// Logs the result and the duration of the recovery.
pub(crate) fn tell(data: &DataOptions, report: &Report, took: Duration) {
    let DataOptions { directory, store, .. } = data;
    tracing::info!(
        "Persistent sessions, retained and delayed messages are stored in {}, up to {} MiB (--disk-limit)",
        directory.display(),
        store.budget_bytes >> 20
    );
    let how = if report.was_unclean { " after an unclean stop" } else { "" };
    tracing::info!("Opened the store{how} in {} ms; stored messages: {}", took.as_millis(), report.messages);
    for file in &report.set_aside {
        tracing::error!(
            "{} is damaged ({}) and was set aside; {} records were recovered. The lost records may include \
             acknowledged messages",
            file.file,
            file.why,
            file.rows
        );
    }
    for file in &report.missing {
        tracing::error!("{file} is missing, and not removed by the broker. Acknowledged messages may be lost");
    }
    if report.damaged > 0 {
        tracing::error!("{} damaged records were skipped", report.damaged);
    }
}
