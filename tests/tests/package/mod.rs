//! The Debian package: dpkg installs, upgrades, removes and purges it in a disposable copy of this machine.
//!
//! The copy is an overlay on the root directory, in its own mount and network namespaces. It requires root, permission
//! from the kernel, and Debian's tools.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod wheel;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use primer_harness::{ScratchDir, peers, program};

/// A script that creates the copy and runs a command in it. Its arguments are the test directory and the command.
const OUTSIDE: &str = r#"
folder=$1
shift
mount --make-rprivate /
mount -t tmpfs tmpfs "$folder/copy"
root=$folder/copy/root
mkdir "$folder/copy/upper" "$folder/copy/work" "$root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$folder/copy/upper,workdir=$folder/copy/work" "$root"
mount -t proc proc "$root/proc" 2>/dev/null || mount --rbind /proc "$root/proc"
mount --rbind /dev "$root/dev"
mount -t sysfs sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup" || true
for fresh in run tmp; do mount -t tmpfs tmpfs "$root/$fresh"; done
mkdir "$root/packages"
mount --bind "$folder" "$root/packages"
# Nothing of this machine starts there, and whatever it has of the package is gone.
rm -rf "$root"/etc/systemd/system/*.wants "$root/etc/primer" "$root/var/lib/primer"
printf '[Unit]\nRequires=basic.target site.service\n' >"$root/etc/systemd/system/site.target"
printf '[Unit]\nAfter=basic.target\n[Service]\nType=oneshot\nExecStart=/bin/sh /packages/site.sh\n' \
    >"$root/etc/systemd/system/site.service"
# dpkg would index all manual pages of the machine after each step.
rm -f "$root/var/lib/man-db/auto-update"
ip link set lo up
exec chroot "$root" "$@"
"#;

/// lintian arguments. Errors fail the test. The hundred generated man pages are skipped, because they would take longer
/// than everything else.
const LINTIAN: [&str; 5] = ["--allow-root", "--fail-on", "error", "--dont-check-part", "documentation/manual"];

fn succeeds(command: &mut Command) -> bool {
    command.stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

/// Builds a package from the binary under test, without debug symbols.
fn package(folder: &Path) -> PathBuf {
    let bin = folder.join("primer");
    let built = program::command().get_program().to_owned();
    if !succeeds(Command::new("strip").arg("-o").arg(&bin).arg(&built)) {
        fs::copy(&built, &bin).unwrap();
    }
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("..")).args([
        "run",
        "--quiet",
        "--package",
        "xtask",
        "--",
        "package",
        "--bin",
    ]);
    command
        .arg(&bin)
        .arg("--out")
        .arg(folder)
        .env("DPKG_DEB_COMPRESSOR_TYPE", "gzip")
        .env("DPKG_DEB_COMPRESSOR_LEVEL", "1");
    command.env("DEBFULLNAME", "Tests").env("DEBEMAIL", "nobody@debian.org");
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().into()
}

#[test]
#[ignore = "nightly, needs root, dpkg, lintian, systemd and mosquitto"]
fn package_installs_upgrades_removes_and_purges() {
    let folder = ScratchDir::new("package");
    fs::create_dir(folder.file("copy")).unwrap();
    let package = package(&folder);
    let output = peers::command("lintian").args(LINTIAN).arg(&package).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    fs::rename(&package, folder.file("old.deb")).unwrap();
    folder.write("inside.sh", include_str!("inside.sh"));
    folder.write("site.sh", include_str!("site.sh"));
    let mut namespaces = peers::command("unshare");
    namespaces.args(["-mn", "sh", "-eu", "-c", OUTSIDE, "sh"]).arg(folder.path()).args([
        "sh",
        "-eu",
        "/packages/inside.sh",
    ]);
    let output = namespaces.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.ends_with("all is well\n"), "{output:#?}");
    follow_migration_guide(&folder);
}

/// Follows the mosquitto migration guide to the letter, under the system's own systemd.
fn follow_migration_guide(folder: &Path) {
    let mut namespaces = Command::new("timeout");
    namespaces.args(["-k", "5", "300", "unshare", "-mnpf", "--cgroup", "sh", "-eu", "-c", OUTSIDE, "sh"]).arg(folder);
    let systemd = ["env", "container=test", "/lib/systemd/systemd", "--system", "--unit=site.target"];
    let output = namespaces.args(systemd).output().unwrap();
    let text = fs::read_to_string(folder.join("site.log")).unwrap_or_default();
    assert!(text.ends_with("the site has moved\n"), "{text}\n{output:#?}");
}
