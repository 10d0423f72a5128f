//! `cargo xtask release`: builds all release files into `target/dist-files`.
//!
//! Each architecture gets a Debian package, an archive with the static binary, a container image and a Python wheel,
//! all of which include the licenses. It also gets a CycloneDX SBOM. `SHA256SUMS` lists them all.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use crate::{
    build::{self, PROCESSORS, Processor},
    licences, package,
    workspace::Workspace,
};

/// Tools that can build an image. They all accept the same build options.
const IMAGE_BUILDERS: [&str; 3] = ["buildah", "podman", "docker"];

/// Repository files that ship with the static binary.
const DOCUMENTS: [&str; 3] = ["CHANGELOG.md", "LICENSE-APACHE", "LICENSE-MIT"];

/// Generates the software bill of materials (SBOM).
const SBOM_TOOL: &str = "cargo-cyclonedx@0.5.10";

/// The tools and directories for one release.
struct Release<'a> {
    workspace: &'a Workspace,
    version: String,
    profile: &'a str,
    image_builder: &'static str,
    /// A binary that runs on this machine, used to generate the man pages and completions.
    native: PathBuf,
    /// Directory for intermediate files.
    work: PathBuf,
    /// Directory for the release files.
    out: PathBuf,
}

/// Builds everything for the named architectures, or for all of them if none is named.
pub(crate) fn run(workspace: &Workspace, args: &[&str]) -> Result<()> {
    let mut profile = "dist";
    let mut native = None;
    let mut processors = Vec::new();
    let mut args = args.iter().copied();
    while let Some(word) = args.next() {
        match word {
            "--profile" => profile = args.next().context("--profile requires a profile name")?,
            "--native" => native = Some(PathBuf::from(args.next().context("--native requires a path")?)),
            name => processors.push(Processor::named(name)?),
        }
    }
    if processors.is_empty() {
        processors.extend(&PROCESSORS);
    }
    let is_installed = |name: &&str| Command::new(name).arg("--version").output().is_ok();
    let release = Release {
        workspace,
        version: package::version(workspace)?,
        profile,
        image_builder: IMAGE_BUILDERS.into_iter().find(is_installed).context("install buildah, podman or docker")?,
        native: native.map_or_else(|| build::native(workspace), Ok)?,
        work: workspace.target_directory()?.join("package"),
        out: workspace.target_directory()?.join("dist-files"),
    };
    release.begin()?;
    for processor in processors {
        release.build_package(processor)?;
        release.write_sbom(processor)?;
        let folder = release.build_static(processor)?;
        release.pack_archive(processor, &folder)?;
        release.pack_image(processor, &folder)?;
        release.pack_wheel(&folder)?;
    }
    release.write_checksums()
}

impl Release<'_> {
    /// Empties the output directory, so that the checksums don't include files from an earlier run. Also installs the
    /// wheel and SBOM tools up front, because the builds take a long time.
    fn begin(&self) -> Result<()> {
        if self.out.exists() {
            fs::remove_dir_all(&self.out).with_context(|| self.out.display().to_string())?;
        }
        fs::create_dir_all(&self.out).with_context(|| self.out.display().to_string())?;
        build::run(self.workspace.cargo(&["install", "--quiet", "--locked", SBOM_TOOL, "--root"]).arg(&self.work))?;
        build::run(Command::new("python3").args(["-m", "venv"]).arg(self.work.join("venv")))
            .context("building the wheel requires Python with the venv module")?;
        build::run(self.pip().args(["install", "--quiet", "--requirement", "packaging/python/requirements-build.txt"]))
    }

    /// The package links to the system's C library, to benefit from its updates and its name resolution methods, such
    /// as mDNS.
    fn build_package(&self, processor: &Processor) -> Result<()> {
        let program = processor.build(self.workspace, self.profile, &[])?;
        let package = package::pack(self.workspace, &program, &self.native, &self.work)?;
        copy_into(&package, &self.out)
    }

    /// The tool has no option for an output directory. It writes a file next to the manifest of every binary in the
    /// workspace, so `.gitignore` lists those files.
    fn write_sbom(&self, processor: &Processor) -> Result<()> {
        let mut tool = Command::new(self.work.join("bin/cargo-cyclonedx"));
        tool.args(["cyclonedx", "--format", "json", "--spec-version", "1.5", "--describe", "binaries"]);
        build::run(tool.args(["--target", processor.target]).current_dir(self.workspace.root()))?;
        let generated = self.workspace.root().join("operate/daemon/primer_bin.cdx.json");
        let sbom = self.out.join(format!("primer_{}_{}.cdx.json", self.version, processor.debian));
        fs::copy(&generated, sbom).with_context(|| format!("failed to copy {}", generated.display()))?;
        Ok(())
    }

    /// Returns a directory containing the static binary and its documents.
    fn build_static(&self, processor: &Processor) -> Result<PathBuf> {
        let program = processor.build(self.workspace, self.profile, &["-Ctarget-feature=+crt-static"])?;
        processor.smoke_test(&program)?;
        let folder = self.work.join(format!("static-{}", processor.debian));
        fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
        copy_into(&program, &folder)?;
        for document in DOCUMENTS {
            copy_into(&self.workspace.root().join(document), &folder)?;
        }
        fs::write(folder.join(licences::FILE_NAME), licences::list(self.workspace, processor.target)?)?;
        Ok(folder)
    }

    fn pack_archive(&self, processor: &Processor, folder: &Path) -> Result<()> {
        let archive = self.out.join(format!("primer_{}_{}.tar.gz", self.version, processor.debian));
        let mut tar = Command::new("tar");
        tar.args(["--create", "--gzip", "--owner=0", "--group=0", "--file"]).arg(archive);
        build::run(tar.args(["primer", licences::FILE_NAME]).args(DOCUMENTS).current_dir(folder))
    }

    /// Builds the image and saves it as a file for `docker load`.
    fn pack_image(&self, processor: &Processor, folder: &Path) -> Result<()> {
        let tag = format!("primer:{}-{}", self.version, processor.debian);
        let mut image = Command::new(self.image_builder);
        image.args(["build", "--file", "packaging/Dockerfile", "--platform", processor.platform, "--tag", &tag]);
        // Buildah's and Podman's default format doesn't support HEALTHCHECK.
        image.env("BUILDAH_FORMAT", "docker");
        build::run(image.arg(folder).current_dir(self.workspace.root()))?;

        let file = self.out.join(format!("primer_{}_{}.image.tar", self.version, processor.debian));
        let mut save = Command::new(self.image_builder);
        if self.image_builder == "buildah" {
            save.args(["push", &tag, &format!("docker-archive:{}:{tag}", file.display())]);
        } else {
            save.args(["save", "--output"]).arg(file).arg(&tag);
        }
        build::run(&mut save)
    }

    /// The wheel contains the static binary, so it works with any C library.
    fn pack_wheel(&self, folder: &Path) -> Result<()> {
        let mut pip = self.pip();
        pip.args(["wheel", "--quiet", "--no-deps", "--no-build-isolation", "--wheel-dir"]).arg(&self.out);
        build::run(pip.arg("./packaging/python").env("PRIMER_WHEEL_PROGRAM", folder.join("primer")))
    }

    fn write_checksums(&self) -> Result<()> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.out)? {
            names.push(entry?.file_name());
        }
        names.sort();
        let sums = build::output(Command::new("sha256sum").args(names).current_dir(&self.out))?;
        fs::write(self.out.join("SHA256SUMS"), &sums)?;
        print!("{}:\n{sums}", self.out.display());
        Ok(())
    }

    fn pip(&self) -> Command {
        let mut pip = Command::new(self.work.join("venv/bin/pip"));
        pip.arg("--disable-pip-version-check").current_dir(self.workspace.root());
        pip
    }
}

fn copy_into(file: &Path, folder: &Path) -> Result<()> {
    let copy = folder.join(file.file_name().unwrap_or_default());
    fs::copy(file, &copy).with_context(|| format!("failed to copy {} to {}", file.display(), copy.display()))?;
    Ok(())
}
