//! The data directory's disk budget, ownership and recovery logging.

use std::{
    fs,
    os::unix::fs::{MetadataExt, lchown},
    path::Path,
    time::Duration,
};

use primer::frontend::storage::{self, RecoveryReport};
use primer_broker::DataOptions;
use primer_core::quantity::size;

use crate::{machine::ThisMachine, report};

pub(crate) fn budget(text: &str) -> Result<u64, String> {
    let least = storage::BUDGET_BYTES_MIN;
    size(text).and_then(|bytes| {
        if bytes < least {
            Err(format!("must be a size of at least {}M, got {text:?}", least.div_ceil(1 << 20)))
        } else {
            Ok(bytes)
        }
    })
}

/// Returns the default disk budget.
pub(crate) fn budget_bytes(directory: &Path) -> u64 {
    primer_config::disk_bytes(&ThisMachine, directory)
}

/// Changes the owner of files that root created in a data directory to the directory's owner, whose broker could not
/// use them otherwise.
pub(crate) fn restore_file_ownership(directory: &Path) {
    let Ok(folder) = fs::metadata(directory) else { return };
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.metadata().is_ok_and(|file| file.uid() != folder.uid())
            && let Err(error) = lchown(entry.path(), Some(folder.uid()), Some(folder.gid()))
        {
            report::warning(format!("failed to change owner of {}: {error}", entry.path().display()));
        }
    }
}

/// Logs the result and duration of recovery.
pub(crate) fn log_recovery(data: &DataOptions, report: &RecoveryReport, took: Duration) {
    let DataOptions { directory, store, .. } = data;
    tracing::info!(
        path = %directory.display(),
        messages = report.messages,
        unclean_shutdown = report.was_unclean,
        disk_limit_mib = store.budget_bytes >> 20,
        elapsed = ?took,
        "opened message store"
    );
    for file in &report.set_aside {
        tracing::error!(
            path = %file.file,
            error = %file.why,
            recovered_records = file.rows,
            "corrupt store file set aside; acknowledged messages may have been lost"
        );
    }
    for file in &report.missing {
        tracing::error!(path = %file, "store file is missing; acknowledged messages may have been lost");
    }
    if report.damaged > 0 {
        tracing::error!(count = report.damaged, "skipped corrupt records");
    }
}
