//! Compares the nodes' password and ACL files. A client that moves between nodes with different files may be rejected
//! by one of them, or lose messages that it may read on the other.
//!
//! Each node writes its files' fingerprints to a shared table, but only when they change.

use primer::frontend::cluster::Peer;

use crate::{
    access::Fingerprints,
    access_control::AccessControl,
    diagnostics::model::{Finding, Severity},
    session::hub::Plane,
};

const TABLE: &str = "access_files";

/// Publishes this node's file fingerprints to the other nodes if they have changed.
pub(crate) fn announce(plane: &Plane, access: &AccessControl) {
    let node = &plane.node;
    let Some((guard, cluster)) = access.authenticator.guard().zip(node.cluster()) else { return };
    let own = guard.fingerprints();
    let is_compared = own.values().any(Option::is_some) || node.backend().find_table(TABLE).is_some();
    if !is_compared {
        return; // no node has a file
    }
    let table = node.shared_table(TABLE);
    let key = cluster.node().to_string();
    let value = serde_json::to_vec(&own).ok();
    if table.get(&key) != value {
        // The table has capacity for thousands of nodes.
        let _ = table.set(&key, value.as_deref());
    }
}

/// Returns alarms for files that have no effect or that differ between nodes.
pub(crate) fn alarms(plane: &Plane, access: &AccessControl) -> Vec<Finding> {
    let unused = access.authenticator.guard().into_iter().flat_map(|guard| guard.unused_files());
    let advice = "remove the file's setting from `[access]`; to keep its contents, run `primer acl import` first";
    let unused = unused.map(|text| Finding::new(Severity::Warning, "access_files", text, advice));
    let advice = "run `primer acl import` if you have not already, then remove the file's setting from `[access]`";
    let overridden = access.authenticator.guard().and_then(|guard| guard.unused_accounts());
    let overridden = overridden.map(|text| Finding::new(Severity::Warning, "access_files", text, advice));
    unused.chain(overridden).chain(differences(plane, access)).collect()
}

/// Returns an alarm for each file that differs between this node and a reachable node.
fn differences(plane: &Plane, access: &AccessControl) -> Vec<Finding> {
    let node = &plane.node;
    let Some((table, cluster)) = node.backend().find_shared_table(TABLE).zip(node.cluster()) else { return Vec::new() };
    let with_files = |peer: Peer| {
        let files: Fingerprints = serde_json::from_slice(&table.get(&peer.id.to_string())?).ok()?;
        Some((peer.member.name, files))
    };
    let serving = cluster.brokers().into_iter().filter(|peer| peer.is_steady() && !peer.member.is_witness);
    let mut nodes: Vec<_> = serving.filter_map(with_files).collect();
    nodes.sort();
    let own = access.authenticator.guard().map(|guard| guard.fingerprints()).unwrap_or_default();
    own.keys().filter_map(|file| version_mismatch_alarm(file, &nodes)).collect()
}

/// Returns an alarm if the nodes have different versions of a file. All nodes produce the same text, so it appears as a
/// single alarm.
fn version_mismatch_alarm(file: &str, nodes: &[(String, Fingerprints)]) -> Option<Finding> {
    let mut versions: Vec<(&Option<String>, Vec<&str>)> = Vec::new();
    // A node that doesn't have a listener has no entry for that listener's files.
    for (name, fingerprint) in nodes.iter().filter_map(|(name, files)| Some((name, files.get(file)?))) {
        match versions.iter_mut().find(|(known, _)| *known == fingerprint) {
            Some((_, names)) => names.push(name),
            None => versions.push((fingerprint, vec![name])),
        }
    }
    if versions.len() < 2 {
        return None;
    }
    let describe = |(fingerprint, names): &(&Option<String>, Vec<&str>)| {
        let version = if fingerprint.is_some() { "one version" } else { "no file" };
        format!("{version} on {}", names.join(" and "))
    };
    let versions: Vec<String> = versions.iter().map(describe).collect();
    let text = format!("{file} differs between nodes: {}", versions.join(", "));
    let advice = "run `primer acl import` on the node with the correct files, or copy them to all nodes and reload";
    Some(Finding::new(Severity::Warning, "access_files", text, advice))
}
