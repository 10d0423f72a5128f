//! Checks that programs can embed `primer` without a C compiler and without MQTT.

use anyhow::{Context, Result, bail};

use crate::workspace::Workspace;

/// Crates that compile or link C, and protocol crates. `primer` must not depend on any of them.
const BANNED: &[&str] =
    &["bindgen", "cc", "cmake", "pkg-config", "vcpkg", "primer-mqtt", "primer-broker", "primer-sessions", "rumqttc"];

/// Name suffix of crates that link C. The exceptions below only declare system interfaces.
const LINKS_C: &str = "-sys";
const DECLARES_ONLY: &[&str] = &["windows-sys", "linux-raw-sys"];

/// Checks the dependency tree of `primer` for all platforms.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    let args =
        ["tree", "-p", "primer-mq", "-e", "normal,build", "--prefix", "none", "--format", "{p}", "--target", "all"];
    let output = workspace.cargo(&args).output().context("failed to start cargo")?;
    if !output.status.success() {
        bail!("cargo {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr));
    }
    let tree = String::from_utf8(output.stdout).context("cargo tree output is not valid UTF-8")?;
    let found = banned(&tree);
    if !found.is_empty() {
        bail!(
            "the primer crate must not depend on {}; find what pulls it in with cargo tree -p primer-mq -i",
            found.join(", ")
        );
    }
    Ok(())
}

fn banned(tree: &str) -> Vec<&str> {
    let names = tree.lines().filter_map(|line| line.split_whitespace().next());
    let is_banned = |name: &&str| BANNED.contains(name) || (name.ends_with(LINKS_C) && !DECLARES_ONLY.contains(name));
    let mut found: Vec<&str> = names.filter(is_banned).collect();
    found.sort_unstable();
    found.dedup();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c_and_mqtt_dependencies_are_detected() {
        let tree = "primer-mq v0.1.0 (x)\nredb v4.6.0\nlibc v0.2.1\nwindows-sys v0.60.0\nzstd-sys v2.0.0\ncc v1.0.0\n\
                    primer-mqtt v0.1.0 (x)\ncc v1.0.0\n";
        assert_eq!(banned(tree), ["cc", "primer-mqtt", "zstd-sys"]);
        assert!(banned("primer-mq v0.1.0 (x)\nredb v4.6.0\n").is_empty());
    }
}
