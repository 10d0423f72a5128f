//! Merges an existing store into a restored one. Existing data is kept unless the dump has an item with the same name;
//! `import` combines queues that share a name.

use std::collections::{BTreeMap, HashSet};

use primer::{
    error::OpenError,
    frontend::storage::StoreState,
    offline::{FoundBatches, FoundRows, OfflineStore},
};

use super::{
    DumpError,
    deadlines::DeadlineConverter,
    export::{self, MessageCollector},
    format::{DumpDestination, DumpedMessage},
    import::Importer,
    keyed, queue_export,
    queue_lines::DumpedQueue,
    restore::RestoreSummary,
    tables,
};

/// Queues by name.
pub(super) type QueuesByName = BTreeMap<String, DumpedQueue>;

/// Returns a store's queues, each with the position after its last message. This requires visiting every message.
pub(super) fn queues_of(existing: &mut OfflineStore, restored: &mut RestoreSummary) -> Result<QueuesByName, OpenError> {
    let mut queues = QueuesByName::new();
    for (queue, nonsense) in queue_export::queues(existing.state()) {
        restored.skipped += nonsense;
        queues.insert(queue.name.clone(), queue);
    }
    existing.visit(&mut |state, stored| {
        let name = state.queue(stored.queue).and_then(queue_export::name);
        if let Some(queue) = name.and_then(|name| queues.get_mut(name)) {
            queue.next = queue.next.max(stored.position.saturating_add(1));
        }
    })?;
    Ok(queues)
}

/// Adds the contents of `existing` to the new store. On a conflict, the dump wins: its sessions replace those with the
/// same client ID, including their messages; its tables replace those with the same name, including their entries; its
/// rows replace those with the same table and key; and its retained messages replace those on the same topic. All
/// `queues` are kept, and their messages precede the dump's. Accounts have already been merged.
pub(super) fn merge(
    existing: &mut OfflineStore,
    queues: &QueuesByName,
    importer: &mut Importer,
    restored: &mut RestoreSummary,
) -> Result<FoundBatches, DumpError> {
    let topics = importer.begin_next_store();
    let mut replaced: HashSet<String> = HashSet::new();
    let deadlines = DeadlineConverter::of(existing.state());
    for (_, queue) in existing.state().queues() {
        let Some((session, nonsense)) = export::session(queue, deadlines) else { continue };
        restored.skipped += nonsense;
        if importer.has_session(&session.client_id) {
            replaced.insert(session.client_id);
        } else if importer.session(&session).is_ok() {
            restored.sessions_kept += 1;
        } else {
            restored.skipped += 1;
        }
        importer.write()?;
    }
    restored.sessions_replaced = replaced.len() as u64;
    for queue in queues.values() {
        if importer.has_queue(&queue.name) {
            restored.queues_united += 1;
        } else if importer.check_queue(queue, None).is_ok() {
            restored.queues_kept += 1;
            importer.queue(queue, None)?;
        } else {
            restored.skipped += 1;
        }
    }
    for (table, nonsense) in tables::tables(existing.state()) {
        restored.skipped += nonsense;
        if importer.has_table(&table.name) {
            restored.tables_replaced += u64::from(!table.is_hold() && !table.is_accounts());
        } else if importer.check_table(&table).is_ok() {
            restored.tables_kept += 1;
            importer.table(&table)?;
        } else {
            restored.skipped += 1;
        }
    }
    let mut failed = None;
    let mut take = |mut message: DumpedMessage<'_>| {
        let is_newer = topics.contains(&*message.topic);
        message.to.retain(|destination| match destination {
            DumpDestination::Session { client_id, .. } => !replaced.contains(client_id),
            DumpDestination::Retained { .. } => !is_newer,
            DumpDestination::Queue(_) => true,
        });
        if message.to.is_empty() || failed.is_some() {
            return;
        }
        match importer.message(&message) {
            Ok(()) => restored.messages_kept += 1,
            Err(_) => restored.skipped += 1,
        }
        failed = importer.write().err();
    };
    let mut collector = MessageCollector::new(deadlines, None, HashSet::new());
    let visited = existing.visit(&mut |state, stored| collector.take(state, &stored, &mut take));
    collector.end(&mut take);
    restored.skipped += collector.skipped;
    match (failed, visited) {
        (Some(error), _) => Err(error),
        (None, Err(error)) => Err(DumpError::Refused { reason: error.to_string() }),
        (None, Ok(())) => {
            keep_rows(&collector.rows, existing.state(), importer, restored).map(|()| collector.log_batches)
        }
    }
}

/// Adds the existing rows whose keys are not in the dump.
fn keep_rows(
    found: &FoundRows,
    state: &StoreState,
    importer: &mut Importer,
    restored: &mut RestoreSummary,
) -> Result<(), DumpError> {
    let mut written = Ok(());
    let skipped = keyed::visit(found, state, &mut |row| {
        if importer.has_row(&row) {
            restored.rows_replaced += 1;
        } else if written.is_ok() && importer.row(&row).is_ok() {
            restored.rows_kept += 1;
            written = importer.write();
        }
    });
    restored.skipped += skipped;
    written
}
