//! `cargo xtask package`: builds a package for Debian and its derivatives with dpkg-deb.

mod program;
mod tree;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use self::{program::Program, tree::Tree};
use crate::{build::Processor, workspace::Workspace};

#[derive(Debug, Default)]
struct Options {
    /// The binary to package. By default, the task builds it.
    bin: Option<PathBuf>,
    /// A binary that runs on this machine, used to generate the man pages and completions. Defaults to `bin`.
    native: Option<PathBuf>,
    /// Output directory for the package.
    out: Option<PathBuf>,
}

/// Builds the package.
pub(crate) fn run(workspace: &Workspace, args: &[&str]) -> Result<()> {
    let options = read(args)?;
    let bin = options.bin.map_or_else(|| Processor::for_host()?.build(workspace, "dist", &[]), Ok)?;
    let out = options.out.unwrap_or(workspace.target_directory()?.join("package"));
    let package = pack(workspace, &bin, options.native.as_deref().unwrap_or(&bin), &out)?;
    println!("{}", package.display());
    Ok(())
}

/// Packages `bin` into the directory `out` and returns the package's path. `native` generates the man pages and
/// completions.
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
            _ => bail!("unknown option or missing path: {}; valid options are --bin, --native and --out", pair[0]),
        }
    }
    Ok(options)
}

/// Returns the workspace version.
pub(crate) fn version(workspace: &Workspace) -> Result<String> {
    let manifest: toml::Table = workspace.read("Cargo.toml")?.parse().context("Cargo.toml")?;
    let version = manifest.get("workspace").and_then(|it| it.get("package")).and_then(|it| it.get("version"));
    version.and_then(toml::Value::as_str).map(str::to_owned).context("Cargo.toml has no workspace.package.version")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_and_version_are_parsed() {
        let options = read(&["--bin", "a", "--out", "b"]).unwrap();
        assert_eq!((options.bin, options.out, options.native), (Some("a".into()), Some("b".into()), None));
        assert!(read(&["--bin"]).is_err() && read(&["--nothing", "x"]).is_err());
        assert_eq!(version(&Workspace::find().unwrap()).unwrap(), env!("CARGO_PKG_VERSION"));
    }
}
