//! Process and machine statistics from `/proc` and `/sys`.

use std::fs;

/// Process statistics; only available on Linux.
#[derive(Debug, Default)]
pub(crate) struct Process {
    pub(crate) cpu_seconds: Option<f64>,
    pub(crate) resident_bytes: Option<f64>,
    pub(crate) virtual_bytes: Option<f64>,
    pub(crate) open_files: Option<f64>,
    pub(crate) files_max: Option<f64>,
    /// System load averages over 1, 5 and 15 minutes.
    pub(crate) load: [Option<f64>; 3],
}

/// Unit for times in `/proc`, fixed by the kernel ABI.
const TICKS_PER_SECOND: f64 = 100.0;

impl Process {
    pub(super) fn read() -> Self {
        let [stat, status, limits, load] = ["self/stat", "self/status", "self/limits", "loadavg"]
            .map(|name| fs::read_to_string(format!("/proc/{name}")).unwrap_or_default());
        let word = |text: &str, at: usize| text.split_whitespace().nth(at)?.parse::<f64>().ok();
        let after = |text: &str, mark: &str, at| word(text.rsplit_once(mark)?.1, at);
        // Since Linux 6.2, this directory's size is its number of entries.
        let open_files = fs::metadata("/proc/self/fd")
            .ok()
            .map(|all| all.len())
            .filter(|count| *count > 0)
            .or_else(|| Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64));
        Self {
            cpu_seconds: after(&stat, ")", 11)
                .zip(after(&stat, ")", 12))
                .map(|(user, system)| (user + system) / TICKS_PER_SECOND),
            resident_bytes: after(&status, "VmRSS:", 0).map(|kib| kib * 1024.0),
            virtual_bytes: after(&stat, ")", 20),
            open_files: open_files.map(|count| count as f64),
            files_max: after(&limits, "Max open files", 0),
            load: [0, 1, 2].map(|at| word(&load, at)),
        }
    }
}

/// Returns the percentage of lifetime used on the most worn eMMC, rounded up to a multiple of 10 (JEDEC 84-B50).
pub(crate) fn flash_wear() -> Option<u32> {
    let devices = fs::read_dir("/sys/block").ok()?.flatten();
    devices.filter_map(|device| wear(&fs::read_to_string(device.path().join("device/life_time")).ok()?)).max()
}

fn wear(life_time: &str) -> Option<u32> {
    life_time
        .split_whitespace()
        .filter_map(|word| u8::from_str_radix(word.strip_prefix("0x")?, 16).ok())
        .filter(|step| *step > 0)
        .max()
        .map(|step| u32::from(step) * 10)
}

#[cfg(test)]
mod tests {
    #[test]
    fn wear_reports_most_worn_cell_type() {
        assert_eq!(["0x01 0x0a\n", "0x00 0x00\n"].map(super::wear), [Some(100), None]);
    }
}
