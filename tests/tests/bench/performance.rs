//! Tests `tests/scale/performance`, the script that generates the numbers in docs/performance.md and the README.

use std::fs;
use std::path::Path;

use primer_harness::{ScratchDir, peers, program};

/// Uses the brokers from `tests/scale/install-peers` if they are present. CI uses the system's older versions, because
/// Debian unstable can change at any time. The script then reports the modes that it skips.
#[test]
#[ignore = "nightly, needs mosquitto, NATS and Node-RED"]
fn smoke_run_measures_all_sections_and_writes_pages() {
    let scratch = ScratchDir::new("performance");
    let bench = program::bench();
    let programs = Path::new(bench.get_program()).parent().expect("a folder");
    let mut script = peers::command("python3");
    script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/scale/performance")).arg("--smoke");
    script.arg("--programs").arg(programs);
    script.arg("--node").arg(peers::node_with_mqtt().get_program());
    script.arg("--results").arg(scratch.file("results"));
    script.arg("--output").arg(scratch.path());
    // The script passes its environment on to the brokers, which would mistake the tests' variables for settings.
    for (name, value) in bench.get_envs() {
        match value {
            Some(value) => script.env(name, value),
            None => script.env_remove(name),
        };
    }
    let output = script.output().expect("failed to run the script");
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success());

    let read = |path: &str| fs::read_to_string(scratch.file(path)).expect("the script must have written the file");
    let page = read("docs/performance.md");
    assert!(page.contains("from a smoke run") && !page.contains("failed: "), "{page}");
    assert!(!page.contains("Primer had faults"), "{page}");
    // No Primer build is as small as mosquitto, so this row is always among the losses.
    assert!(page.contains("| Footprint: binary size |"), "{page}");
    for title in ["Site with TLS, logins and permissions", "Primer on 2 nodes, NATS on 3", "Device to worker"] {
        assert!(page.contains(&format!("| {title} | Primer |")), "{page}");
    }
    assert!(read("README.md").contains("| Acknowledged messages lost to `kill -9` | 0 of "));
    assert!(read("docs/images/performance-throughput.svg").contains("mosquitto"));
}
