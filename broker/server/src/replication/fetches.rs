//! Service of another node's request for messages of a session: one page at a time, from memory or from the store.

use std::{sync::Arc, task::Waker};

use primer::{
    drops::Reason,
    internal::{
        cluster::{
            NodeId,
            session::{
                MessageId, MessageIdSet, Purpose,
                wire::{Addressee, Addressees, Notice},
            },
        },
        storage::{Loaded, QueueId, RangeSet},
    },
};
use primer_core::{
    backlog::{Left, Position, Stub},
    message::Message,
};
use tokio::sync::oneshot;

use super::replicas;
use crate::{
    limits::{FETCH_BYTES_MAX, FETCH_TRIES_MAX, REPLICA_TICK},
    schema,
    session::{SessionState, SharedSession, delivery::Queued, hub::Hub},
};

/// Place of a requested message.
enum Source {
    /// Message and note.
    Memory(Message, Vec<u8>),
    /// Queue in the store, and the message in it.
    Store(QueueId, Stub),
}

/// Sends the oldest of the wanted messages, and then the report that ends the page.
pub(crate) async fn serve(hub: Arc<Hub>, session: Arc<SharedSession>, to: NodeId, wanted: MessageIdSet) {
    let (Some(cluster), Ok(_permit)) = (hub.plane.node.cluster(), hub.replication.fetches.acquire().await) else {
        return;
    };
    let mut page = None;
    for _ in 0..FETCH_TRIES_MAX {
        page = next_page(&session.lock(), &wanted);
        if page.is_some() {
            break;
        }
        // A message whose commit has failed is left out.
        let _ = tokio::join!(hub.plane.node.sync(), tokio::time::sleep(REPLICA_TICK));
    }
    let messages = read(&hub, &session, page.unwrap_or_default()).await;
    let bytes = messages.iter().map(|fetched| fetched.message.len()).sum();
    while let Some(room) = hub.replication.await_links() {
        // Room on a link is never refused.
        let _ = room.wait().await;
    }
    let report = {
        let mut state = session.lock();
        let Some(report) = state.replica.as_ref().map(|one| one.messages.report(Purpose::Fetched)) else { return };
        replicas::encode(&hub.plane, &mut state, &report)
    };
    let mut wakers = Vec::new();
    let mut last = None;
    for Fetched { message_id: MessageId { writer, number }, message, note, user } in messages {
        let client_id = report.client_id.clone();
        let epoch = report.epoch;
        let all = vec![Addressee { client_id, epoch, writer, number, note, ..Addressee::default() }];
        last = Some(cluster.send_copy(
            to,
            message,
            &Addressees { all, is_repair: true, user, ..Addressees::default() },
            &mut wakers,
        ));
    }
    hub.replication.charge_links(bytes);
    wakers.into_iter().for_each(Waker::wake);
    // The next page is requested once this page is stored, which leaves the link and the disk to publishers in between.
    if let Some(last) = last {
        // The report shows the peer which messages have not arrived.
        let _ = last.wait().await;
    }
    // No acknowledgement depends on the confirmation.
    let _ = cluster.send_notice(to, Notice { reports: vec![report], ..Notice::default() });
}

/// Message that is ready to be sent to the node that has asked for it.
struct Fetched {
    message_id: MessageId,
    message: Message,
    note: Vec<u8>,
    /// User name of the publisher; empty if it is unknown.
    user: String,
}

/// Returns the oldest wanted messages; `None` if the first of them is still on its way to the disk.
fn next_page(state: &SessionState, wanted: &MessageIdSet) -> Option<Vec<(MessageId, Source)>> {
    let mut page = Vec::new();
    let mut bytes = 0;
    for (position, message_id) in state.replica.iter().flat_map(|replica| replica.messages.find(wanted)) {
        let stored = || Some(Source::Store(state.durable.as_ref()?.queue, state.active.stub_at(Position(position))?));
        let (source, cost) = match state.active.queue.peek(Position(position)) {
            Some(Left::Item(Queued {
                message: Some(message), qos, retain, was_retained, ids, share, cost, ..
            })) => {
                let mut note = Vec::new();
                schema::note(&mut note, *qos, *retain, ids.as_slice(), share.as_deref());
                schema::set_was_retained(&mut note, *was_retained);
                (Some(Source::Memory(message.clone(), note)), *cost)
            }
            Some(Left::Item(item)) if !item.is_withdrawn() => (stored(), item.cost),
            Some(Left::Stub(stub)) => (stored(), stub.cost),
            _ => continue,
        };
        let Some(source) = source else { return Some(page).filter(|page| !page.is_empty()) };
        page.push((message_id, source));
        bytes += cost as usize;
        if bytes >= FETCH_BYTES_MAX {
            break;
        }
    }
    Some(page)
}

/// Returns the messages of a page with their notes. Drops messages whose records are damaged.
async fn read(hub: &Hub, session: &SharedSession, page: Vec<(MessageId, Source)>) -> Vec<Fetched> {
    let want = |(_, source): &(MessageId, Source)| match source {
        Source::Store(queue, stub) => Some(primer::internal::storage::want(*queue, stub)),
        Source::Memory(..) => None,
    };
    let wants = page.iter().filter_map(want).collect::<Vec<_>>();
    let mut loaded = Vec::new();
    if let Some(storage) = hub.plane.storage().filter(|_| !wants.is_empty()) {
        let (sender, receiver) = oneshot::channel();
        storage.store().load(wants, move |loaded| drop(sender.send(loaded)));
        loaded = receiver.await.unwrap_or_default();
    }
    let mut loaded = loaded.into_iter();
    let mut messages = Vec::new();
    for (message_id, source) in page {
        match source {
            Source::Memory(message, note) => messages.push(Fetched { message_id, message, note, user: String::new() }),
            Source::Store(_, stub) => {
                let Position(position) = stub.position;
                let Some(Loaded { message, is_unreadable: false, .. }) = loaded.next() else { break };
                match message.and_then(|one| {
                    let message = schema::loaded_message(hub.plane.storage()?, &stub, &one)?;
                    Some(Fetched { message_id, message, note: one.note, user: String::from_utf8(one.user).ok()? })
                }) {
                    // Only the record tells that a stored message has expired.
                    Some(fetched) if fetched.message.expires_at_ms() < hub.plane.clock.now_ms() => {
                        let mut state = session.lock();
                        state.active.queue.evict(&(position..position + 1).into(), &RangeSet::new());
                        state.count_dropped(hub);
                        // A message in flight does not expire.
                        messages.extend(state.active.queue.peek(Position(position)).map(|_| fetched));
                    }
                    Some(fetched) => messages.push(fetched),
                    None => {
                        let mut state = session.lock();
                        state.count_drops(
                            hub,
                            Reason::Damaged,
                            u64::from(state.active.queue.peek(Position(position)).is_some()),
                        );
                        state.lose(&hub.plane, &hub.replication, Position(position));
                        state.remove_all(&[position]);
                    }
                }
            }
        }
    }
    messages
}
