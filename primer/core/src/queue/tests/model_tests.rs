//! Checks the queue under random calls against a model that searches a plain list of messages. The model uses its own
//! [`DeliveryWindow`] per consumer to decide when leases end; `worker_tests` covers that logic.

mod acts;

use std::collections::BTreeMap;

use super::*;

/// Delivery state of a message in a group.
#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    /// Ready for delivery, with the previous attempts.
    Ready(Attempts),
    /// Delayed until this time, with the previous attempts.
    Delayed(u64, Attempts),
    Leased(LeaseId),
    /// Delivered too many times. The queue must report this before the call returns.
    Dying,
    Ended,
}

#[derive(Debug, Clone)]
struct ModelMessage {
    position: Position,
    priority: u8,
    due_ms: u64,
    letter: Letter,
    /// States by group serial number.
    states: Vec<(u64, State)>,
    is_gone: bool,
}

impl ModelMessage {
    fn state(&mut self, serial: u64) -> Option<&mut State> {
        self.states.iter_mut().find(|(of, _)| *of == serial).map(|(_, state)| state)
    }

    fn is_leased(&self) -> bool {
        self.states.iter().any(|(_, state)| matches!(state, State::Leased(_)))
    }

    /// Returns the sort key for delivery order. Higher ranks are delivered later.
    fn rank(&self) -> (u8, Position) {
        (u8::MAX - self.priority, self.position)
    }
}

#[derive(Debug, Clone)]
struct ModelGroup {
    serial: u64,
    id: GroupId,
    options: GroupOptions,
    /// True once any of the group's messages has been a suspect, after which consumers with credit may be kept waiting.
    had_suspect: bool,
}

#[derive(Debug)]
struct Worker {
    serial: u64,
    group: GroupId,
    id: ConsumerId,
    window: DeliveryWindow,
}

/// A lease, active or ended.
#[derive(Debug, Clone)]
struct Hold {
    serial: u64,
    given: Given,
    key: Option<u64>,
}

/// The call that caused the events.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Cause {
    Dispatch,
    Time,
    Push,
    Word(Position, Verdict),
    Taken(Position),
    Purge,
    Evict(u64),
    GroupGone(u64),
    FirstGroup,
    Lost(Position),
    Leaves,
}

/// Model of the queue.
#[derive(Debug, Default)]
struct Model {
    now_ms: u64,
    terms: Option<QueueTerms>,
    mails: Vec<ModelMessage>,
    crews: Vec<ModelGroup>,
    workers: Vec<Worker>,
    holds: Vec<Hold>,
    /// Ended leases.
    past: Vec<Hold>,
    serials: u64,
    counts: Counts,
    ids: Vec<(u8, u64, Position)>,
    /// A message that an at-most-once group has finished but not yet delivered.
    once: Option<(u64, Position)>,
    /// Due retries that are waiting to be loaded from the store, with their groups. Other messages may overtake them.
    loading_retries: Vec<(u64, Position)>,
}

impl Model {
    fn terms(&self) -> QueueTerms {
        self.terms.unwrap()
    }

    fn mail(&mut self, position: Position) -> &mut ModelMessage {
        self.mails.iter_mut().find(|mail| mail.position == position).expect("the message was never pushed")
    }

    fn serial(&self, group: GroupId) -> u64 {
        self.crews.iter().find(|crew| crew.id == group).expect("unknown group").serial
    }

    fn worker(&mut self, id: ConsumerId) -> Option<&mut Worker> {
        self.workers.iter_mut().find(|worker| worker.id == id)
    }

    /// Ends a lease.
    fn lapse(&mut self, lease: LeaseId, verdict: Verdict) {
        let Some(at) = self.holds.iter().position(|hold| hold.given.lease == Some(lease)) else { return };
        let hold = self.holds.remove(at);
        self.past.push(hold.clone());
        let now_ms = self.now_ms;
        let terms = self.terms();
        let Attempts { failed, unanswered } = hold.given.attempts;
        let (attempts, delay_ms) = match verdict {
            Verdict::Ack | Verdict::Reject => return,
            Verdict::Release => (hold.given.attempts, 0),
            Verdict::Abandon => (Attempts { failed, unanswered: unanswered + 1 }, 0),
            Verdict::Crash => {
                (Attempts { failed: failed + 1, unanswered: unanswered + 1 }, terms.retry_delay_ms.unwrap())
            }
            Verdict::Nack { delay_ms } => {
                (Attempts { failed: failed + 1, unanswered: 0 }, delay_ms.unwrap_or(terms.retry_delay_ms.unwrap()))
            }
        };
        for crew in self.crews.iter_mut().filter(|crew| crew.serial == hold.serial) {
            crew.had_suspect |= attempts.is_suspect() && terms.deliveries_max > 0;
        }
        let Some(state) = self.mail(hold.given.position).state(hold.serial) else { return };
        if *state != State::Leased(lease) {
            return; // the message was removed from the queue
        }
        *state = match delay_ms {
            _ if terms.deliveries_max > 0 && attempts.failed >= terms.deliveries_max => State::Dying,
            0 => State::Ready(attempts),
            delay_ms => State::Delayed(now_ms + delay_ms, attempts),
        };
    }

    /// Ends leases and delays. `others` describes the rest of each group, by serial number.
    fn on_time(&mut self, others: &BTreeMap<u64, OtherConsumers>) {
        let now_ms = self.now_ms;
        let retry_delay_ms = self.terms().retry_delay_ms;
        let over = self.workers.iter_mut().flat_map(|worker| worker.window.expire(now_ms, others[&worker.serial]));
        for (assignment, verdict) in over.collect::<Vec<_>>() {
            match verdict {
                Verdict::Nack { delay_ms } => {
                    self.lapse(assignment.lease, Verdict::Nack { delay_ms: delay_ms.max(retry_delay_ms) });
                }
                other => self.lapse(assignment.lease, other),
            }
        }
        for (_, state) in self.mails.iter_mut().flat_map(|mail| &mut mail.states) {
            if let State::Delayed(until_ms, attempts) = *state
                && until_ms <= now_ms
            {
                *state = State::Ready(attempts);
            }
        }
    }

    fn settle(&mut self, hold: &Hold, verdict: Verdict) -> Result<(), StaleLease> {
        let now_ms = self.now_ms;
        let lease = hold.given.lease.unwrap();
        let consumer = hold.given.consumer;
        if self.worker(consumer).and_then(|worker| worker.window.answer(now_ms, lease, verdict)).is_some() {
            self.lapse(lease, verdict);
            return Ok(());
        }
        let is_own =
            |again| self.holds.iter().any(|other| (other.given.lease, other.given.consumer) == (Some(again), consumer));
        let mail = self.mails.iter().find(|mail| mail.position == hold.given.position);
        let is_free = match mail.and_then(|mail| mail.states.iter().find(|(of, _)| *of == hold.serial)) {
            Some((_, State::Ready(_) | State::Delayed(..))) => true,
            Some((_, State::Leased(again))) => is_own(*again),
            _ => false,
        };
        if verdict == Verdict::Ack && is_free { Ok(()) } else { Err(StaleLease) }
    }

    /// Applies the queue's events, and checks that each is valid for the cause.
    fn take(&mut self, events: Vec<QueueEvent<Letter>>, cause: Cause) {
        for event in one_by_one(events) {
            match event {
                QueueEvent::AllDone { .. } | QueueEvent::AllGone { .. } => {
                    unreachable!("batch events were split into single events")
                }
                QueueEvent::Deliver { group, consumer, lease, position, attempts, item } => {
                    assert_eq!(cause, Cause::Dispatch);
                    self.delivered(Given { group, consumer, lease, position, attempts, id: item.id });
                }
                QueueEvent::Done { group, position, fate, left, .. } => {
                    let serial = self.serial(group);
                    assert_eq!(left.is_some(), matches!(fate, EndReason::Dead(_)));
                    self.ended(serial, position, fate, cause);
                    assert!(self.mail(position).states.iter().any(|(_, state)| *state != State::Ended));
                }
                QueueEvent::Gone { group, position, fate, .. } => {
                    match group {
                        Some(group) => {
                            let serial = self.serial(group);
                            self.ended(serial, position, fate, cause);
                        }
                        None => self.ended_for_all(position, fate, cause),
                    }
                    let mail = self.mail(position);
                    assert!(!std::mem::replace(&mut mail.is_gone, true), "message removed twice");
                    assert!(
                        mail.states.iter().all(|(_, state)| *state == State::Ended),
                        "a removed message is still wanted by a group"
                    );
                    self.count(fate);
                }
            }
        }
        assert!(self.once.is_none(), "a settled at-most-once message was not delivered");
        let all = self.mails.iter().flat_map(|mail| &mail.states);
        assert!(
            all.map(|(_, state)| state).all(|state| !matches!(state, State::Dying)),
            "a dying message was not removed"
        );
    }

    fn count(&mut self, fate: EndReason) {
        match fate {
            EndReason::Acked => self.counts.acked += 1,
            EndReason::Expired => self.counts.expired += 1,
            EndReason::Trimmed => self.counts.trimmed += 1,
            EndReason::Evicted => self.counts.evicted += 1,
            EndReason::Removed => self.counts.removed += 1,
            EndReason::Lost => self.counts.lost += 1,
            EndReason::Void | EndReason::Dead(_) => {}
        }
    }

    /// Finishes a message for one group.
    fn ended(&mut self, serial: u64, position: Position, fate: EndReason, cause: Cause) {
        let now_ms = self.now_ms;
        let is_once = self.crews.iter().any(|crew| crew.serial == serial && crew.options.mode == Mode::AtMostOnce);
        self.counts.dead += u64::from(matches!(fate, EndReason::Dead(_)));
        let mail = self.mail(position);
        let expires_at_ms = mail.letter.expires_at_ms;
        let state = mail.state(serial).expect("the group never wanted this message");
        let before = std::mem::replace(state, State::Ended);
        assert_ne!(before, State::Ended, "a group finished the same message twice");
        match (fate, cause) {
            (EndReason::Acked, Cause::Dispatch) => {
                assert!(is_once && matches!(before, State::Ready(_)));
                self.once = Some((serial, position));
            }
            (EndReason::Acked, Cause::Word(of, Verdict::Ack))
            | (EndReason::Dead(DeadLetterReason::Rejected), Cause::Word(of, Verdict::Reject)) => {
                assert_eq!(of, position);
            }
            (EndReason::Dead(DeadLetterReason::Deliveries), Cause::Word(..) | Cause::Time | Cause::Leaves) => {
                assert!(matches!(before, State::Dying), "{before:?}");
            }
            (EndReason::Expired, _) => {
                assert!(now_ms > expires_at_ms && !matches!(before, State::Leased(_)));
            }
            (EndReason::Dead(DeadLetterReason::Overflow), Cause::Push) => assert!(!matches!(before, State::Leased(_))),
            (EndReason::Removed, Cause::GroupGone(of)) => assert_eq!(of, serial),
            _ => panic!("{fate:?} after {cause:?}"),
        }
    }

    /// Finishes a message for all groups.
    fn ended_for_all(&mut self, position: Position, fate: EndReason, cause: Cause) {
        let now_ms = self.now_ms;
        let mail = self.mail(position).clone();
        let is_leased = mail.is_leased();
        match (fate, cause) {
            (EndReason::Expired, _) => assert!(now_ms > mail.letter.expires_at_ms && !is_leased),
            (EndReason::Void, _) => assert!(mail.letter.is_rejected_by_store.get()),
            (EndReason::Lost, Cause::Lost(of)) => assert_eq!(of, position),
            (EndReason::Trimmed | EndReason::Dead(DeadLetterReason::Overflow), Cause::Push) => {
                self.counts.dead += u64::from(fate != EndReason::Trimmed);
                let is_partly_done = mail.states.iter().any(|(_, state)| *state == State::Ended);
                assert!(
                    fate == EndReason::Trimmed || !is_partly_done,
                    "the dead letter would be redelivered to every group"
                );
                let others = self.mails.iter().filter(|other| !other.is_gone && !other.is_leased());
                for other in others {
                    assert!(now_ms <= other.letter.expires_at_ms, "an expired message should have been dropped first");
                    let is_first = (mail.priority, position) <= (other.priority, other.position);
                    assert!(is_first, "{other:?} should have been dropped first");
                }
                assert!(!is_leased);
            }
            (EndReason::Removed, Cause::Purge) => assert!(!is_leased),
            (EndReason::Removed, Cause::Taken(of)) => assert!(!is_leased && of == position),
            (EndReason::Removed, Cause::FirstGroup) => assert!(mail.states.is_empty()),
            (EndReason::Evicted, Cause::Evict(below)) => {
                assert!(!is_leased && mail.letter.reference.get().is_some_and(|reference| reference < below));
            }
            _ => panic!("{fate:?} after {cause:?}"),
        }
        self.mail(position).states.iter_mut().for_each(|(_, state)| *state = State::Ended);
    }

    fn delivered(&mut self, given: Given) {
        let now_ms = self.now_ms;
        let serial = self.serial(given.group);
        let options = self.crews.iter().find(|crew| crew.serial == serial).unwrap().options;
        let has_limit = self.terms().deliveries_max > 0;
        let lease = LeaseId(self.counts.delivered);
        assert!(given.lease.is_none_or(|given| given == lease));
        let worker = self.worker(given.consumer).expect("unknown consumer");
        assert_eq!(worker.serial, serial, "the consumer belongs to another group");
        assert!(worker.window.len() < worker.window.credit().messages, "consumer credit exceeded");
        if has_limit {
            assert!(
                !given.attempts.is_suspect() || worker.window.is_empty(),
                "a suspect message was delivered to a busy consumer"
            );
            assert!(
                worker.window.assignments().all(|assignment| !assignment.attempts.is_suspect()),
                "delivered to a consumer that holds a suspect message"
            );
        }
        worker.window.assign(now_ms, Assignment { lease, position: given.position.0, attempts: given.attempts }, false);
        if given.lease.is_none() {
            worker.window.extend(now_ms, lease, Some(u64::MAX));
        }
        self.counts.delivered += 1;
        self.counts.redelivered += u64::from(given.attempts.is_redelivery());
        if options.mode == Mode::AtMostOnce {
            assert_eq!((self.once.take(), given.lease), (Some((serial, given.position)), None));
            assert_eq!(given.attempt(), 1, "delivered more than once");
        }
        let mail = self.mail(given.position);
        let rank = mail.rank();
        let key = mail.letter.key;
        assert_eq!(mail.letter.id, given.id, "wrong message delivered");
        assert!(!mail.letter.is_rejected_by_store.get() && now_ms <= mail.letter.expires_at_ms);
        assert!(given.attempts.is_redelivery() || mail.due_ms <= now_ms, "delivered before it was due");
        let state = mail.state(serial).expect("the group does not want this message");
        if let Some(lease) = given.lease {
            assert_eq!(*state, State::Ready(given.attempts));
            *state = State::Leased(lease);
            let key = key.filter(|_| options.order == Order::ByKey);
            if let Some(key) = key {
                let mut others = self.holds.iter().filter(|hold| hold.serial == serial);
                assert!(others.all(|hold| hold.key != Some(key)), "two messages with the same key are in flight");
            }
            self.holds.push(Hold { serial, given, key });
        } else {
            *state = State::Ended;
        }
        self.check_delivery_order(serial, options, rank, key);
    }

    /// Checks that no message that should have been delivered first was skipped.
    fn check_delivery_order(&self, serial: u64, options: GroupOptions, rank: (u8, Position), key: Option<u64>) {
        for mail in self.mails.iter().filter(|mail| !mail.is_gone && mail.rank() < rank) {
            let Some((_, state)) = mail.states.iter().find(|(of, _)| *of == serial) else { continue };
            let is_alive = self.now_ms <= mail.letter.expires_at_ms && !mail.letter.is_rejected_by_store.get();
            let is_ready =
                matches!(state, State::Ready(attempts) if attempts.is_redelivery() || mail.due_ms <= self.now_ms);
            match options.order {
                Order::Any if self.loading_retries.contains(&(serial, mail.position)) => {}
                Order::Any => assert!(!is_ready || !is_alive, "{mail:?} should have been delivered first"),
                Order::ByKey => {
                    let has_same_key = key.is_some() && mail.letter.key == key && mail.rank().0 == rank.0;
                    let is_open = *state != State::Ended && is_alive && mail.due_ms == 0;
                    assert!(!has_same_key || !is_open, "{mail:?} should have been delivered first");
                }
            }
        }
    }
}
