//! Tests `primer-bench cluster`.

use primer_harness::program;

use serde_json::Value;

/// With a copy on every node, five nodes would use 2.5 times as much disk as two.
#[test]
#[ignore = "nightly"]
fn five_nodes_use_little_more_queue_disk_than_two() {
    let mut bench = program::bench();
    bench.args(["cluster", "--nodes", "2,5", "--sessions", "30", "-n", "15000", "--json", "--quiet"]);
    let output = bench.output().expect("failed to run the binary");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let result: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let [two, five] = [0, 1].map(|at| result["clusters"][at]["queue_disk_bytes"].as_f64().expect("a number"));
    assert!(two > 20e6 && five < 1.8 * two, "{result}");
}
