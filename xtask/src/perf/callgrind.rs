//! Counts the instructions of one path with valgrind's callgrind.
//!
//! Each path runs twice, the second time with twice as many messages. Both runs include startup, connections and
//! subscriptions, so the difference is the cost of the messages alone.

use std::{io::ErrorKind, path::Path, process::Command};

use anyhow::{Context, Result, bail, ensure};

use super::CountedPath;

const MISSING: &str = "valgrind is not installed; install it with `apt install valgrind`";

/// Returns the version of valgrind.
pub(super) fn version() -> Result<String> {
    match Command::new("valgrind").arg("--version").output() {
        Ok(output) => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => bail!(MISSING),
        Err(error) => Err(error).context("failed to start valgrind"),
    }
}

/// Returns the instructions per delivered message. Leaves the profile of the longer run in `folder`.
pub(super) fn count(program: &Path, counted: &CountedPath, folder: &Path) -> Result<u64> {
    let shorter = run(program, counted.name, counted.messages, &folder.join(format!("{}.short.out", counted.name)))?;
    let longer = run(program, counted.name, 2 * counted.messages, &folder.join(format!("{}.out", counted.name)))?;
    instructions_per_delivery(shorter, longer, counted.messages * counted.deliveries)
        .with_context(|| counted.name.to_owned())
}

/// Returns the instruction count for one run.
fn run(program: &Path, name: &str, messages: u64, profile: &Path) -> Result<u64> {
    let output = Command::new("valgrind")
        .arg("--tool=callgrind")
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(program)
        .args([name, &messages.to_string()])
        .output()
        .context("failed to start valgrind")?;
    if !output.status.success() {
        bail!("valgrind failed for {name}: {}\n{}", output.status, String::from_utf8_lossy(&output.stderr));
    }
    let text = std::fs::read_to_string(profile).with_context(|| profile.display().to_string())?;
    instructions(&text).with_context(|| profile.display().to_string())
}

/// Returns the total of a profile. `events: Ir` names the counted event; the total is in `totals: N` or, in older
/// versions, in `summary: N`.
fn instructions(profile: &str) -> Result<u64> {
    let value = |key: &str| profile.lines().find_map(|line| line.strip_prefix(key)).map(str::trim);
    ensure!(value("events:") == Some("Ir"), "the profile must count only instructions");
    let total = value("totals:").or_else(|| value("summary:")).context("the profile has no total")?;
    total.parse().with_context(|| format!("invalid total {total:?} in the profile"))
}

/// Returns the difference between two runs per additional delivery, rounded.
fn instructions_per_delivery(shorter: u64, longer: u64, deliveries: u64) -> Result<u64> {
    let difference =
        longer.checked_sub(shorter).context("the run with twice as many messages took fewer instructions")?;
    ensure!(deliveries > 0, "no messages were counted");
    Ok((difference + deliveries / 2) / deliveries)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROFILE: &str = "\
# callgrind format
version: 1
creator: callgrind-3.19.0
pid: 7305
cmd:  target/release/deps/callgrind-1 p2p-qos0 20000
part: 1

desc: Trigger: Program termination

positions: line
events: Ir
summary: 44917965

ob=(3) /usr/lib/libc.so.6
fn=(1570) totals
16 3
totals: 44917966
";

    #[test]
    fn profile_total_is_parsed() {
        assert_eq!(instructions(PROFILE).unwrap(), 44_917_966);
        let without_totals = PROFILE.replace("totals: 44917966\n", "");
        assert_eq!(instructions(&without_totals).unwrap(), 44_917_965);
    }

    #[test]
    fn invalid_profile_is_rejected() {
        assert!(instructions("").is_err());
        assert!(instructions("events: Ir\n").is_err());
        assert!(instructions(&PROFILE.replace("events: Ir", "events: Ir Dr Dw")).is_err());
        assert!(instructions("events: Ir\ntotals: many\n").is_err());
    }

    #[test]
    fn cost_per_delivery_is_rounded_difference() {
        assert_eq!(instructions_per_delivery(1_000, 3_500, 1_000).unwrap(), 3);
        assert_eq!(instructions_per_delivery(1_000, 3_499, 1_000).unwrap(), 2);
        assert!(instructions_per_delivery(3_000, 1_000, 1_000).is_err());
        assert!(instructions_per_delivery(1, 2, 0).is_err());
    }
}
