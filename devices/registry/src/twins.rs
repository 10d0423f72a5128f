//! Device twins: AWS device shadow documents stored in a table, and their messages.
//!
//! Keys are `THING` for a classic shadow and `THING/NAME` for a named one. No response is sent until its document is
//! durable.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use parking_lot::Mutex;
use primer::{
    Message,
    frontend::{cluster::Confirmation, routing::RetainedPage, storage::KeyedTable},
};
use primer_broker::devices::{DeviceHost, PublishDecision, RetainedVisitor};
use primer_core::{
    commit::Refused,
    shares::{Shares, TenantId},
    topic,
};
use primer_devices::twin::{
    self, DELTA_SUFFIX, ShadowDocument, ShadowId, ShadowMessage, ShadowOperation, ShadowOutcome, ShadowRejection,
    ShadowStamp,
};
use tokio::sync::oneshot;

use crate::{
    limits::{SHADOWS_MAX, share},
    presences::message,
    registry::check_disk,
    write_requests::{Continuation, SaveQueue},
};

/// The key and encoded document of a twin that another node overwrote.
type ReplacedTwin = (Box<str>, Vec<u8>);

/// All devices' twins.
#[derive(Debug)]
pub(crate) struct Twins {
    host: DeviceHost,
    saver: Arc<SaveQueue>,
    bytes_max: usize,
    pub(crate) table: KeyedTable,
    replaced: Arc<Mutex<Vec<ReplacedTwin>>>,
    /// Held during a request, so that responses are sent in version order.
    turn: Mutex<TwinUsage>,
}

/// Tracks which user last changed each twin on this node since startup.
#[derive(Debug, Default)]
struct TwinUsage {
    /// The user and the bytes charged, by twin key.
    by_key: BTreeMap<Box<str>, (TenantId, usize)>,
    shares: Shares,
}

impl TwinUsage {
    fn charge(&mut self, key: &str, tenant: TenantId, document_bytes: usize) {
        /// Memory used by a row and its entry here, excluding the key and document.
        const OVERHEAD_BYTES: usize = 64;

        self.release(key);
        if tenant != TenantId::NOBODY {
            let bytes = key.len() + document_bytes + OVERHEAD_BYTES;
            self.shares.add(tenant, bytes);
            self.by_key.insert(key.into(), (tenant, bytes));
        }
    }

    fn release(&mut self, key: &str) {
        if let Some((tenant, bytes)) = self.by_key.remove(key) {
            self.shares.remove(tenant, bytes);
        }
    }
}

impl Twins {
    pub(crate) fn new(host: &DeviceHost, saver: &Arc<SaveQueue>, bytes_max: usize) -> Self {
        let table = host.node().backend().keyed_table("devices/twins");
        let replaced = Arc::<Mutex<Vec<_>>>::default();
        let observed = Arc::clone(&replaced);
        let save_queue = Arc::clone(saver);
        table.share(move |key, before, after| {
            observed.lock().extend(before.filter(|_| after.is_some()).map(|before| (key.into(), before.to_vec())));
            save_queue.save_now();
        });
        Self { host: host.clone(), saver: Arc::clone(saver), bytes_max, table, replaced, turn: Mutex::default() }
    }

    /// Handles a publish under `$aws/things/`.
    pub(crate) fn handle_publish(&self, tenant: TenantId, topic: &str, payload: &[u8]) -> PublishDecision {
        let Some((id, operation)) = ShadowId::from_request_topic(topic) else {
            let is_answer = topic.split('/').nth(3) == Some("shadow");
            return if is_answer {
                PublishDecision::Refused(Refused::NotAuthorized)
            } else {
                PublishDecision::Pass(None)
            };
        };
        if let Err(why) = self.saver.admits(tenant) {
            return PublishDecision::Refused(why);
        }
        // One confirmation for the document, and one for its messages.
        let confirmation = Confirmation::of(2);
        let confirmed = Arc::clone(&confirmation);
        self.request(tenant, id, operation, payload, Some(Arc::clone(&confirmation)), move |outcome, is_durable| {
            confirmed.confirm(if is_durable { Ok(()) } else { Err(Refused::DiskFailed) });
            outcome.messages().cloned().collect()
        });
        PublishDecision::Taken(confirmation)
    }

    /// Executes an operator's request.
    pub(crate) async fn ask(
        &self,
        id: ShadowId<'_>,
        operation: ShadowOperation,
        payload: &[u8],
    ) -> Option<ShadowOutcome> {
        let (sender, receiver) = oneshot::channel();
        self.request(TenantId::NOBODY, id, operation, payload, None, move |outcome, _| {
            let messages = outcome.messages_after_http().cloned().collect();
            // The caller may have stopped waiting.
            let _ = sender.send(outcome);
            messages
        });
        receiver.await.ok()
    }

    /// Applies a request, and calls `answer` after the commit. Publishes the messages that `answer` returns, and then
    /// confirms `published`.
    fn request(
        &self,
        tenant: TenantId,
        id: ShadowId<'_>,
        operation: ShadowOperation,
        payload: &[u8],
        published: Option<Arc<Confirmation>>,
        answer: impl FnOnce(ShadowOutcome, bool) -> Vec<ShadowMessage> + Send + 'static,
    ) {
        let node = self.host.node();
        let mut writers = self.turn.lock();
        let now = ShadowStamp {
            time: node.backend().clock().cluster_time(),
            node: node.cluster().map_or(0, |cluster| cluster.node().0),
            unix_ms: node.backend().clock().common_unix_ms(),
        };
        let failure = ShadowOutcome::rejected(operation, payload, ShadowRejection::Internal, now.unix_ms);
        let key = id.check().map_or_else(|_| String::new(), |()| key(id));
        let free = self.free_bytes();
        let allowed_bytes = if writers.shares.is_exceeded(tenant, free) { 0 } else { free };
        let is_new = operation == ShadowOperation::Update && self.table.get(&key, |_| Some(())).is_none();
        let may_change = check_disk(&self.host).is_ok() && !(is_new && self.keys_of(id.thing).len() >= SHADOWS_MAX);
        let mut outcome = failure.clone();
        self.table.update(&key, |row| {
            // Never overwrite a document written by a newer version.
            let stored = row.map(ShadowDocument::decode).transpose().ok()?;
            let applied = twin::apply(id, stored.as_ref(), operation, payload, now, self.bytes_max);
            let new = applied.document.as_ref().map(ShadowDocument::encode);
            if new.as_ref().is_some_and(|new| !may_change || new.len() > row.map_or(0, <[u8]>::len) + allowed_bytes) {
                return None;
            }
            outcome = applied;
            if let Some(new) = &new {
                writers.charge(&key, tenant, new.len());
            }
            new.map(Some)
        });
        let base = id.topic("");
        let is_change = outcome.document.is_some();
        let bytes = outcome.messages().map(|event| base.len() + 2 * event.payload.len()).sum();
        let next = move |is_durable| {
            let is_success = is_durable || !is_change;
            // The change has taken effect and will be saved once the disk recovers, so the device must be notified.
            let outcome = if is_success {
                outcome
            } else {
                ShadowOutcome { rejection: failure.rejection, reply: failure.reply, ..outcome }
            };
            let messages = answer(outcome, is_success);
            messages
                .into_iter()
                .map(|event| Message::new(event.payload).topic([&base, event.suffix].concat()).qos(1))
                .collect()
        };
        self.saver.add(tenant, bytes, Continuation { next: Box::new(next), published });
    }

    /// Returns how many more bytes the twins may use.
    pub(crate) fn free_bytes(&self) -> usize {
        share(&self.host.options(), 4).saturating_sub(self.table.bytes())
    }

    /// Merges back local changes that other nodes overwrote without having seen them.
    ///
    /// The table keeps only the last writer's document, so a node whose copy lost writes the merged result as a new
    /// row. This converges because merging is idempotent and a merge that changes nothing is not written. Until this is
    /// called, the replaced copy exists only in memory.
    pub(crate) fn apply_cluster_changes(&self) {
        let replaced = std::mem::take(&mut *self.replaced.lock());
        for (key, before) in replaced {
            let _turn = self.turn.lock();
            let mut delta = None;
            self.table.update(&key, |row| {
                let present = ShadowDocument::decode(row?).ok()?;
                let merged =
                    Some(present.merge(&ShadowDocument::decode(&before).ok()?)).filter(|merged| *merged != present)?;
                delta = merged.delta_message(self.host.node().backend().clock().common_unix_ms());
                Some(Some(merged.encode()))
            });
            if let Some(message) = delta.map(|delta| Message::new(delta).topic(id(&key).topic(DELTA_SUFFIX)).qos(1)) {
                self.saver.then(message.len(), |_| vec![message]);
            }
        }
    }

    /// Passes the current deltas that match a filter to `take`.
    pub(crate) fn look_up(
        &self,
        filter: &str,
        after: Option<&str>,
        steps: &mut usize,
        take: &mut RetainedVisitor<'_>,
    ) -> RetainedPage {
        let thing = filter.split('/').nth(2).filter(|level| !["+", "#"].contains(level)).unwrap_or_default();
        let mut last = after.unwrap_or_default().to_owned();
        let mut is_paused = false;
        let start = after.filter(|after| !after.is_empty()).map_or(Bound::Included(thing), Bound::Excluded);
        self.table.scan(start, |key, row| {
            if !key.starts_with(thing) {
                return false;
            }
            let topic = id(key).topic(DELTA_SUFFIX);
            let unix_ms = self.host.node().backend().clock().common_unix_ms();
            let document = topic::matches(filter, &topic).then(|| ShadowDocument::decode(row).ok()).flatten();
            let delta = document.and_then(|document| document.delta_message(unix_ms));
            is_paused = *steps == 0 || delta.is_some_and(|delta| !take(message(&topic, &delta)));
            if !is_paused {
                *steps = steps.saturating_sub(1 + row.len() / 256);
                key.clone_into(&mut last);
            }
            !is_paused
        });
        if is_paused { RetainedPage::More(last) } else { RetainedPage::End }
    }

    /// Returns a thing's shadow names in ascending order. The classic shadow has an empty name.
    pub(crate) fn names(&self, thing: &str) -> Vec<String> {
        let is_deleted = |key: &str| {
            self.table.get(key, |row| ShadowDocument::decode(row).ok()).is_some_and(|document| document.is_deleted())
        };
        let keys = self.keys_of(thing).into_iter().filter(|key| !is_deleted(key));
        keys.map(|key| id(&key).name.unwrap_or_default().to_owned()).collect()
    }

    /// Removes all of a thing's shadows. Returns false if it had none.
    pub(crate) fn remove(&self, thing: &str) -> bool {
        let keys = self.keys_of(thing);
        for key in &keys {
            self.turn.lock().release(key);
            self.table.set(key, None);
        }
        !keys.is_empty()
    }

    /// Removes deleted shadows whose versions no longer need to be kept.
    pub(crate) fn expire(&self) {
        let clock = self.host.node().backend().clock();
        if !clock.is_agreed() {
            return; // a removal counts at all nodes
        }
        let unix_ms = clock.common_unix_ms();
        let is_over = |row: &[u8]| {
            ShadowDocument::decode(row)
                .is_ok_and(|document| document.expires_unix_ms().is_some_and(|end| end <= unix_ms))
        };
        let mut keys = Vec::new();
        self.table.for_each(|key, row| keys.extend(is_over(row).then(|| key.to_owned())));
        keys.iter().for_each(|key| self.table.update(key, |row| row.is_some_and(is_over).then_some(None)));

        // Other nodes remove twins too.
        let TwinUsage { by_key, shares } = &mut *self.turn.lock();
        for (_, (tenant, bytes)) in by_key.extract_if(.., |key, _| self.table.get(key, |_| Some(())).is_none()) {
            shares.remove(tenant, bytes);
        }
    }

    /// Returns the keys of a thing's shadows, including deleted ones.
    fn keys_of(&self, thing: &str) -> Vec<String> {
        let mut keys = Vec::from_iter(self.table.get(thing, |_| Some(thing.to_owned())));
        let prefix = format!("{thing}/");
        self.table.scan(Bound::Included(&prefix), |key, _| {
            let is_match = key.starts_with(&prefix);
            keys.extend(is_match.then(|| key.to_owned()));
            is_match
        });
        keys
    }
}

fn key(id: ShadowId<'_>) -> String {
    id.name.map_or_else(|| id.thing.to_owned(), |name| format!("{}/{name}", id.thing))
}

fn id(key: &str) -> ShadowId<'_> {
    key.split_once('/')
        .map_or(ShadowId { thing: key, name: None }, |(thing, name)| ShadowId { thing, name: Some(name) })
}
