//! The clients' independent record of which messages the brokers acknowledged and which were delivered.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// A message is considered lost once another that was acknowledged this much later has been delivered. It may still
/// arrive.
const LOSS_THRESHOLD: Duration = Duration::from_secs(30);

/// Path that a message takes through the brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DemoRoute {
    Worker,
    Historian,
    Cloud,
}

const ROUTES: [(DemoRoute, &str); 3] = [
    (DemoRoute::Worker, "rule > queue > worker"),
    (DemoRoute::Historian, "log > historian"),
    (DemoRoute::Cloud, "bridge > cloud"),
];

#[derive(Debug, Default)]
pub(crate) struct DemoLedger {
    last_number: u64,
    accounts: [Account; 3],
    /// True once the user has edited the rule. After that, the demo cannot predict which messages the worker should
    /// receive.
    pub(crate) has_own_rule: bool,
    /// True once the devices should stop publishing new messages.
    pub(crate) is_closing: bool,
    /// True once no more deliveries are expected.
    pub(crate) is_closed: bool,
}

#[derive(Debug, Default)]
struct Account {
    acknowledged: u64,
    delivered: u64,
    repeated: u64,
    /// Undelivered messages, each with the time it was acknowledged, if any.
    open: BTreeMap<u64, Option<Instant>>,
    /// Latest acknowledgment time among the delivered messages.
    reached: Option<Instant>,
}

impl DemoLedger {
    /// Allocates a number for a new message.
    pub(crate) fn issue(&mut self, is_job: bool) -> u64 {
        self.last_number += 1;
        let number = self.last_number;
        for account in self.accounts_for_message(is_job) {
            account.open.insert(number, None);
        }
        number
    }

    pub(crate) fn acknowledge(&mut self, number: u64, is_job: bool, now: Instant) {
        for account in self.accounts_for_message(is_job) {
            account.acknowledged += 1;
            match account.open.get_mut(&number) {
                Some(acknowledged_at) => *acknowledged_at = Some(now),
                None => account.reached = Some(now), // the message was faster than its acknowledgement
            }
        }
    }

    pub(crate) fn deliver(&mut self, route: DemoRoute, number: u64) {
        let is_checked = self.is_checked(route);
        let account = &mut self.accounts[route as usize];
        let entry = account.open.remove(&number);
        account.reached = account.reached.max(entry.flatten());
        if entry.is_none() && is_checked {
            account.repeated += 1;
        } else {
            account.delivered += 1;
        }
    }

    /// Returns the number of acknowledged but undelivered messages, summed over the routes.
    pub(crate) fn missing(&self) -> usize {
        let checked = ROUTES.iter().filter(|(route, _)| self.is_checked(*route));
        checked.map(|(route, _)| self.accounts[*route as usize].missing().count()).sum()
    }

    /// Returns true if the brokers have acknowledged nothing, in which case the counts are meaningless.
    pub(crate) fn is_empty(&self) -> bool {
        self.accounts.iter().all(|account| account.acknowledged == 0)
    }

    /// Renders the ledger as table rows.
    pub(crate) fn table(&self) -> Vec<String> {
        let row = |(route, name): &(DemoRoute, &str)| {
            let account = &self.accounts[*route as usize];
            let Account { acknowledged, delivered, repeated, .. } = account;
            if !self.is_checked(*route) {
                return format!("{name:21} {:>13} {delivered:10}  not checked (custom rule)", "");
            }
            let lost =
                account.missing().filter(|at| self.is_closed || account.reached > Some(*at + LOSS_THRESHOLD)).count();
            let waiting = account.missing().count() - lost;
            format!("{name:21} {acknowledged:13} {delivered:10} {repeated:11} {waiting:8} {lost:5}")
        };
        let head = format!("{:21}  acknowledged  delivered  duplicates  pending  lost", "");
        std::iter::once(head).chain(ROUTES.iter().map(row)).collect()
    }

    fn is_checked(&self, route: DemoRoute) -> bool {
        route != DemoRoute::Worker || !self.has_own_rule
    }

    fn accounts_for_message(&mut self, is_job: bool) -> impl Iterator<Item = &mut Account> {
        let [worker, historian, cloud] = &mut self.accounts;
        [historian, cloud].into_iter().chain((is_job && !self.has_own_rule).then_some(worker))
    }
}

impl Account {
    fn missing(&self) -> impl Iterator<Item = Instant> {
        self.open.values().flatten().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_does_not_mask_lost_message() {
        let mut ledger = DemoLedger::default();
        let [lost, twice, _never_acknowledged] = [true; 3].map(|is_job| ledger.issue(is_job));
        let now = Instant::now();
        ledger.acknowledge(lost, true, now);
        ledger.deliver(DemoRoute::Cloud, twice);
        ledger.acknowledge(twice, true, now + 2 * LOSS_THRESHOLD);
        ledger.deliver(DemoRoute::Cloud, twice);
        let counts = |row: usize| ledger.table()[row][21..].split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!([counts(2), counts(3)], ["2 0 0 2 0", "2 1 1 0 1"]);
    }
}
