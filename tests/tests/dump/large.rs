//! Large dumps: memory use doesn't depend on payload size.

use std::fs;
use std::io::Write;
use std::process::Child;
use std::time::{Duration, Instant};

use primer_harness::ScratchDir;

use crate::dump::fixture::{command, files, primer};

/// Runs `primer` to completion. Returns the elapsed time and peak memory use in KiB.
#[track_caller]
pub(crate) fn measured(args: &[&str]) -> (Duration, u64) {
    let started = Instant::now();
    let mut child = command(args).spawn().expect("failed to start primer");
    let mut peak_kib = 0;
    let status = loop {
        peak_kib = peak_kib.max(memory_kib(&child));
        if let Some(status) = child.try_wait().expect("its state") {
            break status;
        }
        std::thread::sleep(Duration::from_millis(2));
    };
    let took = started.elapsed();
    let mut stderr = String::new();
    if let Some(mut pipe) = child.stderr.take() {
        std::io::Read::read_to_string(&mut pipe, &mut stderr).expect("its words");
    }
    assert!(status.success(), "{args:?}: {stderr}");
    (took, peak_kib)
}

/// Returns the process's peak memory use in KiB, as reported by the OS.
fn memory_kib(child: &Child) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap_or_default();
    // `spawn` can return while the child still shares this process's memory. The child's name changes only after that.
    if !status.starts_with("Name:\tprimer") {
        return 0;
    }
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|line| line.trim().trim_end_matches(" kB").parse().ok()).unwrap_or(0)
}

/// Writes a generated dump with the given number of messages for one session.
fn write_dump(path: &std::path::Path, messages: u64, payload_bytes: usize) {
    let mut text = std::io::BufWriter::new(fs::File::create(path).expect("a file"));
    let mut crc = Crc::new();
    let mut put = |line: &str, counts: bool| {
        if counts {
            crc.take(line.as_bytes());
        }
        text.write_all(line.as_bytes()).expect("a line");
        crc.value()
    };
    put("{\"primer_dump\":{\"format\":8,\"program\":\"0\",\"time\":\"\",\"incarnation\":3}}\n", true);
    let session = "{\"session\":{\"client_id\":\"s\",\"expiry_s\":null,\"gone_unix_ms\":1,\"subscriptions\":{}}}\n";
    put(session, true);
    let payload = "QUJD".repeat(payload_bytes / 3);
    let mut value = 0;
    for n in 0..messages {
        let to = format!("{{\"client_id\":\"s\",\"position\":{n},\"qos\":1,\"retain\":false}}");
        let topic = format!("plant/line/{}", n % 100);
        let message = format!("\"sequence\":{n},\"topic\":\"{topic}\",\"payload\":\"{payload}\"");
        value = put(&format!("{{\"message\":{{{message},\"to\":[{{\"session\":{to}}}]}}}}\n"), true);
    }
    let counts = format!(r#""sessions":1,"queues":0,"tables":0,"rows":0,"messages":{messages}"#);
    put(&format!("{{\"end\":{{{counts},\"left_out\":0,\"crc32c\":\"{value:08x}\"}}}}\n"), false);
}

/// Table-driven CRC-32C.
struct Crc {
    table: Vec<u32>,
    crc: u32,
}

impl Crc {
    fn new() -> Self {
        let entry = |n: u32| (0..8).fold(n, |crc, _| if crc & 1 == 1 { crc >> 1 ^ 0x82F6_3B78 } else { crc >> 1 });
        Self { table: (0..256).map(entry).collect(), crc: u32::MAX }
    }

    fn take(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.crc = self.table[(self.crc as u8 ^ byte) as usize] ^ self.crc >> 8;
        }
    }

    const fn value(&self) -> u32 {
        !self.crc
    }
}

/// Returns the number of messages and their size in bytes. `PRIMER_PORTABLE_MESSAGES` and `PRIMER_PORTABLE_BYTES`
/// override the defaults.
fn size() -> (u64, usize) {
    let number =
        |name: &str, default: u64| std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default);
    (number("PRIMER_PORTABLE_MESSAGES", 100_000), number("PRIMER_PORTABLE_BYTES", 999) as usize)
}

#[test]
#[ignore = "nightly"]
fn memory_use_is_independent_of_payload_size() {
    let (messages, payload_bytes) = size();
    let dir = ScratchDir::new("dump");
    let first = dir.arg("first");
    let second = dir.arg("second");
    let data = dir.arg("data");
    write_dump(&dir.file("first"), messages, payload_bytes);
    let file_kib = fs::metadata(&first).expect("the dump").len() >> 10;
    println!("{messages} messages of {payload_bytes} bytes, {file_kib} KiB as a dump");
    for (what, args) in [
        ("restore", vec!["restore", "--data", &data, "--disk-limit", "8G", &first]),
        ("dump", vec!["backup", "--data", &data, &second]),
        ("check", vec!["store", "check", "--data", &data]),
        ("stats", vec!["store", "stats", "--data", &data]),
    ] {
        let (took, peak_kib) = measured(&args);
        println!("{what:8} {:6.2} s  {:6} KiB of memory at most", took.as_secs_f64(), peak_kib);
        // Only the recovery ledger grows with the number of messages.
        let allowed_kib = 64 * 1024 + messages / 8;
        assert!(peak_kib > 0, "memory use of {what} was not measured");
        assert!(peak_kib < allowed_kib, "{what} used {peak_kib} KiB of memory; the limit is {allowed_kib}");
    }
    let count = |path: &str| fs::read(path).expect("a dump").split(|byte| *byte == b'\n').count();
    assert_eq!(count(&first), count(&second));
}

/// A restore that exceeds the disk limit fails and leaves no files behind.
#[test]
#[ignore = "slow"]
fn dump_exceeding_disk_limit_is_rejected() {
    let dir = ScratchDir::new("dump");
    write_dump(&dir.file("dump"), 12_000, 6_000);
    let dump = dir.arg("dump");
    let data = dir.arg("data");
    let args = ["restore", "--data", &data, "--disk-limit", "40M", &dump];
    primer(&args).failed_with(&["nothing was restored", "--disk-limit"]);
    assert!(
        files(&dir.file("data")).iter().all(|(path, _)| path.extension().is_none()),
        "the failed restore left files behind"
    );
}
