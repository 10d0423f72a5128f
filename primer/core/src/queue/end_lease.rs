//! The end of leases: by a consumer's verdict, by expiry, or because the consumer leaves.

use super::{
    Attempts, ConsumerId, Content, Credit, Death, Fate, GroupId, LeaseId, Loan, Others, Position, Queue, Verdict,
    Window, group::rank, waits::Waiting,
};

/// Delivery that a consumer answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    /// Group of the consumer.
    pub group: GroupId,
    /// Consumer that has received the message.
    pub consumer: ConsumerId,
    /// Position of the message.
    pub position: Position,
    /// Lease of the message.
    pub lease: LeaseId,
}

/// The lease is over, because its time was up or the message is gone. The message has not changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the lease of this message is over")]
pub struct Stale;

impl<T: Content> Queue<T> {
    /// Ends a lease with the consumer's verdict. An acknowledgement after the end of the lease still counts, unless
    /// another consumer has the message.
    ///
    /// # Errors
    /// [`Stale`] if the lease is over.
    pub fn end_lease(&mut self, now_ms: u64, receipt: Receipt, verdict: Verdict) -> Result<(), Stale> {
        let Receipt { group, consumer, position: Position(position), lease } = receipt;
        let slot = usize::from(group.0);
        let Some(Some(known)) = self.groups.get_mut(slot) else { return Err(Stale) };
        let answered = known.with_window(consumer, |window| window.answer(now_ms, lease, verdict));
        if let Some(loan) = answered.flatten() {
            self.end_loan(slot, now_ms, loan, verdict);
            return Ok(());
        }
        let is_elsewhere = known.leases.get(&position).is_some_and(|other| other.consumer != consumer);
        let is_of_group = lease >= known.first_lease;
        if verdict != Verdict::Ack || is_elsewhere || !is_of_group || !self.wants(slot, position) {
            return Err(Stale);
        }
        self.finish(slot, position, Fate::Acked, 0);
        Ok(())
    }

    /// Extends a lease: it ends `lease_ms` from now, or after the consumer's usual time.
    ///
    /// # Errors
    /// [`Stale`] if the lease is over.
    pub fn extend(&mut self, now_ms: u64, receipt: Receipt, lease_ms: Option<u64>) -> Result<(), Stale> {
        let Some(Some(group)) = self.groups.get_mut(usize::from(receipt.group.0)) else { return Err(Stale) };
        let extended = group.with_window(receipt.consumer, |window| window.extend(now_ms, receipt.lease, lease_ms));
        if extended == Some(true) { Ok(()) } else { Err(Stale) }
    }

    /// Takes back all messages of a consumer that has not seen them, and gives the consumer no more.
    pub fn release_all(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId) {
        let Some(Some(known)) = self.groups.get_mut(usize::from(group.0)) else { return };
        let emptied = known.with_window(consumer, |window| std::mem::replace(window, Window::new(Credit::default())));
        for loan in emptied.iter().flat_map(Window::loans) {
            self.end_loan(usize::from(group.0), now_ms, loan, Verdict::Release);
        }
    }

    /// Removes a consumer from its group. Its messages are delivered again, as [`Window::close`] decides.
    pub fn detach(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId) {
        let slot = usize::from(group.0);
        let Some(Some(known)) = self.groups.get_mut(slot) else { return };
        let Some(window) = known.drop_consumer(consumer) else { return };
        known.orphan(consumer);
        for (loan, verdict) in window.close() {
            self.end_loan(slot, now_ms, loan, verdict);
        }
    }

    /// Ends the leases that have expired.
    pub(super) fn end_leases(&mut self, slot: usize, now_ms: u64) {
        let Some(Some(group)) = self.groups.get_mut(slot) else { return };
        let others = Others {
            has_consumers: group.consumers.len() > 1,
            has_messages: group.pending > group.leases.len() + group.waits.len(),
        };
        for (loan, verdict) in group.expire(now_ms, others) {
            let verdict = match verdict {
                Verdict::Nack { delay_ms } => Verdict::Nack { delay_ms: delay_ms.max(self.terms.retry_delay_ms) },
                other => other,
            };
            self.end_loan(slot, now_ms, loan, verdict);
        }
    }

    /// Ends the delays that have passed.
    pub(super) fn end_delays(&mut self, slot: usize, now_ms: u64) {
        loop {
            let Some(Some(group)) = self.groups.get_mut(slot) else { return };
            let Some((position, Waiting { attempts, key })) = group.waits.pop_due(now_ms) else { return };
            self.due.remove(&position);
            match key {
                // The message has not been delivered yet, so its key was free during the delay.
                Some(key) if !attempts.is_redelivery() => self.arrive(slot, key, position),
                key => self.give_back(slot, position, attempts, key),
            }
        }
    }

    /// Finishes a message that has left a consumer's window, gives it up, or schedules its next delivery.
    fn end_loan(&mut self, slot: usize, now_ms: u64, loan: Loan, verdict: Verdict) {
        let Loan { position, attempts, .. } = loan;
        let Some(Some(group)) = self.groups.get_mut(slot) else { return };
        let Some(lease) = group.leases.remove(&position) else { return }; // an at-most-once message has no lease
        let attempts = attempts.after(verdict);
        let fate = match verdict {
            Verdict::Ack => Some(Fate::Acked),
            Verdict::Reject => Some(Fate::Dead(Death::Rejected)),
            _ => attempts.is_used_up(self.terms.deliveries_max).then_some(Fate::Dead(Death::Deliveries)),
        };
        if let Some(fate) = fate {
            self.finish(slot, position, fate, attempts.failed);
            if let Some(key) = lease.key {
                self.free_key(slot, key);
            }
            return;
        }
        self.note_expiry(position);
        let delay_ms = match verdict {
            Verdict::Nack { delay_ms: Some(delay_ms) } => delay_ms,
            Verdict::Nack { delay_ms: None } => self.terms.retry_delay_ms.unwrap_or_else(|| attempts.backoff_ms()),
            // Waiting does not help a message that crashes its consumer.
            Verdict::Crash => self.terms.retry_delay_ms.unwrap_or(0),
            _ => 0,
        };
        if delay_ms == 0 || !self.wants(slot, position) {
            self.give_back(slot, position, attempts, lease.key);
        } else if let Some(Some(group)) = self.groups.get_mut(slot) {
            group.waits.insert(now_ms.saturating_add(delay_ms), position, Waiting { attempts, key: lease.key });
        }
    }

    /// Makes a message ready for another delivery, ahead of the messages behind it.
    pub(super) fn give_back(&mut self, slot: usize, position: u64, attempts: Attempts, key: Option<u64>) {
        if let Some(key) = key {
            self.return_to_key(slot, key, position, attempts);
            return;
        }
        let Some((line, _)) = self.find(position).filter(|_| self.wants(slot, position)) else { return };
        let priority = self.lines.get(line).map_or(0, |line| line.priority);
        if let Some(Some(group)) = self.groups.get_mut(slot) {
            group.returned.insert(rank(priority, position), attempts);
        }
    }
}
