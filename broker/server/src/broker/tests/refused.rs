//! Tests that a rejected commit loses no data, either in the running broker or after a restart.
//!
//! The tests force a rejection by including a message that is too large for a segment.

use std::{path::Path, time::Instant};

use primer::{
    StoreOptions,
    frontend::{
        publish::OfferOptions,
        storage::{self, Draft, DraftDestinations, LoadRequest, QueueId, StoreChange, Ticket},
    },
};
use primer_core::{
    message::{Message, MessageParts, NEVER_MS},
    queue::{Position, Stub},
};
use primer_harness::ScratchDir;
use primer_mqtt::codec::packet::{QoS, SubscribeOptions, Will as WillPacket};

use crate::{
    access::{AnonymousAuthenticator, OpenAuthorizer},
    broker::*,
    failed_commits,
    lifecycle::end,
    publication::Publication,
    publish::{delayed, pipeline, share_handover, to_queue},
    schema::{self, ShareRef},
    session::{
        RoutedSubscription, SharedSession, StoredRemnant,
        state::durable::DurableSession,
        will::{DueWill, SessionWill, StoredWill},
    },
    will::due,
};

fn start(directory: &Path) -> Broker {
    let store = StoreOptions { budget_bytes: storage::BUDGET_BYTES_MIN, ..StoreOptions::default() };
    let data = Some(DataOptions { directory: directory.to_owned(), store });
    let options = Options { listeners: Vec::new(), sys_interval: Duration::ZERO, data, ..Options::default() };
    Broker::start(options, AnonymousAuthenticator, OpenAuthorizer).unwrap()
}

/// Simulates process exit: nothing is published or restored afterward.
async fn stop(broker: Broker) {
    for task in &broker.tasks {
        task.abort();
    }
    let store = broker.hub.plane.storage().unwrap().store();
    store.close();
    drop(broker);
    tokio::task::yield_now().await;
}

fn message(topic: &str, payload: &str) -> Message {
    Message::new(&MessageParts { topic, properties: &[], payload: payload.as_bytes(), expires_at_ms: NEVER_MS })
}

/// Makes the draft's commit fail.
fn force_commit_failure(draft: &mut Draft) {
    let mut destinations = DraftDestinations::default();
    destinations.push(QueueId(u32::MAX), 0, b"");
    let ticket = Arc::new(Ticket::new());
    ticket.add();
    draft.message(ticket, &destinations, None, &[&vec![0; 4 << 20]]);
}

fn publish(hub: &Hub, batch: &mut PublishBatch<'_>, message: &Message) {
    let publication = Publication::from_message(message, QoS::AtLeastOnce, true, batch.now_ms);
    pipeline::publish_unacknowledged(hub, batch, &publication, pipeline::PublishRoute::Destinations);
}

/// Publishes retained messages in one batch, and waits for the store.
async fn retain(hub: &Hub, payloads: &[&str], is_refused: bool) {
    let mut batch = PublishBatch::begin(hub);
    payloads.iter().for_each(|text| publish(hub, &mut batch, &message("topic", text)));
    end(hub, batch, is_refused).await;
}

async fn end(hub: &Hub, mut batch: PublishBatch<'_>, is_refused: bool) {
    if is_refused {
        force_commit_failure(&mut batch.draft);
    }
    let (group, _) = batch.submit(hub).unwrap();
    batch.finish(hub);
    assert_eq!(hub.plane.storage().unwrap().store().ended(group).await, !is_refused);
}

fn retained(hub: &Hub) -> Vec<String> {
    let mut found = Vec::new();
    // The budget is large enough to find all topics in one lookup.
    let _rest = hub.plane.retained.look_up("+", None, &mut 100, 0, |kept| {
        found.push(String::from_utf8_lossy(kept.message.payload()).into_owned());
        true
    });
    found
}

async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(10);
    while !condition() {
        assert!(Instant::now() < end, "{what}");
        sleep(Duration::from_millis(5)).await;
    }
}

/// Regression: when a replacement was rejected, the previous retained message was missing after a restart.
#[tokio::test]
async fn retained_message_survives_rejected_replacement() {
    // Each case lists the initial retained messages, the publishes in the rejected batch, and the expected retained
    // messages.
    let cases: [(&[&str], &[&str], &[&str]); 4] = [
        (&["first"], &["second"], &["first"]),
        (&["first"], &["second", "third"], &["first"]),
        (&["first"], &[""], &["first"]),
        (&[], &["second"], &[]),
    ];
    for (before, refused, after) in cases {
        let place = ScratchDir::new("refused");
        let broker = start(&place);
        for text in before {
            retain(&broker.hub, &[text], false).await;
        }
        retain(&broker.hub, refused, true).await;
        until(&format!("{refused:?}: it is put back"), || retained(&broker.hub) == after).await;
        stop(broker).await;
        let broker = start(&place);
        assert_eq!(retained(&broker.hub), after, "{refused:?}: after restart");
        stop(broker).await;
    }
}

/// A message is rejected between two accepted ones. Only the last message remains in the store.
#[tokio::test]
#[ignore = "slow"]
async fn retained_message_after_rejected_one_replaces_original() {
    let place = ScratchDir::new("refused");
    let broker = start(&place);
    let hub = &broker.hub;
    retain(hub, &["first"], false).await;
    let mut refused = PublishBatch::begin(hub);
    let mut last = PublishBatch::begin(hub);
    publish(hub, &mut refused, &message("topic", "second"));
    publish(hub, &mut last, &message("topic", "third"));
    end(hub, refused, true).await;
    end(hub, last, false).await;
    until("the first is let go of", || hub.uncommitted.is_settled()).await;
    assert_eq!(retained(hub), ["third"]);
    stop(broker).await;
    let broker = start(&place);
    assert_eq!(retained(&broker.hub), ["third"]);
    assert_eq!(broker.report().unwrap().messages, 1);
    stop(broker).await;
}

/// A will is republished if the store rejects it.
#[tokio::test]
async fn will_is_retried_after_rejected_commit() {
    let place = ScratchDir::new("refused");
    let broker = start(&place);
    let hub = &broker.hub;
    let will = Some(Box::new(SessionWill::from_connect(&WillPacket { topic: "will", ..will_with_payload("due") })));
    let mut batch = PublishBatch::begin(hub);
    due::publish(DueWill::new("gone".into(), will, StoredWill::Nothing), hub, &mut batch);
    end(hub, batch, true).await;
    until("it is published", || hub.uncommitted.is_settled() && retained(hub) == ["due"]).await;
    stop(broker).await;
    let broker = start(&place);
    assert_eq!(retained(&broker.hub), ["due"]);
    stop(broker).await;
}

/// A due message that the store rejects is published on the next attempt, or after a restart.
#[tokio::test]
#[ignore = "slow"]
async fn delayed_message_is_retried_after_rejected_commit() {
    for waits in [true, false] {
        let place = ScratchDir::new("refused");
        let broker = start(&place);
        let hub = &broker.hub;
        let delayed = message("delayed", "due");
        let mut batch = PublishBatch::begin(hub);
        let publication = Publication::from_message(&delayed, QoS::AtLeastOnce, true, batch.now_ms);
        let note = Some(schema::delayed_note(QoS::AtLeastOnce, true, None));
        let how = OfferOptions { delay_ms: Some(0), note, ..OfferOptions::default() };
        // Stop the broker's own consumer so the test can make the first attempt fail.
        broker.tasks.iter().for_each(JoinHandle::abort);
        tokio::task::yield_now().await;
        assert!(to_queue::enqueue_delayed(hub, &mut batch, &publication, how).is_ok());
        end(hub, batch, false).await;

        let queue = hub.plane.node.backend().delayed_queue().unwrap();
        let due = queue.consume(1).unwrap().next_batch(1).await;
        let mut transaction = delayed::publish_turn(hub, due.into_iter());
        force_commit_failure(&mut transaction.joint().draft);
        drop(transaction.commit().await.unwrap_err());
        failed_commits::process_finished(hub, &mut PublishBatch::begin(hub));
        assert_eq!((retained(hub).len(), hub.delayed()), (0, 1));
        if waits {
            let consumer = tokio::spawn(delayed::run(Arc::clone(hub)));
            until("it is published", || hub.delayed() == 0).await;
            consumer.abort();
        }
        stop(broker).await;
        let broker = start(&place);
        let hub = &broker.hub;
        assert_eq!(hub.delayed(), usize::from(!waits), "the message must be published only once");
        until("it is retained", || hub.delayed() == 0 && retained(hub) == ["due"]).await;
        stop(broker).await;
    }
}

/// An unknown publisher's permissions cannot be checked. Its message used to be published anyway.
#[tokio::test]
async fn delayed_message_with_corrupt_publisher_is_dropped() {
    let place = ScratchDir::new("refused");
    let broker = start(&place);
    let hub = &broker.hub;
    let delayed = message("delayed", "due");
    let mut batch = PublishBatch::begin(hub);
    let publication = Publication::from_message(&delayed, QoS::AtLeastOnce, true, batch.now_ms);
    let mut note = schema::delayed_note(QoS::AtLeastOnce, true, None);
    note.extend_from_slice(b"no identity");
    let how = OfferOptions { delay_ms: Some(0), note: Some(note), ..OfferOptions::default() };
    assert!(to_queue::enqueue_delayed(hub, &mut batch, &publication, how).is_ok());
    end(hub, batch, false).await;

    until("it has left the queue", || hub.delayed() == 0).await;
    assert_eq!(retained(hub).len(), 0);
    stop(broker).await;
}

/// Creates a stored session without a connection.
async fn session(hub: &Hub, client_id: &str) -> Arc<SharedSession> {
    let store = hub.plane.storage().unwrap().store();
    let session = hub.registry.create(&hub.settings.queue_bounds(), &Arc::from(client_id));
    let queue = store.new_queue();
    let mut durable = DurableSession::new(queue, Arc::downgrade(&session));
    durable.change(StoreChange::Define { queue, name: schema::session_name(client_id) });
    durable.put(schema::EXPIRY.into(), u32::MAX.to_le_bytes().into());
    assert!(store.ended(durable.submit(hub.plane.storage().unwrap())).await);
    let mut state = session.lock();
    state.durable = Some(Box::new(durable));
    state.lifetime.establish();
    state.lifetime.set_expiry_s(u32::MAX);
    drop(state);
    session
}

/// Regression: a session was removed from the store before its will was stored. If the process exited in between, the
/// will was never published.
#[tokio::test]
async fn session_end_and_will_share_one_commit() {
    let place = ScratchDir::new("refused");
    let broker = start(&place);
    let hub = &broker.hub;
    let session = session(hub, "client").await;
    session
        .lock()
        .will
        .set(Some(Box::new(SessionWill::from_connect(&WillPacket { topic: "will", ..will_with_payload("due") }))));
    let store = hub.plane.storage().unwrap().store();
    let before = store.stats().commits;
    assert!(store.ended(end::end_session(hub, &session).unwrap()).await);
    assert_eq!(store.stats().commits, before + 1);
    stop(broker).await;
    let broker = start(&place);
    assert_eq!((retained(&broker.hub), broker.hub.registry.all().len()), (vec!["due".to_owned()], 0));
    stop(broker).await;
}

/// Regression: messages handed over by an ended session were lost if their commit was rejected.
#[tokio::test]
async fn share_handover_survives_rejected_commit() {
    let place = ScratchDir::new("refused");
    let broker = start(&place);
    let hub = &broker.hub;
    let store = hub.plane.storage().unwrap().store();
    let gone = session(hub, "gone").await;
    let member = session(hub, "member").await;
    let share = Arc::new(ShareRef { group: "workers".into(), filter: "jobs".into() });
    let options = SubscribeOptions::from_qos(QoS::AtLeastOnce);
    let subscription =
        RoutedSubscription { session: Arc::clone(&member), options, id: None, share: Some(Arc::clone(&share)) };
    hub.plane.routes.subscribe(member.key, std::iter::once(("jobs", Some("workers"), subscription)));
    let durable = gone.lock().durable.take().unwrap();
    let ticket = Arc::new(Ticket::new());
    let mut note = Vec::new();
    let mut destinations = DraftDestinations::default();
    ticket.add();
    schema::note(&mut note, QoS::AtLeastOnce, false, &[], Some(&share));
    destinations.push(durable.queue, 0, &note);
    let mut draft = Draft::default();
    draft.message(Arc::clone(&ticket), &destinations, None, &[&schema::content_head("jobs", &[]), b"jobs", b"work"]);
    assert!(store.ended(store.submit(draft)).await);
    let (reference, len) = ticket.written().unwrap();
    let mut stubs = primer_core::backlog::Stubs::default();
    stubs.insert(Stub::exact(Position(0), (reference, len), 1, NEVER_MS));

    let queue = durable.queue;
    let mut draft = Draft::default();
    let rest =
        share_handover::end(&hub.plane, &mut draft, StoredRemnant { durable, stubs, is_shared: true, has_will: false })
            .unwrap();
    assert!(store.ended(store.submit(draft)).await);
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    store.load(vec![LoadRequest { sequence: reference, slack: 0, queue, position: 0 }], move |loaded| {
        sender.send(loaded).unwrap();
    });
    let mut batch = PublishBatch::begin(hub);
    force_commit_failure(&mut batch.draft);
    share_handover::reassign_in_batch(hub, batch, rest, receiver.recv().unwrap());
    until("the refusal is noticed", || hub.uncommitted.is_settled()).await;
    // No move is in progress while the message is being reloaded. The loader handles requests in order, so an empty
    // load acts as a barrier.
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    store.load(Vec::new(), move |_| sender.send(()).unwrap());
    receiver.recv().unwrap();
    until("it is handed on", || hub.uncommitted.is_settled()).await;
    stop(broker).await;
    let broker = start(&place);
    let hub = &broker.hub;
    let report = broker.report().unwrap();
    assert_eq!((report.messages, hub.registry.all().len()), (1, 1));
    assert_eq!(hub.registry.get("member").unwrap().lock().active.queue.len(), 1);
    stop(broker).await;
}

const fn will_with_payload(text: &str) -> WillPacket<'_> {
    WillPacket {
        topic: "",
        payload: text.as_bytes(),
        qos: QoS::AtLeastOnce,
        retain: true,
        properties: primer_mqtt::codec::properties::Properties::EMPTY,
    }
}
