//! The shipped recipes for one address, with the real HAProxy and keepalived.

use primer_harness::{peers, program};

/// Regression: the recipes did not ask for readiness, and the devices stayed at a box that could not serve them.
#[test]
#[ignore = "slow"]
fn devices_behind_both_recipes_leave_a_box_whose_disk_hangs() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/one-address/measure.py");
    let mut measure = peers::command("unshare");
    measure.args(["--net", "--mount"]).arg(peers::python_with("paho.mqtt").get_program());
    measure.arg(script).arg(program::command().get_program()).arg("disk-hangs");
    let output = measure.output().expect("the script runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
