//! Random calls to the queue and its model, and their postconditions.

use proptest::prelude::*;

use primer_sets::{Bitmap, RangeSet};

use super::*;

#[derive(Debug, Clone)]
enum Act {
    Push { priority: u8, key: Option<u64>, cost: usize, ttl_ms: Option<u64>, due_ms: Option<u64>, id: Option<u8> },
    Dispatch,
    Settle(usize, Verdict),
    Late(usize, Verdict),
    Extend(usize, u64),
    Attach(usize, Credit),
    Detach(usize),
    Credit(usize, u32),
    Pull(usize, u32),
    AddGroup(u8, bool),
    RemoveGroup(usize),
    Tick(u64),
    Pause(bool),
    Purge,
    Remove(usize),
    Write(usize),
    Void(usize),
    Evict(u64),
    Chill(usize),
    Load,
    Answer(usize, bool),
    Taken(usize, u32),
}

fn verdict() -> impl Strategy<Value = Verdict> {
    prop_oneof![
        4 => Just(Verdict::Ack),
        1 => prop_oneof![Just(None), (0_u64..30).prop_map(Some)].prop_map(|delay_ms| Verdict::Nack { delay_ms }),
        1 => Just(Verdict::Reject),
        1 => Just(Verdict::Release),
        1 => Just(Verdict::Abandon),
        1 => Just(Verdict::Crash),
    ]
}

fn credit_strategy() -> impl Strategy<Value = Credit> {
    let lease_ms = prop_oneof![1 => Just(None), 3 => (1_u64..30).prop_map(Some)];
    (0_u32..5, any::<bool>(), lease_ms).prop_map(|(messages, is_adaptive, lease_ms)| Credit {
        messages,
        is_adaptive,
        lease_ms,
    })
}

fn pushed() -> impl Strategy<Value = Act> {
    let key = prop_oneof![1 => Just(None), 3 => (0_u64..3).prop_map(Some)];
    let ttl_ms = prop_oneof![4 => Just(None), 1 => (0_u64..40).prop_map(Some)];
    let due_ms = prop_oneof![4 => Just(None), 1 => (0_u64..30).prop_map(Some)];
    let id = prop_oneof![3 => Just(None), 1 => (0_u8..4).prop_map(Some)];
    (3_u8..6, key, 1_usize..4, ttl_ms, due_ms, id).prop_map(|(priority, key, cost, ttl_ms, due_ms, id)| Act::Push {
        priority,
        key,
        cost,
        ttl_ms,
        due_ms,
        id,
    })
}

fn act() -> impl Strategy<Value = Act> {
    let n = 0_usize..16;
    let storing = prop_oneof![
        2 => n.clone().prop_map(Act::Write),
        1 => n.clone().prop_map(Act::Void),
        1 => (0_u64..20).prop_map(Act::Evict),
        2 => (0_usize..4).prop_map(Act::Chill),
        2 => Just(Act::Load),
        4 => (n.clone(), prop::bool::weighted(0.1)).prop_map(|(n, is_lost)| Act::Answer(n, is_lost)),
    ];
    let consuming = prop_oneof![
        8 => (n.clone(), verdict()).prop_map(|(n, verdict)| Act::Settle(n, verdict)),
        1 => (n.clone(), verdict()).prop_map(|(n, verdict)| Act::Late(n, verdict)),
        1 => (n.clone(), 0_u64..40).prop_map(|(n, lease_ms)| Act::Extend(n, lease_ms)),
        2 => (n.clone(), credit_strategy()).prop_map(|(n, credit)| Act::Attach(n, credit)),
        1 => n.clone().prop_map(Act::Detach),
        1 => (n.clone(), 0_u32..5).prop_map(|(n, messages)| Act::Credit(n, messages)),
        1 => (n.clone(), 0_u32..4).prop_map(|(n, messages)| Act::Pull(n, messages)),
        2 => (n.clone(), 1_u32..4).prop_map(|(n, messages)| Act::Taken(n, messages)),
    ];
    let ruling = prop_oneof![
        3 => (0_u8..4, prop::bool::weighted(0.2)).prop_map(|(kind, from_now)| Act::AddGroup(kind, from_now)),
        1 => n.clone().prop_map(Act::RemoveGroup),
        1 => any::<bool>().prop_map(Act::Pause),
        1 => Just(Act::Purge),
        1 => n.prop_map(Act::Remove),
    ];
    prop_oneof![
        8 => pushed(),
        6 => Just(Act::Dispatch),
        3 => (1_u64..20).prop_map(Act::Tick),
        12 => consuming,
        3 => storing,
        2 => ruling,
    ]
}

/// The queue, its model, and the messages that are being loaded.
struct Pair {
    queue: Queue<Letter>,
    model: Model,
    reading: Vec<Stub>,
}

impl Pair {
    fn take(&mut self, cause: Cause) {
        let loading = self.model.crews.iter().flat_map(|crew| {
            let group = self.queue.tracker.groups.get(usize::from(crew.id.0));
            group.into_iter().flat_map(|group| group.unloaded.keys()).map(|position| (crew.serial, Position(*position)))
        });
        self.model.loading_retries = loading.collect();
        let events = self.queue.take_events();
        self.model.take(events, cause);
    }

    fn push(&mut self, priority: u8, due_ms: Option<u64>, id: Option<u8>, letter: &Letter) {
        let now_ms = self.model.now_ms;
        let known = id.and_then(|id| {
            let known = self.model.ids.iter().rfind(|(known, until_ms, _)| *known == id && *until_ms > now_ms)?;
            // A message that the store rejected is treated as never pushed.
            let is_rejected_by_store = |mail: &ModelMessage| {
                mail.position == known.2 && !mail.is_gone && mail.letter.is_rejected_by_store.get()
            };
            (!self.model.mails.iter().any(is_rejected_by_store)).then_some(known.2)
        });
        let len = self.queue.len();
        let bytes = self.queue.bytes();
        let id_bytes = id.map(|id| [id]);
        let pushed =
            self.queue.push(now_ms, priority, due_ms, id_bytes.as_ref().map(<[u8; 1]>::as_slice), letter.clone());
        self.take(Cause::Push);
        let terms = self.model.terms();
        match pushed {
            Ok(PushOutcome::Duplicate(position, _)) => {
                assert_eq!(Some(position), known);
                self.model.counts.duplicates += 1;
            }
            Ok(PushOutcome::New(position, _)) => {
                assert_eq!(known, None, "a duplicate was accepted as new");
                let mut states: Vec<(u64, State)> = Vec::new();
                states.extend(self.model.crews.iter().map(|crew| (crew.serial, State::Ready(Attempts::default()))));
                let due_ms = due_ms.filter(|due_ms| *due_ms > now_ms).unwrap_or(0);
                let letter = letter.clone();
                assert!(self.model.mails.last().is_none_or(|last| last.position < position));
                self.model.mails.push(ModelMessage { position, priority, due_ms, letter, states, is_gone: false });
                self.model.counts.pushed += 1;
                if let Some(id) = id.filter(|_| terms.dedupe_window_ms > 0) {
                    self.model.ids.push((id, now_ms + terms.dedupe_window_ms, position));
                }
                let is_within = self.queue.len() <= terms.messages_max && self.queue.bytes() <= terms.bytes_max;
                let all = self.queue.inspect().all_positions();
                let unleased = all.numbers().filter(|position| !self.queue.tracker.is_leased(*position));
                assert!(is_within || terms.overflow != Overflow::Reject && unleased.eq([position.0]));
            }
            Err(_) => {
                self.model.counts.refused += 1;
                let was_full = len >= terms.messages_max || bytes + letter.cost as u64 > terms.bytes_max;
                assert!(was_full && terms.messages_max > 0, "message rejected unnecessarily");
            }
        }
    }

    fn settle(&mut self, hold: &Hold, verdict: Verdict) {
        let expected = self.model.settle(hold, verdict);
        let position = hold.given.position;
        let settled = hold.given.settle(&mut self.queue, self.model.now_ms, verdict);
        assert_eq!(settled, expected);
        self.take(Cause::Word(position, verdict));
        if settled.is_ok() && verdict == Verdict::Ack {
            let state = self.model.mail(position).state(hold.serial);
            assert!(state.is_none_or(|state| *state == State::Ended), "an acknowledged message is still pending");
        }
    }

    fn dispatch(&mut self) {
        let others = self.model.crews.iter().map(|crew| {
            let GroupStats { pending, leased, waiting, consumers } = self.queue.inspect().group_stats(crew.id);
            (crew.serial, OtherConsumers { has_consumers: consumers > 1, has_messages: pending > leased + waiting })
        });
        let others = others.collect();
        self.queue.handle_timeout(self.model.now_ms);
        self.model.on_time(&others);
        self.take(Cause::Time);
        self.check_time();
        self.queue.dispatch(self.model.now_ms);
        self.take(Cause::Dispatch);
        if !self.queue.is_paused() {
            self.check_nothing_dispatchable();
        }
    }

    fn check_time(&self) {
        let now_ms = self.model.now_ms;
        let mut live = self.model.mails.iter().filter(|mail| !mail.is_gone);
        assert!(
            live.all(|mail| now_ms <= mail.letter.expires_at_ms || mail.is_leased()),
            "an expired message is still queued"
        );
        assert!(self.queue.next_deadline_ms().is_none_or(|next_ms| next_ms > now_ms), "a deadline was missed");
    }

    /// Checks that no dispatchable message was left behind.
    fn check_nothing_dispatchable(&self) {
        for crew in &self.model.crews {
            let crew_workers = || self.model.workers.iter().filter(|worker| worker.serial == crew.serial);
            let is_free = |worker: &Worker| worker.window.free() > 0 && (worker.window.is_empty() || !crew.had_suspect);
            if crew_workers().count() == 0 || !crew_workers().any(is_free) {
                continue;
            }
            let is_any = crew.options.order == Order::Any;
            let held: Vec<u64> = (self.model.holds.iter())
                .filter(|hold| hold.serial == crew.serial)
                .filter_map(|hold| hold.key)
                .chain(
                    self.queue
                        .tracker
                        .groups
                        .get(usize::from(crew.id.0))
                        .into_iter()
                        .flat_map(|group| group.delays.keys_held()),
                )
                .collect();
            if !is_any && !crew_workers().all(is_free) {
                continue;
            }
            let ready = self.model.mails.iter().find(|mail| {
                let state = mail.states.iter().find(|(of, _)| *of == crew.serial).map(|(_, state)| *state);
                let is_time = mail.due_ms <= self.model.now_ms;
                let is_due = matches!(state, Some(State::Ready(attempts)) if attempts.is_redelivery() || is_time);
                let is_held = !is_any && mail.letter.key.is_some_and(|key| held.contains(&key));
                is_due
                    && !mail.is_gone
                    && !is_held
                    && !self.model.loading_retries.contains(&(crew.serial, mail.position))
            });
            let waits_for_store = self.queue.tracker.messages.has_requests();
            assert!(ready.is_none() || waits_for_store, "{ready:?} could have been dispatched");
        }
    }

    fn check(&self) {
        check(&self.queue);
        let live = || self.model.mails.iter().filter(|mail| !mail.is_gone);
        assert_eq!(self.queue.len(), live().count());
        assert_eq!(self.queue.bytes(), live().map(|mail| mail.letter.cost as u64).sum::<u64>());
        assert_eq!(*self.queue.inspect().counts(), self.model.counts);
        for crew in &self.model.crews {
            let stats = self.queue.inspect().group_stats(crew.id);
            let states = || live().flat_map(|mail| &mail.states).filter(|(of, _)| *of == crew.serial);
            assert_eq!(stats.pending, states().filter(|(_, state)| *state != State::Ended).count());
            assert_eq!(stats.leased, self.model.holds.iter().filter(|hold| hold.serial == crew.serial).count());
            let delayed = states().filter(|(_, state)| matches!(state, State::Delayed(..))).count();
            assert!(stats.waiting >= delayed, "the waiting count must include delayed messages");
            let workers = self.model.workers.iter().filter(|worker| worker.serial == crew.serial);
            assert_eq!(stats.consumers, workers.count());
        }
    }

    fn add_group(&mut self, kind: u8, from_now: bool) {
        let mode = if kind & 1 == 0 { Mode::AtLeastOnce } else { Mode::AtMostOnce };
        let options = GroupOptions { mode, order: if kind & 2 == 0 { Order::Any } else { Order::ByKey } };
        let is_first = self.model.crews.is_empty();
        let (id, is_new) = self.queue.consumers().add_group(&kind.to_string(), options, from_now).unwrap();
        if !is_new {
            assert!(self.model.crews.iter().any(|crew| crew.id == id && crew.options == options));
            return;
        }
        let serial = self.model.serials;
        self.model.serials += 1;
        if is_first && from_now {
            self.take(Cause::FirstGroup);
        }
        self.model.crews.push(ModelGroup { serial, id, options, had_suspect: false });
        if !from_now {
            for mail in self.model.mails.iter_mut().filter(|mail| !mail.is_gone) {
                mail.states.push((serial, State::Ready(Attempts::default())));
            }
        }
    }

    fn remove_group(&mut self, n: usize) {
        let Some(crew) = self.model.crews.get(n).cloned() else { return };
        self.queue.consumers().remove_group(crew.id);
        if self.model.crews.len() == 1 {
            self.model.mails.iter_mut().filter(|mail| !mail.is_gone).for_each(|mail| mail.states.clear());
        }
        self.take(Cause::GroupGone(crew.serial));
        for mail in &mut self.model.mails {
            let state = mail.states.iter().find(|(of, _)| *of == crew.serial);
            assert!(state.is_none_or(|(_, state)| *state == State::Ended), "no end event for the removed group");
            mail.states.retain(|(of, _)| *of != crew.serial);
        }
        self.model.crews.remove(n);
        self.model.workers.retain(|worker| worker.serial != crew.serial);
        let (over, live) =
            std::mem::take(&mut self.model.holds).into_iter().partition(|hold| hold.serial == crew.serial);
        self.model.holds = live;
        let over: Vec<Hold> = over;
        self.model.past.extend(over);
    }

    fn attach(&mut self, n: usize, credit: Credit) {
        let Some(crew) = self.model.crews.get(n) else { return };
        let id = self.queue.consumers().attach(crew.id, credit).unwrap();
        self.model.workers.push(Worker {
            serial: crew.serial,
            group: crew.id,
            id,
            window: DeliveryWindow::new(credit),
        });
    }

    fn detach(&mut self, n: usize) {
        if n >= self.model.workers.len() {
            return;
        }
        let worker = self.model.workers.remove(n);
        self.queue.consumers().detach(self.model.now_ms, worker.group, worker.id);
        for (assignment, verdict) in worker.window.close() {
            self.model.lapse(assignment.lease, verdict);
        }
        self.take(Cause::Leaves);
    }

    fn pull(&mut self, n: usize, messages: u32) {
        self.dispatch();
        let Some(worker) = self.model.workers.get_mut(n) else { return };
        let group = worker.group;
        let id = worker.id;
        let credit = worker.window.credit();
        worker.window.record_activity(self.model.now_ms, |_| true);
        worker.window.set_credit(Credit { messages: worker.window.len() + messages, is_adaptive: false, ..credit });
        self.queue.consumers().pull(self.model.now_ms, group, id, messages);
        self.take(Cause::Dispatch);
        self.model.worker(id).unwrap().window.set_credit(credit);
    }

    fn answer(&mut self, n: usize, is_lost: bool) {
        if n >= self.reading.len() {
            return;
        }
        let stub = self.reading.remove(n);
        if is_lost {
            self.queue.storage().handle_load_failure(stub.position);
        } else {
            let letter = self.model.mail(stub.position).letter.clone();
            self.queue.storage().handle_loaded(stub.position, letter);
        }
        self.take(Cause::Lost(stub.position));
    }

    fn store(&mut self, act: &Act) {
        match *act {
            Act::Write(n) | Act::Void(n) => {
                let mut open = self.model.mails.iter().filter(|mail| {
                    mail.letter.reference.get().is_none() && !mail.letter.is_rejected_by_store.get() && !mail.is_gone
                });
                let Some(mail) = open.nth(n) else { return };
                if let Act::Void(_) = act {
                    mail.letter.is_rejected_by_store.set(true);
                } else {
                    mail.letter.reference.set(Some(mail.letter.id));
                }
            }
            Act::Evict(below) => {
                let stored =
                    self.model.mails.iter().filter(|mail| mail.letter.reference.get().is_some_and(|at| at < below));
                let victims = stored.map(|mail| Bitmap::run(mail.position.0, 1)).collect();
                self.queue.storage().evict(&RangeSet::new(), &victims);
                self.take(Cause::Evict(below));
            }
            Act::Chill(hot_max) => self.queue.tracker.messages.page_out_to(hot_max, &self.queue.tracker.groups),
            Act::Load => self.reading.extend(self.queue.storage().poll_loads()),
            Act::Answer(n, is_lost) => self.answer(n, is_lost),
            _ => unreachable!("the other actions are handled earlier"),
        }
    }

    fn apply(&mut self, act: &Act, serial: u64) {
        let now_ms = self.model.now_ms;
        match *act {
            Act::Push { priority, key, cost, ttl_ms, due_ms, id } => {
                let expires_at_ms = ttl_ms.map_or(u64::MAX, |ttl_ms| now_ms + ttl_ms);
                let letter = Letter { key, cost, expires_at_ms, ..letter(serial) };
                self.push(priority, due_ms.map(|due_ms| now_ms + due_ms), id, &letter);
            }
            Act::Dispatch => self.dispatch(),
            Act::Settle(n, verdict) => {
                if let Some(hold) = self.model.holds.get(n).cloned() {
                    self.settle(&hold, verdict);
                }
            }
            Act::Late(n, verdict) => {
                if let Some(hold) = self.model.past.iter().rev().nth(n).cloned() {
                    self.settle(&hold, verdict);
                }
            }
            Act::Extend(n, lease_ms) => {
                let Some(receipt) = self.model.holds.get(n).map(|hold| hold.given.receipt()) else { return };
                self.model.worker(receipt.consumer).unwrap().window.extend(now_ms, receipt.lease, Some(lease_ms));
                assert_eq!(self.queue.extend(now_ms, receipt, Some(lease_ms)), Ok(()));
            }
            Act::Attach(n, credit) => self.attach(n % 4, credit),
            Act::Detach(n) => self.detach(n),
            Act::Credit(n, messages) => {
                let Some(worker) = self.model.workers.get_mut(n) else { return };
                worker.window.set_credit(Credit { messages, ..worker.window.credit() });
                self.queue.set_prefetch(worker.group, worker.id, messages);
            }
            Act::Pull(n, messages) => self.pull(n, messages),
            Act::AddGroup(kind, from_now) => self.add_group(kind, from_now),
            Act::RemoveGroup(n) => self.remove_group(n),
            Act::Tick(by_ms) => {
                self.model.now_ms += by_ms;
                self.dispatch();
            }
            Act::Pause(true) => self.queue.pause(),
            Act::Pause(false) => self.queue.resume(),
            Act::Purge => {
                self.queue.purge();
                self.take(Cause::Purge);
            }
            Act::Remove(n) => {
                let Some(position) = self.model.mails.iter().rev().nth(n).map(|mail| mail.position) else { return };
                self.queue.remove_one(position);
                self.take(Cause::Taken(position));
            }
            Act::Taken(n, messages) => {
                let Some(worker) = self.model.workers.get_mut(n) else { return };
                if self
                    .model
                    .crews
                    .iter()
                    .any(|crew| crew.serial == worker.serial && crew.options.mode == Mode::AtMostOnce)
                {
                    for assignment in worker.window.assignments().take(messages as usize).collect::<Vec<_>>() {
                        worker.window.answer(now_ms, assignment.lease, Verdict::Ack);
                        self.queue.consumers().handle_taken(now_ms, worker.group, worker.id);
                    }
                }
            }
            Act::Write(_) | Act::Void(_) | Act::Evict(_) | Act::Chill(_) | Act::Load | Act::Answer(..) => {
                self.store(act);
            }
        }
    }

    /// Attaches consumers that acknowledge everything, and checks that all groups reach the end of the queue.
    fn drain(&mut self) {
        self.queue.resume();
        for n in 0..self.model.crews.len() {
            self.apply(&Act::Attach(n, Credit { messages: 2, is_adaptive: false, lease_ms: None }), 0);
        }
        for _ in 0..2_000 {
            self.model.now_ms += 25;
            for n in 0..self.model.workers.len() {
                self.apply(&Act::Taken(n, u32::MAX), 0);
            }
            self.dispatch();
            self.store(&Act::Load);
            while !self.reading.is_empty() {
                self.answer(0, false);
            }
            while let Some(hold) = self.model.holds.first().cloned() {
                self.settle(&hold, Verdict::Ack);
            }
            if self.queue.is_empty() {
                break;
            }
        }
        self.check();
        assert!(self.queue.is_empty() || self.model.crews.is_empty(), "the queue is stuck: {:?}", self.queue);
    }
}

fn terms() -> impl Strategy<Value = QueueTerms> {
    let overflow = prop_oneof![Just(Overflow::Reject), Just(Overflow::DropOldest), Just(Overflow::DeadLetter)];
    let retry_delay_ms = prop_oneof![Just(0_u64), 1_u64..30].prop_map(Some);
    (1_usize..16, 4_u64..40, overflow, 0_u32..4, retry_delay_ms, 0_u64..40).prop_map(
        |(messages_max, bytes_max, overflow, deliveries_max, retry_delay_ms, dedupe_window_ms)| QueueTerms {
            messages_max,
            bytes_max,
            overflow,
            deliveries_max,
            retry_delay_ms,
            dedupe_window_ms,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// Each group receives every message until it is finished or otherwise accounted for, in the guaranteed order and
    /// within the consumers' credit. The statistics match at every step, and the queue ends up empty.
    #[test]
    fn queue_matches_model(
        acts in prop::collection::vec(act(), 0..150),
        terms in terms(),
        groups in prop::collection::vec(0_u8..4, 0..3),
    ) {
        let model = Model { terms: Some(terms), ..Model::default() };
        let mut pair = Pair { queue: queue(terms), model, reading: Vec::new() };
        for (n, kind) in groups.into_iter().enumerate() {
            pair.add_group(kind, false);
            pair.apply(&Act::Attach(n, credit(3)), 0);
        }
        for (act, serial) in acts.iter().zip(0..) {
            pair.apply(act, serial);
            pair.check();
        }
        pair.drain();
    }
}
