//! Host resources: memory, disk space, file descriptors and files.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read},
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
};

use primer_config::{FileKind, Machine, limits::FILE_BYTES_MAX};

/// The memory size to assume if the system does not report it.
const MEMORY_BYTES_UNKNOWN: u64 = 2 << 30;

/// Returns the machine's memory in bytes, or the container's limit if that is lower.
fn memory_bytes() -> u64 {
    let machine = match cfg!(target_os = "macos") {
        true => sysctl("hw.memsize"),
        false => fs::read_to_string("/proc/meminfo").ok().and_then(|text| parse_mem_total(&text)),
    };
    let container = fs::read_to_string("/sys/fs/cgroup/memory.max").ok().and_then(|text| text.trim().parse().ok());
    machine.into_iter().chain(container).min().unwrap_or(MEMORY_BYTES_UNKNOWN)
}

/// Reads a numeric macOS kernel variable. Calling `sysctlbyname` directly would require unsafe code.
fn sysctl(name: &str) -> Option<u64> {
    let output = std::process::Command::new("/usr/sbin/sysctl").args(["-n", name]).output().ok()?;
    String::from_utf8_lossy(&output.stdout).trim().parse().ok()
}

/// Returns the free space, in bytes, on the file system containing `directory`, which need not exist yet.
fn free_bytes(directory: &Path) -> Option<u64> {
    let there = directory.ancestors().find(|path| path.exists()).filter(|path| !path.as_os_str().is_empty());
    let stat = rustix::fs::statvfs(there.unwrap_or(Path::new("."))).ok()?;
    stat.f_bavail.checked_mul(stat.f_frsize)
}

/// Returns the environment variables, with `HOSTNAME` set to the machine's hostname because shells do not export it.
pub(crate) fn environment() -> anyhow::Result<BTreeMap<String, String>> {
    let mut environment = BTreeMap::new();
    for (name, value) in std::env::vars_os() {
        match (name.into_string(), value.into_string()) {
            (Ok(name), Ok(value)) => drop(environment.insert(name, value)),
            (Ok(name), Err(_)) if name.starts_with("PRIMER_") => {
                anyhow::bail!("environment variable {name} is not valid UTF-8")
            }
            _ => {}
        }
    }
    environment.insert(primer_config::site::HOSTNAME.to_owned(), primer::frontend::system::host_name());
    Ok(environment)
}

/// The machine this process is running on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ThisMachine;

impl Machine for ThisMachine {
    fn read(&self, file: &Path) -> io::Result<String> {
        let mut text = String::new();
        let kind = fs::metadata(file)?.file_type();
        if kind.is_fifo() || kind.is_socket() {
            return Err(io::Error::other("not a regular file")); // reading a pipe would block
        }
        fs::File::open(file)?.take(FILE_BYTES_MAX + 1).read_to_string(&mut text)?;
        Ok(text)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.path())).collect()
    }

    fn file_kind(&self, path: &Path) -> Option<FileKind> {
        let is_folder = fs::metadata(path).ok()?.is_dir();
        Some(if is_folder { FileKind::Folder } else { FileKind::File })
    }

    fn memory_bytes(&self) -> u64 {
        memory_bytes()
    }

    fn free_bytes(&self, folder: &Path) -> Option<u64> {
        free_bytes(folder)
    }

    fn used_bytes(&self, folder: &Path) -> u64 {
        total_file_size(folder, "")
    }

    fn log_bytes(&self, folder: &Path) -> u64 {
        total_file_size(folder, ".log")
    }
}

/// Returns the total size of the files in a directory whose names end with `suffix`.
fn total_file_size(folder: &Path, suffix: &str) -> u64 {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    let files = files.filter(|file| file.file_name().to_string_lossy().ends_with(suffix));
    files.filter_map(|file| file.metadata().ok()).filter(fs::Metadata::is_file).map(|file| file.len()).sum()
}

fn parse_mem_total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

/// Raises the soft limit on open files, which caps the number of connections, to the hard limit. Returns the new limit.
///
/// # Errors
/// Returns an error if the system rejects the change.
pub(crate) fn raise_descriptor_limit() -> io::Result<u64> {
    // macOS reports an unlimited hard limit but enforces `kern.maxfilesperproc`. This function respects both.
    rlimit::increase_nofile_limit(u64::MAX)
}

/// File descriptors reserved for the store, rules and certificates. The store needs about thirty with its
/// default disk limit.
const FILES_KEPT: u64 = 160;

/// Returns the maximum number of connections for the given open file limit.
pub(crate) fn max_connections_for_fd_limit(files: u64) -> usize {
    usize::try_from(files - FILES_KEPT.min(files / 4)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_reserves_descriptors_for_store() {
        assert_eq!([1024, 100, 1_048_576].map(max_connections_for_fd_limit), [864, 75, 1_048_416]);
    }

    #[test]
    fn meminfo_total_is_parsed_as_kibibytes() {
        assert_eq!(parse_mem_total("MemTotal:       24689764 kB\nMemFree: 1 kB\n"), Some(24_689_764 * 1024));
        assert_eq!(parse_mem_total("nothing of the kind"), None);
    }

    #[test]
    fn host_memory_size_is_detected() {
        assert!(memory_bytes() > 1 << 20);
    }
}
