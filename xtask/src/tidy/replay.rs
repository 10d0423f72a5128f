//! Checks that broker code uses nothing from the operating system that the simulator can't replace, so that seeds
//! replay deterministically (docs/design/cluster.md#simulation).

use super::Finding;
use crate::rust_source::RustSource;

/// Directories whose code runs in the simulator. The store and the pure crates have no access to
/// `primer::frontend::system`.
const SIMULATED: [&str; 6] =
    ["primer/node/", "broker/server/", "bridge/", "devices/registry/", "mapping/", "operate/inspect/"];

/// The only file that may call the operating system directly.
const PORT: &str = "primer/node/src/system.rs";

/// Banned calls, each with its replacement in `primer::frontend::system`.
const BANNED: [(&str, &str); 5] = [
    ("SystemTime::now", "wall_time"),
    ("RandomState::new", "random"),
    ("thread::spawn", "spawn_blocking"),
    ("getrandom::", "fill_secret"),
    ("task::spawn_blocking", "spawn_blocking"),
];

pub(super) fn check(file: &str, source: &RustSource) -> Vec<Finding> {
    if file == PORT || !SIMULATED.iter().any(|folder| file.starts_with(folder)) {
        return Vec::new();
    }
    let lines = source.lines().filter(|(_, line)| !line.is_test && !line.code.trim().is_empty());
    let lines: Vec<_> = lines.map(|(number, line)| (number, line.code.trim())).collect();
    let mut findings = Vec::new();
    for (index, (number, code)) in lines.iter().enumerate() {
        for (call, replacement) in BANNED.iter().filter(|(call, _)| code.contains(call)) {
            findings.push(Finding::new(
                file,
                *number,
                format!("{call} is not deterministic; use system::{replacement}"),
            ));
        }
        let is_biased = || lines.get(index + 1).is_some_and(|(_, next)| *next == "biased;");
        if code.contains("select!") && !is_biased() {
            findings.push(Finding::new(file, *number, "select! picks a branch at random; start it with `biased;`"));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines_found(file: &str, text: &str) -> Vec<usize> {
        check(file, &RustSource::new(text)).iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn clock_and_unbiased_select_are_flagged_only_in_simulated_code() {
        let text = "let now = SystemTime::now();\ntokio::select! {\n    () = stop => {}\n}\n";
        assert_eq!(lines_found("bridge/src/runner.rs", text), [1, 2]);
        assert_eq!(lines_found("operate/daemon/src/main.rs", text), [0; 0]);
        assert_eq!(lines_found(PORT, text), [0; 0]);
    }

    #[test]
    fn biased_select_is_allowed() {
        assert_eq!(lines_found("bridge/src/runner.rs", "select! {\n    // Why.\n    biased;\n}\n"), [0; 0]);
    }
}
