//! `primer import --install`: converts a mosquitto.conf into the service's configuration and copies the files that it
//! refers to.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, bail};
use primer_config::mosquitto::{self, FileCopy, ServicePaths};
use primer_diagnostic::Diagnostic;

use crate::{
    atomic_write::{SERVICE_MODE, place},
    machine::ThisMachine,
};

pub(super) fn run(file: &Path, directory: &Path) -> anyhow::Result<ExitCode> {
    let group = fs::metadata(directory).ok().filter(fs::Metadata::is_dir).map(|there| there.gid());
    let Some(group) = group else {
        bail!(Diagnostic::new(format!("directory {} does not exist", directory.display())).with_hint(format!(
            "install the Debian package, or run `useradd --system primer && install -d -m 0750 -g primer {}`",
            directory.display()
        )));
    };
    let service = ServicePaths { configuration: directory.to_owned(), ..ServicePaths::default() };
    let imported = mosquitto::import_for(file, &ThisMachine, Some(&service))?;
    // All files are read before any file is written.
    let read = |copy: &FileCopy| {
        let bytes = fs::read(&copy.from);
        let bytes = bytes.with_context(|| {
            Diagnostic::new(format!("failed to read {}", copy.from.display())).with_hint("try again with sudo")
        })?;
        Ok((copy.to.clone(), bytes))
    };
    let mut files: Vec<(PathBuf, Vec<u8>)> = imported.copies.iter().map(read).collect::<anyhow::Result<_>>()?;
    let configuration = directory.join("primer.toml");
    files.push((configuration.clone(), imported.toml.clone().into_bytes()));
    for (path, bytes) in &files {
        place(path, bytes, SERVICE_MODE, Some(group)).with_context(|| format!("failed to write {}", path.display()))?;
    }
    eprint!("{}", mosquitto::format_notes(&imported.notes));
    println!("created {} from {}", configuration.display(), file.display());
    for FileCopy { from, to } in &imported.copies {
        println!("copied {1} to {0}; the broker reads only the copy", to.display(), from.display());
    }
    println!("\nNext, run these commands as root:");
    println!("  primer config check -c {}", configuration.display());
    println!("  systemctl disable --now mosquitto");
    if let Some(database) = &imported.database {
        let (database, data) = (database.display(), service.data.display());
        println!("  primer import {database} --data {data} --mosquitto-config {}", file.display());
    }
    println!("  systemctl enable --now primer");
    Ok(super::exit_code(imported.differs()))
}
