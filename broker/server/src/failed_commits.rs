//! Recovers from failed commits by restoring retained messages and republishing wills and handed-over messages.

use crate::{
    publish::{batch::PublishBatch, pipeline::may_publish, retained_in_cluster, share_handover},
    session::{hub::Hub, uncommitted::PendingSessionMove},
    will::{due, handover},
};

/// Processes moves whose commits have finished. If the commit failed, the move is reverted or retried.
pub(crate) fn process_finished(hub: &Hub, batch: &mut PublishBatch<'_>) {
    let Some(storage) = hub.plane.storage() else { return };
    let may_publish = may_publish(&hub.plane);
    let mut again = Vec::new();
    let mut restored = Vec::new();
    let mut refused = Vec::new();
    let mut moves = hub.uncommitted.lock();
    for id in moves.decided(storage) {
        let Some((is_durable, moved)) = moves.take(id) else { continue };
        match moved {
            PendingSessionMove::Retained(replaced) if is_durable => {
                replaced.finish_replacement(storage, &mut batch.draft);
            }
            PendingSessionMove::Retained(replaced) => {
                if let Some(replaced) = moves.inherit(replaced) {
                    restored.extend(replaced.put_back(
                        &hub.plane.retained,
                        &hub.plane.budget,
                        storage,
                        &mut batch.draft,
                    ));
                }
            }
            PendingSessionMove::Leftover(rest) if is_durable => again.push((true, PendingSessionMove::Leftover(rest))),
            _ if is_durable => {}
            PendingSessionMove::Remembered(undo) => undo.run(),
            moved if may_publish => again.push((false, moved)),
            PendingSessionMove::Will(due) if due.will.is_some() => refused.push(due),
            moved => moves.postpone(id, moved),
        }
    }
    drop(moves);
    for due in refused {
        due::postpone(due, hub, batch);
    }
    restored.iter().for_each(|topic| retained_in_cluster::store_later(&hub.plane, &hub.replication, topic));
    for (is_durable, moved) in again {
        resume_move(moved, hub, batch, is_durable);
    }
    // After a partition, the wills may belong to clients on the other side, whose nodes are about to report that they
    // are still connected.
    if !hub.replication.membership().is_healing(batch.now_ms) {
        handover::hand_over(hub, batch);
        due::publish_waiting_wills(hub, batch);
    }
}

fn resume_move(moved: PendingSessionMove, hub: &Hub, batch: &mut PublishBatch<'_>, is_durable: bool) {
    match moved {
        PendingSessionMove::Retained(_) | PendingSessionMove::Remembered(_) => {}
        PendingSessionMove::Will(due) => due::republish_will(due, hub, batch),
        PendingSessionMove::Shared(handed_on) => share_handover::retry_reassign(hub, batch, handed_on),
        PendingSessionMove::Leftover(rest) => share_handover::resume_handover(rest, hub, is_durable),
    }
}
