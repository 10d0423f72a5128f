//! Checks that the top-level directories form a stack, so that no two of them import each other.

use std::path::Path;

use super::Finding;
use crate::workspace::Package;

/// The top-level directories. Each may use those before it. `docs/ARCHITECTURE.md` lists them in the same order.
const STACK: [&str; 13] = [
    "diagnostic",
    "sets",
    "storage",
    "primer",
    "mapping",
    "broker",
    "devices",
    "bridge",
    "config",
    "operate",
    "examples",
    "tests",
    "xtask",
];

pub(super) fn check(root: &Path, packages: &[Package]) -> Vec<Finding> {
    let level = |path: &Path| STACK.iter().position(|folder| path.starts_with(root.join(folder)));
    let mut findings = Vec::new();
    for package in packages {
        let Some(own) = level(&package.manifest_path) else {
            findings.push(Finding::new(&package.name, 0, "directory is missing from STACK in xtask/src/tidy/stack.rs"));
            continue;
        };
        // Any crate's tests may use the harness.
        let shipped = package.dependencies.iter().filter(|dependency| dependency.kind.as_deref() != Some("dev"));
        for dependency in shipped {
            if dependency.path.as_deref().and_then(level) > Some(own) {
                let message =
                    format!("depends on {}, which is in a higher layer than {}/", dependency.name, STACK[own]);
                findings.push(Finding::new(&package.name, 0, message));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn is_allowed(from: &str, to: &str, kind: Option<&str>) -> bool {
        let dependency = json!({"name": "b", "kind": kind, "path": format!("/w/{to}")});
        let package = json!({
            "name": "a", "version": "0.1.0",
            "manifest_path": format!("/w/{from}/Cargo.toml"), "dependencies": [dependency],
        });
        check(Path::new("/w"), &[serde_json::from_value(package).expect("a package")]).is_empty()
    }

    #[test]
    fn directory_may_use_only_itself_and_earlier_ones() {
        assert!(is_allowed("devices/registry", "broker/server", None));
        assert!(is_allowed("broker/server", "broker/access", None));
        assert!(is_allowed("broker/server", "tests/harness", Some("dev")));
        assert!(!is_allowed("broker/server", "devices/model", None));
        assert!(!is_allowed("elsewhere", "storage", None));
    }
}
