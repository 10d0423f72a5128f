//! Identifies the machine the broker runs on.

use std::{fs, path::Path};

use primer::frontend::system::host_name;

/// Returns a string that distinguishes this broker from a clone of its data. It combines the host name, the first
/// network adapter's address and the data directory path.
pub(crate) fn place(directory: Option<&Path>) -> String {
    let adapters = fs::read_dir("/sys/class/net").into_iter().flatten().flatten().map(|entry| entry.path());
    let first = adapters.filter(|adapter| adapter.join("device").exists()).min();
    let address = first.and_then(|adapter| fs::read_to_string(adapter.join("address")).ok()).unwrap_or_default();
    let directory = directory.and_then(|directory| std::path::absolute(directory).ok()).unwrap_or_default();
    format!("{} {address} {}", host_name(), directory.display())
}
