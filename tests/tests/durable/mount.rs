//! In-memory file systems, for faults that tests must not cause on the disk of the machine. Mounting needs root;
//! without root the tests print a notice and pass.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// Mounted file system that is unmounted when the value is dropped.
#[derive(Debug)]
pub(crate) struct Mount {
    path: PathBuf,
    /// Outer file system, which contains the image file of this one.
    _below: Option<Box<Self>>,
}

impl Mount {
    /// Mounts a tmpfs with these options. Prints a notice and returns `None` if the system refuses.
    pub(crate) fn tmpfs(options: &str) -> Option<Self> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("primer-mount-{}-{number}", std::process::id()));
        std::fs::create_dir_all(&path).expect("a place to mount on");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(&path).stdin(Stdio::null());
        match mount.output() {
            Ok(output) if output.status.success() => Some(Self { path, _below: None }),
            refused => {
                println!("skipped: a tmpfs cannot be mounted: {refused:?}");
                let _ = std::fs::remove_dir(&path);
                None
            }
        }
    }

    /// Mounts an image file with ext4, like a storage card. The file system becomes read-only at the first error.
    pub(crate) fn card() -> Option<Self> {
        Self::card_from(|image| {
            let file = std::fs::File::create(image).and_then(|file| file.set_len(100 << 20));
            file.expect("the image of a card");
            let mut format = Command::new("mkfs.ext4");
            format.args(["-q", "-F", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0"]).arg(image);
            format.env("PATH", "/usr/sbin:/sbin:/usr/bin:/bin");
            format
        })
    }

    /// Mounts a copy of a card's image, which lacks all that the kernel has not written to the card yet.
    #[track_caller]
    pub(crate) fn copy_of_card(&self) -> Self {
        let copy = Self::card_from(|image| {
            let mut copy = Command::new("cp");
            copy.arg(self.path.with_file_name("image")).arg(image);
            copy
        });
        copy.expect("a second card")
    }

    /// Mounts the image that the command returned by `make` writes.
    fn card_from(make: impl FnOnce(&Path) -> Command) -> Option<Self> {
        let mount = Self::tmpfs("size=128m")?;
        let image = mount.path.join("image");
        let path = mount.path.join("card");
        std::fs::create_dir_all(&path).expect("a place to mount on");
        let mut loop_mount = Command::new("mount");
        loop_mount.args(["-o", "loop,errors=remount-ro"]).arg(&image).arg(&path);
        for command in [&mut make(&image), &mut loop_mount] {
            match command.stdin(Stdio::null()).output() {
                Ok(output) if output.status.success() => {}
                refused => {
                    println!("skipped: a file cannot be mounted: {refused:?}");
                    return None;
                }
            }
        }
        let card = Self { path, _below: Some(Box::new(mount)) };
        if !card.trigger().is_some_and(|trigger| trigger.is_file()) {
            println!("skipped: this kernel has no way to make ext4 fail");
            return None;
        }
        Some(card)
    }

    /// Triggers a file system error in the kernel.
    #[track_caller]
    pub(crate) fn fail(&self) {
        let trigger = self.trigger().expect("a card");
        std::fs::write(trigger, "1").expect("an error of the file system");
    }

    fn trigger(&self) -> Option<PathBuf> {
        let found = Command::new("findmnt").args(["-n", "-o", "SOURCE"]).arg(&self.path).output().ok()?;
        let device = String::from_utf8(found.stdout).ok()?;
        Some(Path::new("/sys/fs/ext4").join(device.trim().strip_prefix("/dev/")?).join("trigger_fs_error"))
    }

    /// Remounts the file system with other options.
    #[track_caller]
    pub(crate) fn remount(&self, options: &str) {
        let options = format!("remount,{options}");
        let status = Command::new("mount").args(["-o", &options]).arg(&self.path).status().expect("mount");
        assert!(status.success(), "{options}");
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // A lazy unmount, because a broker that a failed test has left behind may still have open files.
        let _ = Command::new("umount").arg("-l").arg(&self.path).status();
        let _ = std::fs::remove_dir(&self.path);
    }
}
