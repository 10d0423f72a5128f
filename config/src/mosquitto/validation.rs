//! Test-loads the generated configuration, so that an import never reports success for one that would fail to start.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use primer_diagnostic::Diagnostic;

use super::report::ImportReport;
use crate::{
    FileKind, Flags, Machine, ValueOrigin,
    schema::{self, Form},
};

const NAME: &str = "primer.toml";

/// Overlays the generated configuration on a machine's file system.
struct OverlayMachine<'w> {
    text: &'w str,
    machine: &'w dyn Machine,
}

/// Adds a note for each configuration error. Missing files are ignored, since the result may be meant for another
/// machine.
pub(super) fn report_load_errors(text: &str, machine: &dyn Machine, report: &mut ImportReport) {
    let flags = Flags { config: Some(NAME.into()), ..Flags::default() };
    let Err(faults) = crate::load(&flags, &BTreeMap::new(), &OverlayMachine { text, machine }) else { return };
    let is_path_key =
        |key: &str| schema::find(key).is_some_and(|key| matches!(key.form, Form::File | Form::Folder | Form::NewPath));
    for fault in faults.0.into_iter().filter(|fault| !is_path_key(&fault.key)) {
        let message = Diagnostic { message: fault.message, hint: fault.hint };
        report.different(
            &ValueOrigin::Default,
            fault.key,
            message.context("Primer will not start until this is fixed"),
        );
    }
}

impl Machine for OverlayMachine<'_> {
    fn read(&self, file: &Path) -> io::Result<String> {
        if file == NAME { Ok(self.text.to_owned()) } else { self.machine.read(file) }
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        self.machine.list(folder)
    }

    fn file_kind(&self, path: &Path) -> Option<FileKind> {
        if path == NAME { Some(FileKind::File) } else { self.machine.file_kind(path) }
    }

    fn memory_bytes(&self) -> u64 {
        self.machine.memory_bytes()
    }

    fn free_bytes(&self, _: &Path) -> Option<u64> {
        None
    }

    fn used_bytes(&self, _: &Path) -> u64 {
        0
    }

    fn log_bytes(&self, _: &Path) -> u64 {
        0
    }
}
