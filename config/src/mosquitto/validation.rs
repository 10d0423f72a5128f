//! Trial load of the result, so that no import ends well with a configuration that does not start.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use primer_diagnostic::Diagnostic;

use super::report::Report;
use crate::{
    FileKind, Flags, Machine, Origin,
    schema::{self, Form},
};

const NAME: &str = "primer.toml";

/// A machine on which the result is the configuration.
struct WithResult<'w> {
    text: &'w str,
    machine: &'w dyn Machine,
}

/// Notes the faults of a configuration. Missing files are left out: the result may be for another machine.
pub(super) fn note_faults(text: &str, machine: &dyn Machine, report: &mut Report) {
    let flags = Flags { config: Some(NAME.into()), ..Flags::default() };
    let Err(faults) = crate::load(&flags, &BTreeMap::new(), &WithResult { text, machine }) else { return };
    let is_of_file =
        |key: &str| schema::find(key).is_some_and(|key| matches!(key.form, Form::File | Form::Folder | Form::NewPath));
    for fault in faults.0.into_iter().filter(|fault| !is_of_file(&fault.key)) {
        let says = Diagnostic { message: fault.says, hint: fault.hint };
        report.different(&Origin::Default, fault.key, says.context("Primer will not start until this is fixed"));
    }
}

impl Machine for WithResult<'_> {
    fn read(&self, file: &Path) -> io::Result<String> {
        if file == NAME { Ok(self.text.to_owned()) } else { self.machine.read(file) }
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        self.machine.list(folder)
    }

    fn look(&self, path: &Path) -> Option<FileKind> {
        if path == NAME { Some(FileKind::File) } else { self.machine.look(path) }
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
