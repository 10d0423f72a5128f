//! Checks the dependencies between workspace crates against a table of allowed edges.
//!
//! The table applies to normal and build dependencies. Dev-dependencies are unrestricted, because tests may use crates
//! that the code under test must not. There are two exceptions: only the binary may use the top-level crates, and the
//! table applies to all dependencies of the end-to-end tests.

use super::Finding;
use crate::workspace::{Dependency, Package};

/// The workspace crates that a crate may depend on.
enum Allowed {
    These(&'static [&'static str]),
    Anything,
}

use Allowed::{Anything, These};

/// Allowed dependencies. A new edge is an architecture decision: update `docs/ARCHITECTURE.md` as well.
const TABLE: &[(&str, Allowed)] = &[
    ("primer-diagnostic", These(&[])),
    ("primer-sets", These(&[])),
    ("primer-core", These(&["primer-sets"])),
    ("primer-mesh", These(&["primer-core", "primer-sets"])),
    ("primer-mqtt", These(&["primer-core"])),
    ("primer-sessions", These(&["primer-core", "primer-mesh", "primer-sets"])),
    ("primer-storage", These(&["primer-sets"])),
    ("primer-mq", These(&["primer-core", "primer-mesh", "primer-sets", "primer-storage"])),
    ("primer-payload", These(&[])),
    ("primer-mapping", These(&["primer-mq", "primer-core", "primer-payload"])),
    ("primer-access", These(&["primer-core"])),
    ("primer-devices", These(&["primer-access", "primer-core"])),
    (
        "primer-broker",
        These(&[
            "primer-mq",
            "primer-access",
            "primer-core",
            "primer-dial",
            "primer-mapping",
            "primer-mqtt",
            "primer-sessions",
        ]),
    ),
    (
        "primer-bridge",
        These(&["primer-mq", "primer-broker", "primer-core", "primer-dial", "primer-mqtt", "primer-payload"]),
    ),
    (
        "primer-http",
        These(&[
            "primer-mq",
            "primer-bridge",
            "primer-broker",
            "primer-core",
            "primer-dump",
            "primer-inspect",
            "primer-mapping",
            "primer-mqtt",
            "primer-registry",
        ]),
    ),
    ("primer-dump", These(&["primer-mq", "primer-broker", "primer-core", "primer-mqtt"])),
    ("primer-inspect", These(&["primer-mq", "primer-broker", "primer-core", "primer-mqtt"])),
    ("primer-bench", These(&["primer-core", "primer-mqtt"])),
    ("primer-dial", These(&[])),
    ("primer-demo", These(&["primer-core"])),
    ("primer-client", These(&["primer-core", "primer-dial", "primer-mqtt"])),
    ("primer-registry", These(&["primer-mq", "primer-access", "primer-broker", "primer-core", "primer-devices"])),
    ("primer-login", These(&["primer-mq", "primer-access", "primer-broker", "primer-dial"])),
    (
        "primer-config",
        These(&[
            "primer-mq",
            "primer-access",
            "primer-bridge",
            "primer-broker",
            "primer-core",
            "primer-login",
            "primer-mqtt",
            "primer-registry",
        ]),
    ),
    ("primer-cli", Anything),
    ("primer-daemon", These(&["primer-cli"])),
    ("primer-examples", These(&["primer-mq", "primer-broker", "primer-inspect"])),
    // If these tests linked Primer, the slow tier would compile them a second time.
    ("primer-tests", These(&["primer-harness", "primer-random"])),
    ("primer-simulation", These(&[])),
    // The harness cross-checks Primer's codec, so it must not share code with Primer.
    ("primer-harness", These(&["primer-scratch"])),
    ("primer-random", These(&[])),
    ("primer-scratch", These(&[])),
    ("xtask", These(&[])),
];

/// Crates that only the binary may use.
const TOP: &[&str] = &["primer-http", "primer-cli", "primer-config", "primer-daemon"];

/// A crate that every other crate may use.
const SHARED: &str = "primer-diagnostic";

/// Location of the table, for error messages.
const TABLE_HINT: &str = "see xtask/src/tidy/edges.rs";

pub(super) fn check(packages: &[Package]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for package in packages {
        let allowed = TABLE.iter().find(|(name, _)| *name == package.name).map(|(_, allowed)| allowed);
        let Some(allowed) = allowed else {
            findings.push(finding(package, format!("crate is missing from the dependency table; {TABLE_HINT}")));
            continue;
        };
        let inside = package.dependencies.iter().filter(|dependency| dependency.path.is_some());
        findings.extend(inside.filter_map(|dependency| check_edge(package, dependency, allowed)));
    }
    for (name, _) in TABLE {
        if !packages.iter().any(|package| package.name == *name) {
            let message = format!("the dependency table lists {name}, which is not a workspace crate");
            findings.push(Finding::new("xtask/src/tidy/edges.rs", 0, message));
        }
    }
    findings
}

fn check_edge(package: &Package, dependency: &Dependency, allowed: &Allowed) -> Option<Finding> {
    let name = dependency.name.as_str();
    if dependency.kind.as_deref() == Some("dev") && package.name != "primer-tests" {
        return TOP
            .contains(&name)
            .then(|| finding(package, format!("top-level crate {name} must not be a dev-dependency; {TABLE_HINT}")));
    }
    match allowed {
        These(names) if !names.contains(&name) && name != SHARED => {
            Some(finding(package, format!("depends on {name}, which the architecture does not allow; {TABLE_HINT}")))
        }
        These(_) | Anything => None,
    }
}

fn finding(package: &Package, message: String) -> Finding {
    Finding::new(&package.name, 0, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str, dependencies: &[(&str, Option<&str>)]) -> Package {
        let dependency = |(name, kind): &(&str, Option<&str>)| Dependency {
            name: (*name).to_owned(),
            kind: kind.map(str::to_owned),
            path: Some(name.into()),
        };
        Package {
            name: name.to_owned(),
            manifest_path: "Cargo.toml".into(),
            dependencies: dependencies.iter().map(dependency).collect(),
            ..Package::default()
        }
    }

    /// Returns the findings for a workspace in which only the given crate has dependencies.
    fn findings(name: &str, dependencies: &[(&str, Option<&str>)]) -> Vec<String> {
        let others = TABLE.iter().filter(|(other, _)| *other != name).map(|(other, _)| package(other, &[]));
        let packages: Vec<_> = others.chain([package(name, dependencies)]).collect();
        check(&packages).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn listed_edge_is_allowed() {
        assert!(findings("primer-mqtt", &[("primer-core", None), ("primer-harness", Some("dev"))]).is_empty());
    }

    #[test]
    fn end_to_end_tests_must_not_link_primer() {
        assert!(findings("primer-tests", &[("primer-harness", Some("dev"))]).is_empty());
        assert_eq!(findings("primer-tests", &[("primer-core", Some("dev"))]).len(), 1);
    }

    #[test]
    fn unlisted_edge_fails_and_points_to_table() {
        let found = findings("primer-core", &[("primer-mqtt", None)]);
        assert_eq!(found.len(), 1);
        assert!(found[0].contains("primer-core: depends on primer-mqtt") && found[0].contains("edges.rs"));
        assert_eq!(findings("primer-mq", &[("primer-mqtt", Some("build"))]).len(), 1);
    }

    #[test]
    fn top_crate_is_rejected_as_dev_dependency() {
        assert_eq!(findings("primer-broker", &[("primer-daemon", Some("dev"))]).len(), 1);
    }

    #[test]
    fn table_must_match_workspace_crates() {
        let found = findings("primer-new", &[]);
        assert!(found[0].contains("primer-new: crate is missing from the dependency table"), "{found:?}");
        let found: Vec<_> = check(&[package("primer-core", &[])]).iter().map(ToString::to_string).collect();
        assert!(found.iter().any(|message| message.contains("xtask, which is not a workspace crate")), "{found:?}");
    }

    #[test]
    fn external_dependencies_are_ignored() {
        let mut outside = package("primer-core", &[("bytes", None)]);
        outside.dependencies[0].path = None;
        let others = TABLE.iter().filter(|(name, _)| *name != "primer-core").map(|(other, _)| package(other, &[]));
        let packages: Vec<_> = others.chain([outside]).collect();
        assert!(check(&packages).is_empty());
    }
}
