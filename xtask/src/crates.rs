//! `cargo xtask crates`: packages the published crates and builds programs from those packages alone.
//!
//! This catches problems that the workspace hides, such as a file missing from a package or a feature that only the
//! tests enable.

use std::{fs, path::Path, process::Command};

use anyhow::{Context, Result};

use crate::{
    build,
    workspace::{Package, Workspace},
};

/// The front-page example's dependencies, besides the crate itself.
const EXAMPLE_DEPS: &str = r#"
serde = { version = "1", features = ["derive"] }
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
"#;

/// Packages the crates into `target/package`. Then runs the example from the crate's front page and checks the broker,
/// which depends on all the other packages.
pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    let mut published = workspace.packages()?;
    published.retain(Package::is_published);
    // The builds below verify the packages, which takes two builds instead of one per package.
    let mut pack = workspace.cargo(&["package", "--allow-dirty", "--no-verify"]);
    build::run(pack.args(published.iter().map(|package| format!("--package={}", package.name))))?;

    // Cargo would treat a package under the root as a workspace member.
    let outside = std::env::temp_dir().join(format!("primer-crates-{}", std::process::id()));
    let target = workspace.target_directory()?;
    unpack(&published, &target.join("package"), &outside)?;

    let package_in = |folder: &str| {
        let manifest = workspace.root().join(folder).join("Cargo.toml");
        published.iter().find(|package| package.manifest_path == manifest).context("a crate is not published")
    };
    let cargo = |command: &str, folder: &Path| {
        let mut cargo = workspace.cargo(&[command]);
        build::run(cargo.current_dir(folder).env("CARGO_TARGET_DIR", target.join("crates")))
    };
    let example = outside.join("example");
    write_example(workspace, package_in("primer/node")?, &example)?;
    cargo("run", &example)?;
    cargo("check", &outside.join(versioned_name(package_in("operate/daemon")?)))?;
    Ok(fs::remove_dir_all(outside)?)
}

/// Unpacks the archives into a directory and patches them in for the registry's crates.
fn unpack(packages: &[Package], archives: &Path, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder.join(".cargo"))?;
    let mut patches = String::from("[patch.crates-io]\n");
    for package in packages {
        let name = versioned_name(package);
        build::run(Command::new("tar").arg("-xzf").arg(archives.join(format!("{name}.crate"))).current_dir(folder))?;
        patches.push_str(&format!("{} = {{ path = \"{name}\" }}\n", package.name));
    }
    Ok(fs::write(folder.join(".cargo/config.toml"), patches)?)
}

/// Creates a project from the first example in `library`'s README.
fn write_example(workspace: &Workspace, library: &Package, folder: &Path) -> Result<()> {
    let page = fs::read_to_string(library.manifest_path.with_file_name("README.md"))?;
    let code = page.split("```").find_map(|block| block.strip_prefix("rust\n")).context("the README has no example")?;
    let Package { name, version, .. } = library;
    let manifest = format!(
        "[package]\nname = \"example\"\nedition = \"2024\"\n\n[dependencies]\n{name} = \"{version}\"{EXAMPLE_DEPS}"
    );
    fs::create_dir_all(folder.join("src"))?;
    fs::write(folder.join("src/main.rs"), code)?;
    fs::write(folder.join("Cargo.toml"), manifest)?;
    // Pin the dependencies to the tested versions, so that the result is reproducible.
    fs::copy(workspace.root().join("Cargo.lock"), folder.join("Cargo.lock"))?;
    Ok(())
}

fn versioned_name(package: &Package) -> String {
    format!("{}-{}", package.name, package.version)
}
