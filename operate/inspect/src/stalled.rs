//! The `stalled` alarm, which lists everything that cannot continue without an unreachable node.

use primer::{Mode, Node, NodeId, frontend::cluster::LOST_MS, info::QueueInfo};
use primer_broker::diagnostics::model::{Finding, Severity::Fault};
use primer_core::queue::name::{RULE_GROUP_PREFIX, RULE_PREFIX};
use primer_diagnostic::escape::shell_word;
use serde_json::Value;

/// Maximum number of items that the alarm names. A site can have thousands of queues.
const ITEMS_MAX: usize = 100;

/// Returns the alarm, unless all nodes are reachable or nothing depends on the unreachable ones.
///
/// `paused_silence` is an array of rule IDs, and `pinned_bridges` maps bridge names to node names.
pub(crate) fn alarm(node: &Node, paused_silence: &Value, pinned_bridges: &Value) -> Option<Finding> {
    let membership = node.cluster()?.membership();
    let now_ms = node.backend().clock().now_ms();
    let unreachable = membership.members().iter().filter(|member| !member.is_steady);
    let lost = unreachable.filter(|member| now_ms >= membership.lost_at_ms(now_ms, member.candidate.node, LOST_MS));

    let mut items = Vec::new();
    let mut needed = Vec::new();
    let mut commands = Vec::new();
    for member in lost {
        let mut waiting: Vec<String> =
            node.infos().iter().flat_map(|queue| stalled_groups(queue, member.candidate.node)).collect();
        // Any node can be the missing voter of a log.
        waiting.extend(node.log_infos().iter().filter(|log| log.is_blocked).map(|log| format!("log {:?}", log.name)));
        let silence_rules = paused_silence.as_array().filter(|_| member.has_clients()).into_iter().flatten();
        waiting.extend(silence_rules.map(|rule| format!("silence rule {rule}")));
        if !waiting.is_empty() {
            commands.push(format!("`primer cluster forget {}`", shell_word(&member.name)));
        }
        for (bridge, _) in pinned_bridges.as_object().into_iter().flatten().filter(|(_, node)| **node == *member.name) {
            waiting.push(format!("pinned bridge {bridge:?}"));
            commands.push(format!("`primer bridge update {} --node default`", shell_word(bridge)));
        }
        needed.extend((!waiting.is_empty()).then_some(&member.name));
        waiting.retain(|item| !items.contains(item));
        items.append(&mut waiting);
    }
    let first = *needed.first()?;
    if items.len() > ITEMS_MAX {
        let omitted = items.drain(ITEMS_MAX..).count();
        items.push(format!("and {omitted} more"));
    }

    let names = needed.iter().map(|name| format!("node {name:?}")).collect::<Vec<_>>().join(" and ");
    let text = format!("waiting for unreachable {names}: {}", items.join(", "));
    let hint = format!("start or reconnect {names}; only if the loss is permanent, run {}", commands.join(" and "));
    Some(Finding { node: (needed.len() == 1).then(|| first.clone()), ..Finding::new(Fault, "stalled", text, hint) })
}

/// Describes a queue's at-most-once groups if they are waiting for `node`.
fn stalled_groups(queue: &QueueInfo, node: NodeId) -> impl Iterator<Item = String> {
    let groups = queue
        .groups
        .iter()
        .filter(move |group| queue.stalled_by == Some(node) && group.options.mode == Mode::AtMostOnce);
    groups.map(|group| match queue.name.strip_prefix(RULE_PREFIX).or(group.name.strip_prefix(RULE_GROUP_PREFIX)) {
        Some(rule) => format!("at-most-once rule {rule:?}"),
        None if queue.groups.len() == 1 => format!("at-most-once queue {:?}", queue.name),
        None => format!("at-most-once group {:?} of queue {:?}", group.name, queue.name),
    })
}
