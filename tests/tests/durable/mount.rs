//! In-memory file systems, for faults that tests must not inflict on the real disk. Mounting requires root.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use primer_harness::peers;

/// A mounted file system that is unmounted on drop.
#[derive(Debug)]
pub(crate) struct Mount {
    path: PathBuf,
    /// The outer file system that holds this one's image file.
    _parent: Option<Box<Self>>,
}

impl Mount {
    /// Mounts a tmpfs with these options.
    pub(crate) fn tmpfs(options: &str) -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("primer-mount-{}-{number}", std::process::id()));
        std::fs::create_dir_all(&path).expect("failed to create the mount point");
        run(peers::command("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(&path));
        Self { path, _parent: None }
    }

    /// Mounts an ext4 image file to simulate a storage card. The file system becomes read-only on the first error.
    pub(crate) fn card() -> Self {
        Self::card_from(|image| {
            let file = std::fs::File::create(image).and_then(|file| file.set_len(100 << 20));
            file.expect("failed to create the card image");
            let mut format = peers::command("mkfs.ext4");
            format.args(["-q", "-F", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0"]).arg(image);
            format
        })
    }

    /// Mounts a copy of the card's image, which lacks everything that the kernel hasn't yet written to the card.
    #[track_caller]
    pub(crate) fn copy_of_card(&self) -> Self {
        Self::card_from(|image| {
            let mut copy = Command::new("cp");
            copy.arg(self.path.with_file_name("image")).arg(image);
            copy
        })
    }

    /// Runs the command returned by `make` to write an image, then mounts it.
    fn card_from(make: impl FnOnce(&Path) -> Command) -> Self {
        let mount = Self::tmpfs("size=128m");
        let image = mount.path.join("image");
        let path = mount.path.join("card");
        std::fs::create_dir_all(&path).expect("failed to create the mount point");
        run(&mut make(&image));
        run(peers::command("mount").args(["-o", "loop,errors=remount-ro"]).arg(&image).arg(&path));
        Self { path, _parent: Some(Box::new(mount)) }
    }

    /// Triggers a file system error in the kernel.
    #[track_caller]
    pub(crate) fn fail(&self) {
        let trigger = self.trigger().expect("a card");
        std::fs::write(trigger, "1").expect("failed to inject a file system error");
    }

    fn trigger(&self) -> Option<PathBuf> {
        let found = Command::new("findmnt").args(["-n", "-o", "SOURCE"]).arg(&self.path).output().ok()?;
        let device = String::from_utf8(found.stdout).ok()?;
        Some(Path::new("/sys/fs/ext4").join(device.trim().strip_prefix("/dev/")?).join("trigger_fs_error"))
    }

    /// Remounts the file system with different options.
    #[track_caller]
    pub(crate) fn remount(&self, options: &str) {
        let options = format!("remount,{options}");
        run(peers::command("mount").args(["-o", &options]).arg(&self.path));
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Unmount lazily, because a broker left behind by a failed test may still have files open.
        let _ = Command::new("umount").arg("-l").arg(&self.path).status();
        let _ = std::fs::remove_dir(&self.path);
    }
}

#[track_caller]
fn run(command: &mut Command) {
    let output = command.stdin(Stdio::null()).output().expect("failed to run the command");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?} failed (this test needs root): {stderr}");
}
