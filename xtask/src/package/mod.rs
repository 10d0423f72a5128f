//! `cargo xtask package`: builds a package for Debian and its derivatives with dpkg-deb.

mod program;
mod tree;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use self::{program::Program, tree::Tree};
use crate::{build::Processor, workspace::Workspace};

/// Options of the task.
#[derive(Debug, Default)]
struct Options {
    /// Program to package. By default, the task builds the program.
    bin: Option<PathBuf>,
    /// Program that runs on this machine, for the manual and the completions; `bin` by default.
    native: Option<PathBuf>,
    /// Folder for the package.
    out: Option<PathBuf>,
}

/// Builds the package.
pub(crate) fn run(workspace: &Workspace, args: &[&str]) -> Result<()> {
    let options = read(args)?;
    let bin = options.bin.map_or_else(|| Processor::of_this_machine()?.build(workspace, "dist", &[]), Ok)?;
    let out = options.out.unwrap_or(workspace.target_directory()?.join("package"));
    let package = pack(workspace, &bin, options.native.as_deref().unwrap_or(&bin), &out)?;
    println!("{}", package.display());
    Ok(())
}

/// Packs the program `bin` into the folder `out`, and returns the path of the package. The program `native` writes
/// the manual and the completions.
pub(crate) fn pack(workspace: &Workspace, bin: &Path, native: &Path, out: &Path) -> Result<PathBuf> {
    let program = Program::read(bin)?;
    let version = version(workspace)?;
    let name = format!("primer_{version}_{}", program.architecture);
    let tree = Tree::begin(out.join(&name))?;
    tree.fill(workspace, bin, native)?;
    tree.add_licences(workspace, Processor::named(program.architecture)?)?;
    tree.describe(workspace, &version, &program)?;
    let package = out.join(format!("{name}.deb"));
    tree.pack(&package)?;
    Ok(package)
}

fn read(args: &[&str]) -> Result<Options> {
    let mut options = Options::default();
    for pair in args.chunks(2) {
        match pair {
            ["--bin", path] => options.bin = Some(path.into()),
            ["--native", path] => options.native = Some(path.into()),
            ["--out", path] => options.out = Some(path.into()),
            _ => bail!("no such option, or one without its path: {}; there are --bin, --native and --out", pair[0]),
        }
    }
    Ok(options)
}

/// Returns the version of the workspace.
pub(crate) fn version(workspace: &Workspace) -> Result<String> {
    let manifest: toml::Table = workspace.read("Cargo.toml")?.parse().context("Cargo.toml")?;
    let version = manifest.get("workspace").and_then(|it| it.get("package")).and_then(|it| it.get("version"));
    version.and_then(toml::Value::as_str).map(str::to_owned).context("Cargo.toml has no workspace.package.version")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_have_paths() {
        let options = read(&["--bin", "a", "--out", "b"]).unwrap();
        assert_eq!((options.bin, options.out, options.native), (Some("a".into()), Some("b".into()), None));
        assert!(read(&["--bin"]).is_err() && read(&["--nothing", "x"]).is_err());
        assert_eq!(version(&Workspace::find().unwrap()).unwrap(), env!("CARGO_PKG_VERSION"));
    }
}
