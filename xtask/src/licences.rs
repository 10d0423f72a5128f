//! The licenses of the crates in the binary. Most of them require their text to be included with every copy.

use std::{collections::BTreeMap, fmt::Write as _, fs, path::Path};

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::{build, workspace::Workspace};

/// The list's file name in each package.
pub(crate) const FILE_NAME: &str = "THIRD-PARTY-LICENSES";

/// Uppercase name prefixes of a crate's license and notice files.
const NOTICE_FILES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Crate>,
}

/// A crate in the output of `cargo metadata`.
#[derive(Deserialize)]
struct Crate {
    name: String,
    version: String,
    /// SPDX expression.
    license: Option<String>,
    /// `None` for a workspace crate.
    source: Option<String>,
    manifest_path: Box<Path>,
}

/// Returns the list of crates and their licenses, followed by each distinct license text.
pub(crate) fn list(workspace: &Workspace, target: &str) -> Result<String> {
    // `cargo metadata` also includes test dependencies, so use the tree to select the crates.
    let mut tree = workspace.cargo(&["tree", "--locked", "--package", "primer-daemon", "--target", target]);
    let tree = build::output(tree.args(["--edges", "normal,no-proc-macro", "--prefix", "none"]))?;
    let mut metadata = workspace.cargo(&["metadata", "--locked", "--format-version", "1", "--filter-platform", target]);
    let Metadata { packages } = serde_json::from_str(&build::output(&mut metadata)?).context("cargo metadata")?;

    let mut list = "Primer includes the following crates.\n\n".to_owned();
    let mut crates_by_notice: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for foreign in packages.iter().filter(|package| package.source.is_some() && is_in_tree(&tree, package)) {
        let licence = foreign.license.as_deref().unwrap_or("see its text below");
        writeln!(list, "{} {}: {licence}", foreign.name, foreign.version)?;
        for text in read_notices(foreign)? {
            crates_by_notice.entry(text).or_default().push(&foreign.name);
        }
    }
    for (text, users) in crates_by_notice {
        writeln!(list, "\n{:=<80}\n{}\n\n{text}", "", users.join(", "))?;
    }
    Ok(list)
}

/// Returns true if a line of the tree, such as `bytes v1.12.0 (*)`, names the crate.
fn is_in_tree(tree: &str, package: &Crate) -> bool {
    let version = format!("v{}", package.version);
    tree.lines().any(|line| line.split(' ').take(2).eq([package.name.as_str(), version.as_str()]))
}

fn read_notices(package: &Crate) -> Result<Vec<String>> {
    let folder = package.manifest_path.parent().context("the manifest path has no parent directory")?;
    let mut notices = Vec::new();
    // The C library bundled with `tikv-jemalloc-sys` has its own license.
    let bundled = fs::read_dir(folder.join("jemalloc")).into_iter().flatten();
    for entry in fs::read_dir(folder).with_context(|| folder.display().to_string())?.chain(bundled) {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
        if path.is_file() && NOTICE_FILES.iter().any(|beginning| name.starts_with(beginning)) {
            let bytes = fs::read(&path).with_context(|| path.display().to_string())?;
            notices.push(String::from_utf8_lossy(&bytes).trim().to_owned());
        }
    }
    Ok(notices)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::Processor;

    #[test]
    fn list_includes_runtime_crates_but_not_dev_dependencies() {
        let target = Processor::for_host().unwrap().target;
        let list = list(&Workspace::find().unwrap(), target).unwrap();
        let lists = |name: &str| list.lines().any(|line| line.starts_with(&format!("{name} ")));
        assert!(lists("redb") && lists("rhai") && lists("ring"));
        assert!(!lists("proptest") && !lists("primer-core"));
        assert!(list.contains("Permission is hereby granted, free of charge"));
    }
}
