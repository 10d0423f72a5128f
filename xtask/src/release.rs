//! `cargo xtask release`: a Debian package, a static program and a container image for each processor.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use crate::{
    build::{self, PROCESSORS, Processor},
    package,
    workspace::Workspace,
};

/// Programs that can build an image. All take the same options.
const IMAGE_BUILDERS: [&str; 3] = ["buildah", "podman", "docker"];

/// Builds everything for the named processors, or for all.
pub(crate) fn run(workspace: &Workspace, args: &[&str]) -> Result<()> {
    let mut profile = "dist";
    let mut native = None;
    let mut processors = Vec::new();
    let mut args = args.iter().copied();
    while let Some(word) = args.next() {
        match word {
            "--profile" => profile = args.next().context("--profile needs the name of a profile")?,
            "--native" => native = Some(PathBuf::from(args.next().context("--native needs a path")?)),
            name => processors.push(Processor::named(name)?),
        }
    }
    if processors.is_empty() {
        processors.extend(&PROCESSORS);
    }
    let is_installed = |name: &&str| Command::new(name).arg("--version").output().is_ok();
    let builder = IMAGE_BUILDERS.into_iter().find(is_installed).context("install buildah, podman or docker")?;
    let native = native.map_or_else(|| build::native(workspace), Ok)?;
    let out = workspace.target_directory()?.join("package");
    for processor in processors {
        // A package uses the system's C library, for its updates and for its ways to resolve names, such as mDNS.
        let dynamic = processor.build(workspace, profile, &[])?;
        package::pack(workspace, &dynamic, &native, &out)?;
        let folder = out.join(format!("static-{}", processor.debian));
        build_static(workspace, processor, profile, &folder)?;
        let tag = format!("primer:{}", processor.debian);
        let mut image = Command::new(builder);
        image.args(["build", "--file", "packaging/Dockerfile", "--platform", processor.platform, "--tag", &tag]);
        // The default format of Buildah and Podman has no HEALTHCHECK.
        image.env("BUILDAH_FORMAT", "docker");
        build::run(image.arg(&folder).current_dir(workspace.root()))?;
    }
    Ok(())
}

fn build_static(workspace: &Workspace, processor: &Processor, profile: &str, folder: &Path) -> Result<()> {
    let built = processor.build(workspace, profile, &["-Ctarget-feature=+crt-static"])?;
    processor.try_out(&built)?;
    let program = folder.join("primer");
    let copied = fs::create_dir_all(folder).and_then(|()| fs::copy(built, &program));
    copied.with_context(|| format!("cannot write {}", program.display()))?;
    println!("{}", program.display());
    Ok(())
}
