//! Checks whether an existing queue or log can switch to a new definition.
//!
//! Queues and logs read their current definition whenever they need a setting, so most changes need no work. The
//! functions here reject the few changes that could not take effect. They have no side effects.

use primer_core::queue::{Mode, name};
use primer_diagnostic::Diagnostic;

use super::{Definition, Durability, GroupDefinition};

/// The queue state that determines whether its definition can change.
#[derive(Debug, Default)]
pub(crate) struct QueueUsage<'q> {
    pub(crate) name: &'q str,
    pub(crate) messages: usize,
    pub(crate) is_replicated: bool,
    pub(crate) is_on_disk: bool,
    pub(crate) groups: Vec<(&'q str, Mode)>,
}

/// Checks that every difference between `old` and `new` would take effect on a queue.
pub(crate) fn check_queue(old: &Definition, new: &Definition, queue: &QueueUsage<'_>) -> Result<(), Diagnostic> {
    let drain = "wait until consumers have emptied the queue, or purge it";
    if new.local && queue.is_replicated && queue.messages > 0 {
        return Err(Diagnostic::new("a replicated queue must be empty before it can be made local").with_hint(drain));
    }
    // Rules and bridges define their own queues, and must be able to start while those queues have a backlog.
    if queue.name.starts_with(name::RULE_PREFIX) || queue.name.starts_with(name::BRIDGE_PREFIX) {
        return Ok(());
    }
    let is_ordered = new.by_key || new.groups.values().any(|group| group.by_key == Some(true));
    if new.key != old.key && is_ordered && queue.messages > 0 {
        let why = "`key` cannot change while the queue has messages, because they would be delivered out of order";
        return Err(Diagnostic::new(why).with_hint(drain));
    }
    if new.sync == Durability::Memory && old.sync != Durability::Memory && queue.is_on_disk {
        return Err(Diagnostic::new("`sync` cannot change to `memory` because the queue is already stored on disk")
            .with_hint("use `background`, or delete the queue and create it again"));
    }
    queue
        .groups
        .iter()
        .try_for_each(|&(group, mode)| check_group(group, mode, old.group_settings(group), new.group_settings(group)))
}

/// Checks that a change preserves an existing group's delivery guarantee. Switching in either direction would lose or
/// duplicate messages, breaking the guarantee made to its consumers.
pub(crate) fn check_group(
    group: &str,
    mode: Mode,
    old: GroupDefinition,
    new: GroupDefinition,
) -> Result<(), Diagnostic> {
    // A rule sets its group's mode in its script.
    if new.mode() == old.mode() || new.mode() == mode || group.starts_with(name::RULE_GROUP_PREFIX) {
        return Ok(());
    }
    let current = mode == Mode::AtMostOnce;
    Err(Diagnostic::new(format!("`at_most_once` cannot change for the existing consumer group {group:?}")).with_hint(
        format!(
            "stop the group's consumers and remove the group, or keep its mode by setting `at_most_once = {current}` \
             for it under `groups`"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use documented::DocumentedFields;
    use serde_json::{Value, json};

    use super::*;
    use crate::LogDefinition;

    /// Each setting with a value other than its default, and whether a busy queue accepts the change. Before you add a
    /// row with `true`, make sure that nothing keeps a copy of the old value.
    fn queue_changes() -> Vec<(&'static str, Value, bool)> {
        vec![
            ("bind", json!(["a/#"]), true),
            ("max_messages", json!(1), true),
            ("max_bytes", json!("1K"), true),
            ("overflow", json!("reject"), true),
            ("ttl", json!("1h"), true),
            ("lease", json!("1s"), true),
            ("max_deliveries", json!(2), true),
            ("retry_delay", json!("1s"), true),
            ("prefetch", json!(2), true),
            ("explicit_ack", json!(true), true),
            ("groups", json!({"g": {"prefetch": 2, "explicit_ack": true, "by_key": false}}), true),
            ("groups", json!({"g": {"at_most_once": true}}), false),
            ("groups", json!({"other": {"at_most_once": true}}), true),
            ("group_expiry", json!("1h"), true),
            ("dedupe_window", json!("1h"), true),
            ("priority", json!(1), true),
            ("at_most_once", json!(true), false),
            ("by_key", json!(false), true),
            ("key", json!("topic"), false),
            ("sync", json!("background"), true),
            ("sync", json!("memory"), false),
            ("local", json!(true), false),
            ("copies", json!(3), true),
            ("under_replicated", json!("reject"), true),
            ("copy_sync", json!("batch"), true),
        ]
    }

    #[test]
    fn every_queue_setting_is_applied_or_rejected() {
        let changes = queue_changes();
        for field in Definition::FIELD_NAMES {
            assert!(changes.iter().any(|(known, ..)| known == field), "`{field}` has no row");
        }
        let old = Definition { by_key: true, ..Definition::default() };
        let groups = vec![("g", Mode::AtLeastOnce)];
        let busy = QueueUsage { name: "jobs", messages: 1, is_replicated: true, is_on_disk: true, groups };
        for (field, value, is_accepted) in changes {
            let mut new = json!(old);
            new[field] = value;
            let new: Definition = serde_json::from_value(new).unwrap();
            assert_ne!(new, old, "{field}");
            let checked = check_queue(&old, &new, &busy);
            assert_eq!(checked.is_ok(), is_accepted, "{field}");
            if let Err(Diagnostic { message, hint }) = checked {
                assert!(hint.is_some(), "{message}");
            }
            assert!(check_queue(&old, &new, &QueueUsage::default()).is_ok(), "{field}");
        }
    }

    /// Before you add a setting here, make sure that it takes effect on an existing log, or that
    /// `Log::check_redefine` rejects the change.
    #[test]
    fn every_log_setting_is_applied_or_rejected() {
        let applied = "bind max_age max_bytes max_messages copies replication sync when_blocked key by_key \
                       max_deliveries lease prefetch explicit_ack";
        let checked = "at_most_once groups";
        for field in LogDefinition::FIELD_NAMES {
            assert!(applied.split(' ').chain(checked.split(' ')).any(|known| known == *field), "`{field}` is missing");
        }
    }

    #[test]
    fn group_settings_override_queue_settings() {
        let own = GroupDefinition {
            prefetch: Some(2),
            explicit_ack: Some(true),
            at_most_once: Some(true),
            by_key: Some(true),
        };
        let definition = Definition { groups: [("g".to_owned(), own)].into(), ..Definition::default() };
        assert_eq!(definition.group_settings("g"), own);
    }
}
