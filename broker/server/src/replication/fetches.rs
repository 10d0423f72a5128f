//! Serves another node's request for a session's messages, one page at a time, from memory or from the store.

use std::{sync::Arc, task::Waker};

use primer::{
    NodeId,
    drops::Reason,
    frontend::{
        cluster::{MessageId, MessageIdSet},
        storage::{LoadResult, QueueId, RangeSet},
    },
};
use primer_core::{
    backlog::{ItemOrStub, Position, Stub},
    message::Message,
};
use primer_sessions::{
    ReportPurpose,
    wire::{Addressee, Addressees, Message as _, Notice},
};
use tokio::sync::oneshot;

use super::replicas;
use crate::{
    limits::{FETCH_BYTES_MAX, FETCH_TRIES_MAX, REPLICA_TICK},
    replication::send_notice,
    schema,
    session::{SessionState, SharedSession, delivery::SessionItem, hub::Hub},
};

/// Where a requested message is held.
enum FetchSource {
    /// The message and its note.
    Memory(Message, Vec<u8>),
    /// The stored queue and the message's stub.
    Store(QueueId, Stub),
}

/// Sends the oldest of the requested messages, followed by the report that ends the page.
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
        // A message whose commit failed is skipped.
        let _ = tokio::join!(hub.plane.node.sync(), tokio::time::sleep(REPLICA_TICK));
    }
    let messages = read(&hub, &session, page.unwrap_or_default()).await;
    let bytes = messages.iter().map(|fetched| fetched.message.len()).sum();
    while let Some(links_ready) = hub.replication.await_links() {
        // Waiting for link capacity cannot fail.
        let _ = links_ready.wait().await;
    }
    let report = {
        let mut state = session.lock();
        let Some(report) = state.replica.as_ref().map(|replica| replica.messages.report(ReportPurpose::Fetched)) else {
            return;
        };
        replicas::encode(&hub.plane, &mut state, report)
    };
    let mut wakers = Vec::new();
    let mut last = None;
    for FetchedMessage { message_id: MessageId { writer, number }, message, note, user } in messages {
        let client_id = report.client_id.clone();
        let epoch = report.epoch;
        let all = vec![Addressee { client_id, epoch, writer, number, note, ..Addressee::default() }];
        last = Some(cluster.send_copy(
            to,
            message,
            Addressees { all, is_repair: true, user, ..Addressees::default() }.encode_to_vec(),
            &mut wakers,
        ));
    }
    hub.replication.charge_links(bytes);
    wakers.into_iter().for_each(Waker::wake);
    // The next page is requested only once this one is stored, which frees the link and disk for publishers in between.
    if let Some(last) = last {
        // The report shows the peer which messages have not arrived.
        let _ = last.wait().await;
    }
    // No acknowledgement depends on the confirmation.
    let _ = send_notice(cluster, to, Notice { reports: vec![report], ..Notice::default() });
}

/// A message that is ready to send to the requesting node.
struct FetchedMessage {
    message_id: MessageId,
    message: Message,
    note: Vec<u8>,
    /// The publisher's username, or empty if unknown.
    user: String,
}

/// Returns the oldest requested messages, or `None` if the first one hasn't reached the disk yet.
fn next_page(state: &SessionState, wanted: &MessageIdSet) -> Option<Vec<(MessageId, FetchSource)>> {
    let mut page = Vec::new();
    let mut bytes = 0;
    for (position, message_id) in state.replica.iter().flat_map(|replica| replica.messages.find(wanted)) {
        let stored =
            || Some(FetchSource::Store(state.durable.as_ref()?.queue, state.active.stub_at(Position(position))?));
        let (source, cost) = match state.active.queue.inspect().peek(Position(position)) {
            Some(ItemOrStub::Item(SessionItem {
                message: Some(message),
                qos,
                retain,
                was_retained,
                ids,
                share,
                cost,
                ..
            })) => {
                let mut note = Vec::new();
                schema::note(&mut note, *qos, *retain, ids.as_slice(), share.as_deref());
                schema::set_was_retained(&mut note, *was_retained);
                (Some(FetchSource::Memory(message.clone(), note)), *cost)
            }
            Some(ItemOrStub::Item(item)) if !item.is_withdrawn() => (stored(), item.cost),
            Some(ItemOrStub::Stub(stub)) => (stored(), stub.cost),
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

/// Returns a page's messages with their notes. Drops messages whose records are corrupt.
async fn read(hub: &Hub, session: &SharedSession, page: Vec<(MessageId, FetchSource)>) -> Vec<FetchedMessage> {
    let want = |(_, source): &(MessageId, FetchSource)| match source {
        FetchSource::Store(queue, stub) => Some(primer::frontend::storage::want(*queue, stub)),
        FetchSource::Memory(..) => None,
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
            FetchSource::Memory(message, note) => {
                messages.push(FetchedMessage { message_id, message, note, user: String::new() });
            }
            FetchSource::Store(_, stub) => {
                let Position(position) = stub.position;
                let Some(LoadResult { message, is_unreadable: false, .. }) = loaded.next() else { break };
                match message.and_then(|record| {
                    let message = schema::loaded_message(hub.plane.storage()?, &stub, &record)?;
                    Some(FetchedMessage {
                        message_id,
                        message,
                        note: record.note,
                        user: String::from_utf8(record.user).ok()?,
                    })
                }) {
                    // A stored message's expiry is only known once its record is loaded.
                    Some(fetched) if fetched.message.expires_at_ms() < hub.plane.clock.now_ms() => {
                        let mut state = session.lock();
                        state.active.queue.storage().evict(&(position..position + 1).into(), &RangeSet::new());
                        state.count_dropped(hub);
                        // A message in flight does not expire.
                        messages.extend(state.active.queue.inspect().peek(Position(position)).map(|_| fetched));
                    }
                    Some(fetched) => messages.push(fetched),
                    None => {
                        let mut state = session.lock();
                        state.count_drops(
                            hub,
                            Reason::Damaged,
                            u64::from(state.active.queue.inspect().peek(Position(position)).is_some()),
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
