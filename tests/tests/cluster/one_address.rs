//! The bundled single-address recipes, tested with real HAProxy and keepalived.

use primer_harness::{peers, program};

/// Regression: the recipes didn't check readiness, so devices stayed connected to a node that couldn't serve them.
#[test]
#[ignore = "slow"]
fn both_recipes_fail_over_when_disk_hangs() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/one-address/measure.py");
    let mut measure = peers::command("unshare");
    measure.args(["--net", "--mount"]).arg(peers::python_with("paho.mqtt").get_program());
    measure.arg(script).arg(program::command().get_program()).arg("disk-hangs");
    let output = measure.output().expect("failed to run the script");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
