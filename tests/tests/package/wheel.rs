//! Builds, installs and tests the Python wheel as a user would get it. Its suite includes the tutorial's examples.

use std::process::Command;

use primer_harness::{ScratchDir, peers, program};

/// The arguments are the tools directory and an empty directory.
const SCRIPT: &str = r#"
PATH=$1:$PATH
pip wheel --quiet --no-index --no-deps --no-build-isolation --wheel-dir "$2" .
pip install --quiet --no-index --no-deps --force-reinstall "$2"/*.whl
unset PRIMER_WHEEL_PROGRAM PRIMER_BIN
pytest --quiet
"#;

#[test]
#[ignore = "nightly, needs pytest"]
fn wheel_passes_its_own_tests() {
    let folder = ScratchDir::new("wheel");
    let mut shell = Command::new("sh");
    shell.args(["-euc", SCRIPT, "sh"]).arg(peers::wheel_tools()).arg(folder.path());
    shell.env("PRIMER_WHEEL_PROGRAM", program::command().get_program());
    shell.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/python"));
    assert!(shell.status().expect("a shell").success());
}
