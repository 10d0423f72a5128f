//! Workload driver that models the expected contents and compares them with the store.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use primer_storage::{
    CommitId, Draft, DraftDestinations, LoadRequest, Location, MessageMeta, MessageRun, MetaReader, Move, OpenError,
    OpenedStore, Options, QueueId, RecoveryReport, ScanItem, StepOutcome, Store, StoreChange, StoreState,
    StoredMessageView, Ticket, Writer,
};

use super::{Folder, Op, Random, SimDisk};

pub fn small() -> Options {
    Options { budget_bytes: 36 << 20, ..Options::default() }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Queue {
    pub name: Vec<u8>,
    pub floor: u64,
    pub gone: BTreeSet<u64>,
    pub leases: BTreeMap<u64, u16>,
    /// Values are shared between the per-commit models, because copies would not fit in a 32-bit address space.
    pub entries: BTreeMap<Vec<u8>, Arc<[u8]>>,
    /// ID and length of each message in the queue, by position.
    pub messages: BTreeMap<u64, (u64, usize)>,
}

/// Expected contents of a store.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Model {
    pub queues: BTreeMap<u32, Queue>,
}

/// Actual contents of a store.
#[derive(Debug)]
pub struct Found {
    pub state: StoreState,
    pub report: RecoveryReport,
    /// Messages by queue and position. More than one entry is an error.
    pub messages: BTreeMap<(u32, u64), Vec<What>>,
    pub sequences: Vec<u64>,
    /// Positions of each queue's fully read messages, in scan order. Runs are unordered, because one run may fill the
    /// holes in another.
    pub order: BTreeMap<u32, Vec<u64>>,
    /// Number of messages that the scan reported in runs.
    pub in_runs: usize,
    /// Segment bytes read at startup.
    pub read_bytes: u64,
}

/// A message's ID and length, or the reason its content is invalid.
pub type What = Result<(u64, usize), String>;

/// Generates a message's content. Short messages are incompressible, so tests know how much space they use.
pub fn content(identity: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![identity as u8 ^ 0x5A; len.max(8)];
    if len < 1_000 {
        let mut random = Random::new(identity);
        bytes.chunks_mut(8).for_each(|some| some.copy_from_slice(&random.next_u64().to_le_bytes()[..some.len()]));
    }
    bytes[..8].copy_from_slice(&identity.to_le_bytes());
    bytes
}

/// Returns a message's ID and length, or the reason its content is invalid.
pub fn identify(bytes: &[u8]) -> What {
    let head = bytes.first_chunk::<8>().ok_or("it is too short")?;
    let identity = u64::from_le_bytes(*head);
    let is_intact = bytes == content(identity, bytes.len());
    if is_intact { Ok((identity, bytes.len())) } else { Err(format!("message {identity} has a wrong content")) }
}

/// Unwraps a message scanned by a store that has no metadata reader.
pub fn whole(scan_item: ScanItem<'_>) -> StoredMessageView<'_> {
    let ScanItem::Message(stored) = scan_item else { panic!("a run needs a metadata reader") };
    stored
}

/// Metadata reader that forces startup to read one in 97 short messages in full.
pub fn meta(_queue: &[u8], stored: &StoredMessageView<'_>) -> Option<MessageMeta> {
    let meta = MessageMeta { expires_steady_ms: stored.expires_steady_ms, ..MessageMeta::default() };
    (stored.position % 97 != 96 || stored.content.len() > 5_000).then_some(meta)
}

/// Opens a store by reading all of its files.
pub fn open(disk: &SimDisk, options: &Options) -> Result<(Store, Found), OpenError> {
    open_with(disk, options, None)
}

/// Opens a store from its summaries, then loads the messages in their runs.
pub fn open_from_summaries(disk: &SimDisk, options: &Options) -> Result<(Store, Found), OpenError> {
    open_with(disk, options, Some(meta))
}

fn open_with(disk: &SimDisk, options: &Options, meta_reader: Option<MetaReader>) -> Result<(Store, Found), OpenError> {
    let mut messages: BTreeMap<(u32, u64), Vec<_>> = BTreeMap::new();
    let mut sequences = Vec::new();
    let mut order = BTreeMap::<u32, Vec<u64>>::new();
    let mut wants = Vec::new();
    let mut visit = |_: &StoreState, scan_item: ScanItem<'_>| match scan_item {
        ScanItem::Message(stored) => {
            assert_eq!(stored.note, b"note");
            messages.entry((stored.queue.0, stored.position)).or_default().push(identify(stored.content));
            order.entry(stored.queue.0).or_default().push(stored.position);
            sequences.push(stored.sequence);
        }
        ScanItem::Run(run) => {
            let MessageRun { queue, slack, .. } = *run;
            let want = |position| LoadRequest { sequence: run.sequence_at(position), slack, queue, position };
            wants.extend(run.positions.iter().map(want));
        }
        ScanItem::MessageIds(..) => panic!("unexpected message IDs"),
    };
    let (store, state, report) = Store::open(Arc::new(disk.clone()), options.clone(), meta_reader, &mut visit)?;
    let read_bytes = store.stats().read_bytes;
    let in_runs = wants.len();
    if in_runs > 0 {
        let (answer, answered) = std::sync::mpsc::sync_channel(1);
        let take = move |loaded| answer.send(loaded).expect("the test holds the receiver");
        store.load_with(wants, |_, message| identify(message.content), take);
        for result in answered.recv().expect("an answer") {
            let what = result.message.unwrap_or_else(|| Err("it cannot be loaded".to_owned()));
            messages.entry((result.want.queue.0, result.want.position)).or_default().push(what);
        }
    }
    Ok((store, Found { state, report, messages, sequences, order, in_runs, read_bytes }))
}

pub fn wait(store: &Store, commit: CommitId) -> bool {
    let end = Instant::now() + Duration::from_secs(30);
    let mut ended = Box::pin(store.ended(commit));
    loop {
        if let Poll::Ready(is_durable) = ended.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return is_durable;
        }
        assert!(Instant::now() < end, "a commit did not complete: {:?}", store.stats());
        std::thread::yield_now();
    }
}

impl Found {
    /// Checks that every message was really submitted, and is stored exactly once at the right position.
    pub fn assert_only_submitted_messages(&self, driver: &Driver, context: &str) {
        for (place, what) in &self.messages {
            let known = driver.ever.get(place).copied();
            assert_eq!(what[..], [known.ok_or_else(|| "never submitted".to_owned())], "{context}: at {place:?}");
        }
    }

    /// Like [`differs`](Self::differs), but tolerates rejected messages that became durable anyway.
    pub fn diff_ignoring_rejected(
        &self,
        model: &Model,
        refused: &BTreeMap<(u32, u64), (u64, usize)>,
    ) -> Option<String> {
        let mut model = model.clone();
        for ((id, position), what) in &self.messages {
            if let [Ok(message)] = what[..]
                && refused.get(&(*id, *position)) == Some(&message)
                && let Some(queue) = model.queues.get_mut(id)
            {
                queue.messages.insert(*position, message);
            }
        }
        self.differs(&model)
    }

    /// Returns the first difference from the model, or `None`.
    pub fn differs(&self, model: &Model) -> Option<String> {
        let known: Vec<u32> = self.state.queues().map(|(id, _)| id.0).collect();
        let wanted: Vec<u32> = model.queues.keys().copied().collect();
        if known != wanted {
            return Some(format!("queues {known:?}, not {wanted:?}"));
        }
        for (id, queue) in &model.queues {
            let Some(state) = self.state.queue(QueueId(*id)) else { return Some(format!("no queue {id}")) };
            let leases: Vec<_> = state.leases.iter().map(|(position, tag)| (*position, *tag)).collect();
            let wanted: Vec<_> = queue.leases.iter().map(|(position, tag)| (*position, *tag)).collect();
            if leases != wanted || state.floor() != queue.floor || *state.name != *queue.name {
                return Some(format!("queue {id}: leases {leases:?}, not {wanted:?}; floor {}", state.floor()));
            }
            let entries: BTreeMap<Vec<u8>, Arc<[u8]>> =
                state.entries.iter().map(|(key, value)| (key.to_vec(), value.into())).collect();
            if entries != queue.entries {
                return Some(format!("queue {id}: entries {entries:?}, not {:?}", queue.entries));
            }
            if let Some(gone) = queue.gone.iter().find(|position| state.holds(**position)) {
                return Some(format!("queue {id} holds {gone}"));
            }
            if let Some(held) = queue.messages.keys().find(|position| !state.holds(**position)) {
                return Some(format!("queue {id} does not hold {held}"));
            }
        }
        let wanted =
            model.queues.iter().flat_map(|(id, queue)| queue.messages.iter().map(move |(p, m)| ((*id, *p), m)));
        let mut known = self.messages.iter();
        for (place, message) in wanted {
            match known.next() {
                Some((found, what)) if *found == place && what[..] == [Ok(*message)] => {}
                other => return Some(format!("message {message:?} at {place:?}: found {other:?}")),
            }
        }
        known.next().map(|(place, _)| format!("{place:?} should not be there"))
    }

    /// Checks that the scan returned all messages in commit order.
    pub fn assert_order(&self) {
        assert!(self.sequences.is_sorted(), "messages are not in commit order");
        for (queue, positions) in &self.order {
            assert!(positions.is_sorted(), "queue {queue}: {positions:?}");
        }
    }
}

/// Parameters of a random workload.
#[derive(Debug, Clone)]
pub struct Profile {
    pub messages: u64,
    pub bytes: usize,
    /// One in `long_in` messages spans several rows.
    pub long_in: u64,
    pub long_bytes: usize,
    /// Number of messages to keep in each queue.
    pub backlog: usize,
}

/// A moved message's old position, the message itself, and its lease.
type Moved = ((u32, u64), (u64, usize), Option<u16>);

/// Applies a workload to a store and to the model.
#[derive(Debug)]
pub struct Driver {
    pub disk: SimDisk,
    pub store: Store,
    /// Models after each submitted draft, starting with the empty model.
    pub models: Vec<Model>,
    pub tickets: BTreeMap<(u32, u64), Arc<Ticket>>,
    /// Rejected messages. They may still be durable, because a failed commit can reach the disk.
    pub refused: BTreeMap<(u32, u64), (u64, usize)>,
    /// Every message ever submitted.
    pub ever: BTreeMap<(u32, u64), (u64, usize)>,
    /// Messages that the current draft moves.
    moved: Vec<Moved>,
    pub next_position: BTreeMap<u32, u64>,
    /// Publisher and expiry to use for subsequent messages.
    pub user: &'static str,
    pub expires_steady_ms: Option<u64>,
    next_identity: u64,
    pub draft: Draft,
    model: Model,
    /// The manually stepped writer and its simulated time. `None` if the store runs its own threads.
    stepped: Option<(Writer, Instant)>,
}

impl Driver {
    pub fn new(disk: &SimDisk, options: &Options) -> Self {
        let (store, found) = open_from_summaries(disk, options).expect("the store must open on an empty disk");
        assert_eq!(found.messages.len(), 0);
        Self::of(disk, store, None)
    }

    /// Creates a driver whose store has no threads and no clock, and cannot load messages.
    pub fn without_threads(disk: &SimDisk, options: &Options) -> Self {
        let now = Instant::now();
        let opened =
            Store::open_without_threads(Arc::new(disk.clone()), options.clone(), now, Some(meta), &mut |_, _| {});
        let OpenedStore { store, writer, .. } = opened.expect("the store must open on an empty disk");
        Self::of(disk, store, Some((writer, now)))
    }

    fn of(disk: &SimDisk, store: Store, stepped: Option<(Writer, Instant)>) -> Self {
        Self {
            stepped,
            disk: disk.clone(),
            store,
            models: vec![Model::default()],
            tickets: BTreeMap::new(),
            refused: BTreeMap::new(),
            ever: BTreeMap::new(),
            moved: Vec::new(),
            next_position: BTreeMap::new(),
            user: "",
            expires_steady_ms: None,
            next_identity: 1,
            draft: Draft::default(),
            model: Model::default(),
        }
    }

    pub fn model(&self) -> &Model {
        &self.model
    }

    pub fn define(&mut self) -> u32 {
        let queue = self.store.new_queue();
        let name = format!("queue {}", queue.0).into_bytes();
        self.draft.change(StoreChange::Define { queue, name: name.as_slice().into() });
        self.model.queues.insert(queue.0, Queue { name, ..Queue::default() });
        queue.0
    }

    pub fn drop_queue(&mut self, id: u32) {
        self.draft.change(StoreChange::Drop(QueueId(id)));
        for position in self.model.queues.remove(&id).expect("the queue exists").messages.into_keys() {
            let _ = Store::release(&self.tickets[&(id, position)]);
        }
    }

    pub fn message(&mut self, queues: &[u32], len: usize) -> Arc<Ticket> {
        let ticket = Arc::new(Ticket::new());
        let mut destinations = DraftDestinations::default();
        let identity = self.next_identity;
        self.next_identity += 1;
        let content = content(identity, len);
        for id in queues {
            let position = self.next_position.entry(*id).or_default();
            ticket.add();
            destinations.push(QueueId(*id), *position, b"note");
            let queue = self.model.queues.get_mut(id).expect("the queue exists");
            queue.messages.insert(*position, (identity, content.len()));
            self.ever.insert((*id, *position), (identity, content.len()));
            self.tickets.insert((*id, *position), Arc::clone(&ticket));
            *position += 1;
        }
        self.draft.message_from(self.user, Arc::clone(&ticket), &destinations, self.expires_steady_ms, &[&content]);
        ticket
    }

    pub fn gone(&mut self, id: u32, position: u64) {
        let queue = self.model.queues.get_mut(&id).expect("the queue exists");
        queue.messages.remove(&position);
        queue.leases.remove(&position);
        let moved = self.moved.iter().filter(|((from, _), ..)| *from == id).map(|((_, position), ..)| *position);
        let floor = queue.messages.keys().copied().chain(moved).min().unwrap_or(self.next_position[&id]);
        queue.gone.insert(position);
        queue.floor = queue.floor.max(floor);
        queue.gone = queue.gone.split_off(&queue.floor);
        queue.leases = queue.leases.split_off(&queue.floor);
        let at = Store::release(&self.tickets[&(id, position)]);
        self.draft.change(StoreChange::Gone { queue: QueueId(id), position, floor, at });
    }

    /// Moves a message to another queue, provided the draft becomes durable.
    pub fn move_on(&mut self, id: u32, position: u64, to: u32) {
        let queue = self.model.queues.get_mut(&id).expect("the queue exists");
        let message = queue.messages.remove(&position).expect("the message exists");
        self.moved.push(((id, position), message, queue.leases.remove(&position)));
        queue.gone.insert(position);
        let at = Location::With(Arc::clone(&self.tickets[&(id, position)]));
        self.draft.when_durable(Move::Gone { queue: QueueId(id), position, at });
        self.message(&[to], message.1);
    }

    pub fn lease(&mut self, id: u32, position: u64, tag: u16) {
        self.model.queues.get_mut(&id).expect("the queue exists").leases.insert(position, tag);
        self.draft.change(StoreChange::Lease { queue: QueueId(id), position, tag, ticket: None });
    }

    pub fn put(&mut self, id: u32, key: &[u8], value: &[u8]) {
        self.model.queues.get_mut(&id).expect("the queue exists").entries.insert(key.to_vec(), value.into());
        self.draft.change(StoreChange::Put { queue: QueueId(id), key: key.into(), value: value.into() });
    }

    pub fn remove(&mut self, id: u32, key: &[u8]) {
        self.model.queues.get_mut(&id).expect("the queue exists").entries.remove(key);
        self.draft.change(StoreChange::Remove { queue: QueueId(id), key: key.into() });
    }

    /// Submits the current draft, and returns true if it is durable.
    pub fn submit(&mut self) -> bool {
        let is_durable = self.commit(Store::submit);
        if is_durable {
            self.disk.say(Op::Durable(self.models.len() - 1));
        }
        is_durable
    }

    /// Submits the current draft using `how`, and returns true if the commit succeeds.
    pub fn commit(&mut self, how: fn(&Store, Draft) -> CommitId) -> bool {
        let commit = self.hand_over(how);
        if self.stepped.is_some() {
            self.time_until(commit);
        }
        let has_succeeded = wait(&self.store, commit);
        if has_succeeded {
            self.moved.clear();
        } else {
            self.roll_back_model();
        }
        has_succeeded
    }

    /// Submits the current draft using `how`, without waiting for the commit.
    pub fn hand_over(&mut self, how: fn(&Store, Draft) -> CommitId) -> CommitId {
        self.models.push(self.model.clone());
        self.disk.say(Op::Submitted(self.models.len() - 1));
        how(&self.store, std::mem::take(&mut self.draft))
    }

    /// Runs the writer until `commit` completes. Returns the elapsed simulated time in milliseconds.
    pub fn time_until(&mut self, commit: CommitId) -> u64 {
        let has_ended = |waited: &u64| {
            self.advance_clock_ms(u64::from(*waited > 0));
            self.store.outcome(commit).is_some()
        };
        (0..100_000).find(has_ended).expect("the commit must complete")
    }

    /// Runs the writer for `milliseconds` of simulated time, and then until it is idle.
    pub fn advance_clock_ms(&mut self, milliseconds: u64) {
        let (writer, now) = self.stepped.as_mut().expect("requires a driver without threads");
        let end = *now + Duration::from_millis(milliseconds);
        for _ in 0..1_000_000 {
            match writer.step(*now, Waker::noop()) {
                StepOutcome::Again => {}
                StepOutcome::Wait(Some(at)) if at <= end => *now = at.max(*now),
                StepOutcome::Wait(_) | StepOutcome::Stopped => return *now = end,
            }
        }
        panic!("the writer never goes idle");
    }

    /// Runs one writer step and advances the simulated clock by `takes`.
    pub fn slow_step(&mut self, takes: Duration) {
        let (writer, now) = self.stepped.as_mut().expect("requires a driver without threads");
        assert!(!matches!(writer.step(*now, Waker::noop()), StepOutcome::Stopped));
        *now += takes;
    }

    /// Rolls back the model after a rejected draft: drops new messages and restores moved ones. Changes are kept.
    fn roll_back_model(&mut self) {
        for ((id, position), message, lease) in std::mem::take(&mut self.moved) {
            let queue = self.model.queues.get_mut(&id).expect("the queue exists");
            queue.gone.remove(&position);
            // A message added in the same draft was never written.
            if self.tickets[&(id, position)].written().is_some() {
                queue.messages.insert(position, message);
            } else {
                self.refused.insert((id, position), message);
            }
            queue.leases.extend(lease.map(|tag| (position, tag))); // a lease stays even after a refusal
        }
        for (id, queue) in &mut self.model.queues {
            let withdrawn = |position: &u64| self.tickets[&(*id, *position)].is_withdrawn();
            let (gone, held) = std::mem::take(&mut queue.messages).into_iter().partition(|(p, _)| withdrawn(p));
            queue.messages = held;
            self.refused.extend(BTreeMap::into_iter(gone).map(|(position, message)| ((*id, position), message)));
        }
    }

    /// Adds random messages and changes to the current draft. The lowest-numbered queue keeps all its messages.
    pub fn random_step(&mut self, random: &mut Random, profile: &Profile) {
        while self.model.queues.len() < 3 || (self.model.queues.len() < 6 && random.below(12) == 0) {
            self.define();
        }
        if self.model.queues.len() > 4 && random.below(12) == 0 {
            let last =
                *self.model.queues.keys().nth(1 + random.below(3) as usize).expect("there are more than four queues");
            self.drop_queue(last);
        }
        let ids: Vec<u32> = self.model.queues.keys().copied().collect();
        for _ in 0..profile.messages {
            let some = 1 + random.below(ids.len() as u64 - 1) as usize;
            let mut to = vec![ids[some]];
            if random.below(4) == 0 {
                to.push(ids[1 + some % (ids.len() - 1)]);
                to.dedup();
            }
            if random.below(4 * profile.messages) == 0 {
                to.push(ids[0]);
            }
            let is_long = random.below(profile.long_in) == 0;
            self.message(&to, if is_long { profile.long_bytes } else { profile.bytes });
        }
        for id in &ids[1..] {
            let held: Vec<u64> = self.model.queues[id].messages.keys().copied().collect();
            for position in held.iter().take(held.len().saturating_sub(profile.backlog)) {
                self.gone(*id, *position);
            }
            let some = held.len().saturating_sub(1 + random.below(profile.backlog as u64 + 1) as usize);
            if let Some(position) = held.get(some).filter(|p| self.model.queues[id].messages.contains_key(p)) {
                if random.below(2) == 0 { self.gone(*id, *position) } else { self.lease(*id, *position, 7) }
            }
        }
        let from = ids[1];
        let to = ids[2];
        let last = self.model.queues[&from].messages.keys().next_back().copied();
        if let Some(position) = last.filter(|_| random.below(3) == 0) {
            self.move_on(from, position, to);
        }
        let id = ids[random.below(ids.len() as u64) as usize];
        let key = [random.below(5) as u8];
        if random.below(4) == 0 { self.remove(id, &key) } else { self.put(id, &key, &random.next_u64().to_le_bytes()) }
    }
}

/// Opens the files left by a crash. The contents must match the model for some submitted draft, no older than the last
/// durable one.
pub fn check_crash(folder: Folder, models: &[Model], durable: usize, submitted: usize, context: &str) {
    let disk = SimDisk::of(folder);
    let (store, found) = open_from_summaries(&disk, &small()).unwrap_or_else(|error| panic!("{context}: {error}"));
    assert!(found.report.files_damaged() == 0 && found.report.damaged == 0, "{context}: {:?}", found.report);
    found.assert_order();
    let mut why = Vec::new();
    let matches_model = (durable..=submitted).any(|at| match found.differs(&models[at]) {
        None => true,
        Some(differs) => {
            why.push(format!("after {at}: {differs}"));
            false
        }
    });
    assert!(matches_model, "{context}: {durable} durable, {submitted} submitted; {why:#?}");
    drop(store);
}
