//! A package's files, laid out as on the installed system.

use std::{
    fmt::Write as _,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail};

use super::program::Program;
use crate::{build::Processor, licences, workspace::Workspace};

/// Repository files and their paths in the package.
const FILES: &[(&str, &str)] = &[
    ("packaging/primer.service", "lib/systemd/system/primer.service"),
    ("packaging/primer.toml", "etc/primer/primer.toml"),
    ("packaging/grafana/primer.json", "usr/share/doc/primer/examples/grafana.json"),
    ("packaging/prometheus/alerts.yml", "usr/share/doc/primer/examples/alerts.yml"),
    ("packaging/primer.socket", "usr/share/doc/primer/examples/primer.socket"),
    ("config/primer.toml", "usr/share/doc/primer/examples/primer.toml"),
];

/// Files that are compressed in the package.
const PACKED: &[(&str, &str)] = &[
    ("CHANGELOG.md", "usr/share/doc/primer/CHANGELOG.md"),
    ("docs/guides/from-mosquitto.md", "usr/share/doc/primer/from-mosquitto.md"),
];

/// Each shell and the path of its completion script.
const COMPLETIONS: &[(&str, &str)] = &[
    ("bash", "usr/share/bash-completion/completions/primer"),
    ("zsh", "usr/share/zsh/vendor-completions/_primer"),
    ("fish", "usr/share/fish/vendor_completions.d/primer.fish"),
];

const CHANGELOG: &str = "usr/share/doc/primer/changelog";

const MANUAL: &str = "usr/share/man/man1";

const ABOUT: &str = "Description: MQTT broker and message queue for the network's edge
 Primer speaks MQTT 3.1, 3.1.1 and 5.0 over TCP, TLS, WebSocket and Unix
 sockets. What it has acknowledged is on the disk and survives a power cut.
 It has durable queues with consumer groups, rules in scripts, and takes over
 the configuration, passwords and ACL of a mosquitto.
";

/// A staging directory for a package's files.
#[derive(Debug)]
pub(super) struct Tree(PathBuf);

impl Tree {
    /// Creates an empty directory, removing any files from an earlier package.
    pub(super) fn begin(root: PathBuf) -> Result<Self> {
        if root.exists() {
            fs::remove_dir_all(&root).with_context(|| root.display().to_string())?;
        }
        fs::create_dir_all(&root).with_context(|| root.display().to_string())?;
        Ok(Self(root))
    }

    /// Adds all files except licenses and metadata. `native` is a binary that runs on this machine.
    pub(super) fn fill(&self, workspace: &Workspace, bin: &Path, native: &Path) -> Result<()> {
        let program = self.prepare_path("usr/bin/primer")?;
        fs::copy(bin, &program).with_context(|| bin.display().to_string())?;
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
        for (from, to) in FILES {
            self.write(to, workspace.read(from)?.as_bytes())?;
        }
        for (from, to) in PACKED {
            self.write(to, workspace.read(from)?.as_bytes())?;
            self.gzip(to)?;
        }
        for (shell, to) in COMPLETIONS {
            self.write(to, &output(native, &["completions", shell])?)?;
        }
        let manual = self.0.join(MANUAL);
        fs::create_dir_all(&manual)?;
        output(native, &["man", &manual.to_string_lossy()])?;
        for page in fs::read_dir(&manual)? {
            self.gzip(&format!("{MANUAL}/{}", page?.file_name().to_string_lossy()))?;
        }
        Ok(())
    }

    /// Adds Primer's license, and the licenses of the crates in the binary for this architecture.
    pub(super) fn add_licences(&self, workspace: &Workspace, processor: &Processor) -> Result<()> {
        let own = workspace.read("packaging/debian/copyright")? + &as_field("Expat", &workspace.read("LICENSE-MIT")?);
        self.write("usr/share/doc/primer/copyright", own.as_bytes())?;
        let others = format!("usr/share/doc/primer/{}", licences::FILE_NAME);
        self.write(&others, licences::list(workspace, processor.target)?.as_bytes())?;
        self.gzip(&others)
    }

    /// Adds the metadata that dpkg reads.
    pub(super) fn describe(&self, workspace: &Workspace, version: &str, program: &Program) -> Result<()> {
        let maker = MaintainerInfo::find(workspace);
        let changes = "See CHANGELOG.md.gz beside this file.";
        let changelog = format!(
            "primer ({version}) stable; urgency=medium\n\n  * {changes}\n\n -- {}  {}\n",
            maker.name, maker.time
        );
        self.write(CHANGELOG, changelog.as_bytes())?;
        self.gzip(CHANGELOG)?;
        let depends: Vec<&str> = program.depends.iter().map(String::as_str).chain(["adduser"]).collect();
        let mut control = format!(
            "Package: primer\nVersion: {version}\nArchitecture: {}\nMaintainer: {}\n",
            program.architecture, maker.name
        );
        let _ = writeln!(control, "Installed-Size: {}", installed_size_kib(&self.0)?);
        let _ = writeln!(control, "Depends: {}\nSection: net\nPriority: optional", depends.join(", "));
        control.push_str(ABOUT);
        self.write("DEBIAN/control", control.as_bytes())?;
        self.write("DEBIAN/conffiles", b"/etc/primer/primer.toml\n")?;
        for script in ["preinst", "postinst", "prerm", "postrm"] {
            let to = format!("DEBIAN/{script}");
            self.write(&to, workspace.read(&format!("packaging/debian/{script}"))?.as_bytes())?;
            fs::set_permissions(self.0.join(to), fs::Permissions::from_mode(0o755))?;
        }
        let sums = "find . -type f ! -path './DEBIAN/*' ! -path './etc/*' -printf '%P\\0' | sort -z | xargs -0 md5sum";
        let sums = Command::new("sh").args(["-c", sums]).current_dir(&self.0).output().context("md5sum")?;
        self.write("DEBIAN/md5sums", &sums.stdout)
    }

    /// Builds the package from the directory.
    pub(super) fn pack(&self, package: &Path) -> Result<()> {
        // This machine's umask must not affect the package.
        let status = Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&self.0).status().context("chmod")?;
        if !status.success() {
            bail!("chmod: {status}");
        }
        let mut command = Command::new("dpkg-deb");
        command.args(["--root-owner-group", "--build"]).arg(&self.0).arg(package).stdout(Stdio::null());
        let status = command.status().context("failed to start dpkg-deb; install it with `apt install dpkg`")?;
        if !status.success() {
            bail!("dpkg-deb: {status}");
        }
        Ok(())
    }

    /// Returns a file's path, creating its parent directories.
    fn prepare_path(&self, name: &str) -> Result<PathBuf> {
        let path = self.0.join(name);
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder).with_context(|| folder.display().to_string())?;
        }
        Ok(path)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let path = self.prepare_path(name)?;
        fs::write(&path, bytes).with_context(|| path.display().to_string())?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).with_context(|| path.display().to_string())
    }

    /// Compresses a file as Debian requires, omitting its name and timestamp so that builds are reproducible.
    fn gzip(&self, name: &str) -> Result<()> {
        let status = Command::new("gzip").args(["-9", "-n", "-f"]).arg(self.0.join(name)).status().context("gzip")?;
        if !status.success() {
            bail!("gzip {name}: {status}");
        }
        Ok(())
    }
}

/// The package maintainer, and the time of the last source change.
struct MaintainerInfo {
    name: String,
    time: String,
}

impl MaintainerInfo {
    /// Determines the maintainer the way Debian's tools do: from `DEBFULLNAME` and `DEBEMAIL`, falling back to git.
    fn find(workspace: &Workspace) -> Self {
        let git = |args: &[&str]| {
            let output = Command::new("git").args(args).current_dir(workspace.root()).output().ok();
            output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default()
        };
        let of = |variable: &str, key: &str| std::env::var(variable).unwrap_or_else(|_| git(&["config", key]));
        let name = format!("{} <{}>", of("DEBFULLNAME", "user.name"), of("DEBEMAIL", "user.email"));
        Self { name, time: git(&["log", "-1", "--format=%cD"]) }
    }
}

/// Runs a program and returns its stdout.
fn output(program: &Path, args: &[&str]) -> Result<Vec<u8>> {
    let context =
        || format!("failed to run {} {}; pass a host binary with --native", program.display(), args.join(" "));
    let output = Command::new(program).args(args).stderr(Stdio::inherit()).output().with_context(context)?;
    if !output.status.success() {
        bail!("{}: {}", context(), output.status);
    }
    Ok(output.stdout)
}

/// Formats a license as a paragraph of a Debian copyright file.
fn as_field(name: &str, text: &str) -> String {
    let mut field = format!("License: {name}\n");
    for line in text.trim().lines() {
        let _ = writeln!(field, " {}", if line.trim().is_empty() { "." } else { line });
    }
    field
}

/// Returns a directory's size in KiB, as dpkg counts it.
fn installed_size_kib(folder: &Path) -> Result<u64> {
    let mut total = 0;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let about = entry.metadata()?;
        total += if about.is_dir() { 1 + installed_size_kib(&entry.path())? } else { about.len().div_ceil(1024) };
    }
    Ok(total)
}
