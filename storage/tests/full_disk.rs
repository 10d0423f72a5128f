//! Tests a disk that fills up before the budget is reached. Without operator intervention, the store must start on it,
//! keep all durable messages, and accept new ones once the old ones are acknowledged.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use crate::sim::{
    Random, SimDisk,
    drive::{content, identify, small, whole},
};
use primer_storage::{
    Draft, DraftDestinations, Location, Options, QueueId, ScanItem, Store, StoreChange, StoreState, StoredMessageView,
    Ticket,
};

/// Number of schedules to run concurrently. They spend most of their time waiting out the store's pauses.
const AT_ONCE: u64 = 12;

/// Owner of a store with one queue, on a disk of limited capacity.
struct Owner {
    disk: SimDisk,
    pages: usize,
    options: Options,
    store: Store,
    queue: QueueId,
    /// Unacknowledged durable messages, by position.
    held: BTreeMap<u64, Location>,
    /// Positions of small messages that are never acknowledged, like retained messages interleaved with a backlog.
    pinned: BTreeSet<u64>,
    next_position: u64,
    seed: u64,
}

impl Owner {
    fn new(seed: u64, pages: usize, options: Options) -> Self {
        let disk = SimDisk::new().with_capacity(pages);
        let (store, ..) = Store::open(Arc::new(disk.clone()), options.clone(), None, &mut |_, _| {})
            .expect("the store must open on an empty disk");
        let queue = store.new_queue();
        let mut draft = Draft::default();
        draft.change(StoreChange::Define { queue, name: b"queue".as_slice().into() });
        let (held, pinned) = Default::default();
        let owner = Self { disk, pages, options, store, queue, held, pinned, next_position: 0, seed };
        assert!(owner.wait(owner.store.submit(draft)));
        owner
    }

    /// Waits without spinning, which would starve the other schedules of CPU.
    fn wait(&self, commit: primer_storage::CommitId) -> bool {
        self.until("a commit ends", || self.store.next() > commit);
        crate::sim::drive::wait(&self.store, commit)
    }

    fn until(&self, what: &str, condition: impl Fn() -> bool) {
        let end = Instant::now() + Duration::from_secs(20);
        while !condition() {
            assert!(Instant::now() < end, "seed {}: {what}: {} pages, {:?}", self.seed, self.pages, self.files());
            std::thread::park_timeout(Duration::from_micros(500));
        }
    }

    /// Submits messages and returns true if they are durable.
    fn publish(&mut self, messages: u64, len: usize) -> bool {
        let mut draft = Draft::default();
        let mut tickets = Vec::new();
        for position in self.next_position..self.next_position + messages {
            let ticket = Arc::new(Ticket::new());
            let mut destinations = DraftDestinations::default();
            ticket.add();
            destinations.push(self.queue, position, b"");
            draft.message(Arc::clone(&ticket), &destinations, None, &[&content(position, len)]);
            tickets.push((position, Location::With(ticket)));
        }
        self.next_position += messages;
        let is_durable = self.wait(self.store.submit(draft));
        if is_durable {
            self.held.extend(tickets);
        }
        is_durable
    }

    /// Publishes until a commit fails, then submits messages that were admitted before the failure was detected.
    fn fill(&mut self, random: &mut Random) {
        let len = [500, 4_000, 20_000, 60_000][random.below(4) as usize];
        let pins = random.below(3) > 0;
        while self.publish(1 + random.below(200_000 / len as u64), len) {
            if pins && self.publish(1, 50) {
                self.pinned.insert(self.next_position - 1);
            }
        }
        for _ in 0..random.below(4) {
            self.publish(1 + random.below(150_000 / len as u64), len);
        }
    }

    /// Returns the number of stored pages by file.
    fn files(&self) -> BTreeMap<String, usize> {
        let folder = self.disk.snapshot();
        folder.names.iter().map(|(name, file)| (name.clone(), folder.files[*file].stored())).collect()
    }

    /// Changes the disk capacity, as if another process had used or freed space.
    fn resize(&mut self, pages: usize) {
        self.disk = self.disk.clone().with_capacity(pages);
        self.pages = pages;
    }

    /// Writes changes that add up to more than the reserve, simulating days of client churn.
    fn churn(&self) {
        for round in 0..100 {
            let mut draft = Draft::default();
            draft.change(StoreChange::Put { queue: self.queue, key: [0].into(), value: [round; 3_000].into() });
            self.wait(self.store.submit(draft));
        }
    }

    /// Acknowledges the oldest messages that are not pinned, in up to 20 commits.
    fn acknowledge(&mut self, messages: usize) {
        let positions: Vec<u64> =
            self.held.keys().copied().filter(|position| !self.pinned.contains(position)).take(messages).collect();
        for some in positions.chunks(messages / 20 + 1) {
            let mut draft = Draft::default();
            for position in some {
                let at = self.held.remove(position).expect("the message is held");
                let floor = self.held.keys().next().copied().unwrap_or(self.next_position);
                draft.change(StoreChange::Gone { queue: self.queue, position: *position, floor, at });
            }
            self.wait(self.store.submit(draft));
        }
    }

    /// Restarts the store after a kill or a clean shutdown. Acknowledged messages may reappear.
    fn restart(&mut self, is_killed: bool) {
        if !is_killed {
            self.store.close();
        }
        self.disk = SimDisk::of(self.disk.snapshot()).with_capacity(self.pages);
        let mut found = BTreeMap::new();
        let mut visit = |_: &StoreState, scan_item: ScanItem<'_>| {
            let StoredMessageView { position, sequence, len, content, .. } = whole(scan_item);
            assert_eq!(identify(content).map(|(identity, _)| identity), Ok(position));
            found.insert(position, Location::At { sequence, len });
        };
        let opened = Store::open(Arc::new(self.disk.clone()), self.options.clone(), None, &mut visit);
        let (store, _, report) = opened.unwrap_or_else(|error| panic!("seed {}: {error}", self.seed));
        assert_eq!((report.damaged, report.files_damaged()), (0, 0), "seed {}", self.seed);
        let lost = self.held.keys().find(|position| !found.contains_key(position));
        assert_eq!(lost, None, "seed {}", self.seed);
        self.store = store;
        self.held = found;
    }
}

fn run(seed: u64) {
    let mut random = Random::new(seed);
    // With the large budget, one segment holds all messages.
    let budget_bytes = [small().budget_bytes, 1 << 30][random.below(2) as usize];
    let pages = 720 + random.below(1_200) as usize;
    let mut owner = Owner::new(seed, pages, Options { budget_bytes, evicts: false, ..small() });
    for _ in 0..2 {
        owner.fill(&mut random);
        let shrinks_disk = random.below(3) == 0;
        if shrinks_disk {
            owner.resize(owner.files().values().sum::<usize>() + random.below(8) as usize);
        }
        for _ in 0..random.below(5) {
            match random.below(6) {
                0 => owner.restart(false),
                1 | 2 => owner.restart(true),
                3 => owner.acknowledge(random.below(owner.held.len() as u64) as usize),
                4 => owner.churn(),
                _ => std::thread::park_timeout(Duration::from_millis(600)), // long enough for a retry
            }
        }
        owner.acknowledge(owner.held.len());
        if shrinks_disk {
            owner.resize(pages);
        }
        owner.until("there is room again", || owner.store.admits().is_ok() && owner.files().contains_key("RESERVE"));
    }
    owner.restart(true);
}

/// Regression: the disk stayed full after the backlog was acknowledged. Either the reserve had been used up by
/// messages, changes, or cleaning a large segment, or the backlog was in the active segment, which never rolled over.
#[test]
#[ignore = "slow"]
fn acks_always_free_space_on_full_disk() {
    let first = crate::sim::seed(0);
    let seeds = std::env::var("PRIMER_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(36);
    std::thread::scope(|scope| {
        for lane in 0..AT_ONCE {
            scope.spawn(move || (first + lane..first + seeds).step_by(AT_ONCE as usize).for_each(run));
        }
    });
}

/// Regression: a small cleaning pass failed just as the disk filled up, and was not retried in time.
#[test]
#[ignore = "slow"]
fn failed_small_cleaning_is_retried() {
    std::thread::scope(|scope| {
        for seed in [153, 158, 290, 414] {
            scope.spawn(move || run(seed));
        }
    });
}
