//! The machine of the broker.

use std::{fs, path::Path};

use primer::internal::system::host_name;

/// Returns a text that tells this broker from a clone of the data: the name of the machine, the address of the first
/// network adapter, and the path of the data directory.
pub(crate) fn place(directory: Option<&Path>) -> String {
    let adapters = fs::read_dir("/sys/class/net").into_iter().flatten().flatten().map(|entry| entry.path());
    let first = adapters.filter(|adapter| adapter.join("device").exists()).min();
    let address = first.and_then(|adapter| fs::read_to_string(adapter.join("address")).ok()).unwrap_or_default();
    let directory = directory.and_then(|directory| std::path::absolute(directory).ok()).unwrap_or_default();
    format!("{} {address} {}", host_name(), directory.display())
}
