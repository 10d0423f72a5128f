//! Twins: the documents of AWS's device shadows in a table, and their messages.
//!
//! Keys are `THING` for a classic shadow and `THING/NAME` for a named one. No answer leaves before its document is
//! durable.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use parking_lot::Mutex;
use primer::{
    Message,
    internal::{
        cluster::Confirmation,
        frontend::{KeyedTable, RetainedPage},
    },
};
use primer_broker::devices::{DeviceHost, PublishDecision, Take};
use primer_core::{
    commit::Refused,
    shares::{Shares, TenantId},
    topic,
};
use primer_devices::twin::{
    self, DELTA_SUFFIX, Document, ShadowId, ShadowMessage, ShadowOperation, ShadowOutcome, ShadowRejection, ShadowStamp,
};
use tokio::sync::oneshot;

use crate::{
    limits::{SHADOWS_MAX, share},
    presences::message,
    registry::check_disk,
    write_requests::{Continuation, Saver},
};

/// Key and encoded document of a twin that another node has replaced.
type Replaced = (Box<str>, Vec<u8>);

/// Twins of all devices.
#[derive(Debug)]
pub(crate) struct Twins {
    host: DeviceHost,
    saver: Arc<Saver>,
    bytes_max: usize,
    pub(crate) table: KeyedTable,
    replaced: Arc<Mutex<Vec<Replaced>>>,
    /// Held during a request, so that the answers have the order of the versions.
    turn: Mutex<Writers>,
}

/// Users who have last changed the twins at this node, since its start.
#[derive(Debug, Default)]
struct Writers {
    /// User and bytes, by the key of the twin.
    by_key: BTreeMap<Box<str>, (TenantId, usize)>,
    shares: Shares,
}

impl Writers {
    fn charge(&mut self, key: &str, tenant: TenantId, document_bytes: usize) {
        /// Memory of a row and of its entry here, beside the key and the document.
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
    pub(crate) fn new(host: &DeviceHost, saver: &Arc<Saver>, bytes_max: usize) -> Self {
        let table = host.node().backend().keyed_table("devices/twins");
        let replaced = Arc::<Mutex<Vec<_>>>::default();
        let observed = Arc::clone(&replaced);
        let hurries = Arc::clone(saver);
        table.share(move |key, before, after| {
            observed.lock().extend(before.filter(|_| after.is_some()).map(|before| (key.into(), before.to_vec())));
            hurries.hurry();
        });
        Self { host: host.clone(), saver: Arc::clone(saver), bytes_max, table, replaced, turn: Mutex::default() }
    }

    /// Takes a publish below `$aws/things/`.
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
        // One answer is for the document, and one for its messages.
        let confirmation = Confirmation::of(2);
        let confirmed = Arc::clone(&confirmation);
        self.request(tenant, id, operation, payload, Some(Arc::clone(&confirmation)), move |outcome, is_durable| {
            confirmed.confirm(if is_durable { Ok(()) } else { Err(Refused::DiskFailed) });
            outcome.messages().cloned().collect()
        });
        PublishDecision::Taken(confirmation)
    }

    /// Carries out a request of an operator.
    pub(crate) async fn ask(
        &self,
        id: ShadowId<'_>,
        operation: ShadowOperation,
        payload: &[u8],
    ) -> Option<ShadowOutcome> {
        let (sender, receiver) = oneshot::channel();
        self.request(TenantId::NOBODY, id, operation, payload, None, move |outcome, _| {
            let messages = outcome.messages_after_http().cloned().collect();
            // The caller may have given up.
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
            node: node.cluster().map_or(0, |one| one.node().0),
            unix_ms: node.backend().clock().common_unix_ms(),
        };
        let failure = ShadowOutcome::rejected(operation, payload, ShadowRejection::Internal, now.unix_ms);
        let key = id.check().map_or_else(|_| String::new(), |()| key(id));
        let free = self.room();
        let room = if writers.shares.is_exceeded(tenant, free) { 0 } else { free };
        let is_new = operation == ShadowOperation::Update && self.table.get(&key, |_| Some(())).is_none();
        let may_change = check_disk(&self.host).is_ok() && !(is_new && self.keys_of(id.thing).len() >= SHADOWS_MAX);
        let mut outcome = failure.clone();
        self.table.update(&key, |row| {
            // A document of a later version must not be overwritten.
            let stored = row.map(Document::decode).transpose().ok()?;
            let applied = twin::apply(id, stored.as_ref(), operation, payload, now, self.bytes_max);
            let new = applied.document.as_ref().map(Document::encode);
            if new.as_ref().is_some_and(|new| !may_change || new.len() > row.map_or(0, <[u8]>::len) + room) {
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
        let bytes = outcome.messages().map(|one| base.len() + 2 * one.payload.len()).sum();
        let next = move |is_durable| {
            let is_fine = is_durable || !is_change;
            // The change is in effect, and is saved when the disk is back. So the device has to hear of it.
            let outcome = if is_fine {
                outcome
            } else {
                ShadowOutcome { rejection: failure.rejection, reply: failure.reply, ..outcome }
            };
            let messages = answer(outcome, is_fine);
            messages
                .into_iter()
                .map(|one| Message::new(one.payload).topic([&base, one.suffix].concat()).qos(1))
                .collect()
        };
        self.saver.add(tenant, bytes, Continuation { next: Box::new(next), published });
    }

    /// Returns the bytes by which the twins may grow.
    pub(crate) fn room(&self) -> usize {
        share(&self.host.options(), 4).saturating_sub(self.table.bytes())
    }

    /// Merges what other nodes have replaced without knowing it.
    ///
    /// The table keeps only the last writer's document. A node whose copy has lost therefore writes the merge as a new
    /// row. The exchange ends because the merge is idempotent, and a merge without news writes nothing. Until this
    /// call, the replaced copy is only in memory.
    pub(crate) fn follow_cluster(&self) {
        let replaced = std::mem::take(&mut *self.replaced.lock());
        for (key, before) in replaced {
            let _turn = self.turn.lock();
            let mut delta = None;
            self.table.update(&key, |row| {
                let present = Document::decode(row?).ok()?;
                let merged =
                    Some(present.merge(&Document::decode(&before).ok()?)).filter(|merged| *merged != present)?;
                delta = merged.delta_message(self.host.node().backend().clock().common_unix_ms());
                Some(Some(merged.encode()))
            });
            if let Some(message) = delta.map(|delta| Message::new(delta).topic(id(&key).topic(DELTA_SUFFIX)).qos(1)) {
                self.saver.then(message.len(), |_| vec![message]);
            }
        }
    }

    /// Passes the present deltas that match a filter to `take`.
    pub(crate) fn look_up(
        &self,
        filter: &str,
        after: Option<&str>,
        steps: &mut usize,
        take: &mut Take<'_>,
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
            let document = topic::matches(filter, &topic).then(|| Document::decode(row).ok()).flatten();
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

    /// Returns the names of a thing's shadows in ascending order; an empty name for the classic shadow.
    pub(crate) fn names(&self, thing: &str) -> Vec<String> {
        let is_deleted =
            |key: &str| self.table.get(key, |row| Document::decode(row).ok()).is_some_and(|one| one.is_deleted());
        let keys = self.keys_of(thing).into_iter().filter(|key| !is_deleted(key));
        keys.map(|key| id(&key).name.unwrap_or_default().to_owned()).collect()
    }

    /// Removes all shadows of a thing. Returns false if there were none.
    pub(crate) fn remove(&self, thing: &str) -> bool {
        let keys = self.keys_of(thing);
        for key in &keys {
            self.turn.lock().release(key);
            self.table.set(key, None);
        }
        !keys.is_empty()
    }

    /// Removes the deleted shadows whose versions need not continue any more.
    pub(crate) fn expire(&self) {
        let clock = self.host.node().backend().clock();
        if !clock.is_agreed() {
            return; // a removal counts at all nodes
        }
        let unix_ms = clock.common_unix_ms();
        let is_over =
            |row: &[u8]| Document::decode(row).is_ok_and(|one| one.expires_unix_ms().is_some_and(|end| end <= unix_ms));
        let mut keys = Vec::new();
        self.table.for_each(|key, row| keys.extend(is_over(row).then(|| key.to_owned())));
        keys.iter().for_each(|key| self.table.update(key, |row| row.is_some_and(is_over).then_some(None)));

        // Other nodes remove twins too.
        let Writers { by_key, shares } = &mut *self.turn.lock();
        for (_, (tenant, bytes)) in by_key.extract_if(.., |key, _| self.table.get(key, |_| Some(())).is_none()) {
            shares.remove(tenant, bytes);
        }
    }

    /// Returns the keys of a thing's shadows, also those of deleted ones.
    fn keys_of(&self, thing: &str) -> Vec<String> {
        let mut keys = Vec::from_iter(self.table.get(thing, |_| Some(thing.to_owned())));
        let prefix = format!("{thing}/");
        self.table.scan(Bound::Included(&prefix), |key, _| {
            let is_its = key.starts_with(&prefix);
            keys.extend(is_its.then(|| key.to_owned()));
            is_its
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
