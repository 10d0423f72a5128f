//! Removal of groups without consumers. Otherwise a group that was used once would keep all messages forever, and
//! enough such groups would block new ones.

use primer_core::{
    limits::GROUPS_MAX,
    queue::Idle,
    shares::{PartyId, has_share_of},
};

use super::{record, shared_queue::QueueState};
use crate::{clock::millis, journal::Change, queue::queues::Queues};

/// Time without a consumer after which the store records a group as idle, in milliseconds. Most consumers return
/// earlier.
const NOTED_MS: u64 = 600_000;

impl QueueState {
    /// Makes room for another group by removing the group that has been idle for the longest time among those that
    /// never acknowledged a message. With `of`, only the groups of that party count. Returns `None` if there is none.
    pub(super) fn remove_unused_group(&mut self, queue: &str, steady_ms: u64, of: Option<PartyId>) -> Option<()> {
        self.definition.group_expiry?; // idle groups are never removed
        let unused = self.machine.idle_groups(steady_ms).filter(|idle| !idle.has_worked);
        let is_eligible = |idle: &Idle| of.is_none_or(|party| self.group_creators.get(&idle.group) == Some(&party));
        let oldest = unused.filter(is_eligible).min_by_key(|idle| idle.since_ms)?;
        self.end_idle_group(queue, oldest, steady_ms);
        Some(())
    }

    /// Returns true if a party has created its share of the groups.
    pub(super) fn has_share_of_groups(&mut self, party: PartyId) -> bool {
        self.group_creators.retain(|group, _| self.machine.groups().any(|(known, ..)| known == *group));
        let creators =
            self.machine.groups().map(|(group, ..)| self.group_creators.get(&group).copied().unwrap_or_default());
        has_share_of(party, GROUPS_MAX, creators)
    }

    fn end_idle_group(&mut self, queue: &str, idle: Idle, steady_ms: u64) {
        let group = self.machine.groups().find(|(id, ..)| *id == idle.group).map_or("", |(_, name, _)| name);
        let hours = steady_ms.saturating_sub(idle.since_ms) / 3_600_000;
        tracing::info!(queue, group, "The group ends: it has had no consumer for {hours} hours");
        self.remove_group(idle.group, &mut Vec::new());
    }

    /// Removes groups that have had no consumer for too long, and records in the store since when the others have been
    /// idle.
    pub(crate) fn look_at_groups(&mut self, name: &str, queues: &Queues) {
        let now_ms = queues.services.clock.stamp().steady_ms; // steady time, because groups outlive the process
        let expiry_ms = self.definition.group_expiry.map_or(u64::MAX, millis);
        let idle: Vec<Idle> = self.machine.idle_groups(now_ms).collect();
        if self.replicated.is_some() && queues.services.lacks_members() {
            // An absent node may have consumers.
            return idle.into_iter().for_each(|one| self.machine.restore_idle(Idle { since_ms: now_ms, ..one }));
        }
        for one in &idle {
            let idle_ms = now_ms.saturating_sub(one.since_ms);
            if idle_ms >= expiry_ms {
                self.end_idle_group(name, *one, now_ms);
            }
        }
        let Some(kept) = &mut self.kept else { return };
        for (group, id) in &kept.groups {
            let idle = idle.iter().find(|idle| idle.group == *group);
            let is_noted = |idle: &&Idle| now_ms.saturating_sub(idle.since_ms) >= NOTED_MS;
            let value = idle.filter(is_noted).map(|idle| {
                record::IdleRecord { since_steady_ms: idle.since_ms, has_worked: idle.has_worked }.to_bytes()
            });
            let queue = *id;
            let key = record::IDLE.into();
            match value {
                Some(value) if kept.noted.insert(*group) => self.draft.change(Change::Put { queue, key, value }),
                None if kept.noted.remove(group) => self.draft.change(Change::Remove { queue, key }),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use primer_scratch::ScratchDir;

    use crate::{clock::Stamp, node::Node, queue::Queue};

    const HOUR_MS: u64 = 3_600_000;

    /// Advances the clock by `hours`.
    fn later(node: &Node, hours: u64) {
        let now = node.parts.services.clock.stamp();
        node.parts.services.clock.go_on_from(Stamp { steady_ms: now.steady_ms + hours * HOUR_MS, ..now });
    }

    /// Runs the removal and returns the remaining groups.
    fn look(node: &Node, queue: &Queue) -> Vec<String> {
        let shared_queue = node.parts.queues.registry.get(queue.name()).unwrap();
        shared_queue.with(&node.parts.queues, |state, _| state.look_at_groups("jobs", &node.parts.queues));
        queue.info().groups.into_iter().map(|group| group.name).collect()
    }

    async fn take_one(queue: &Queue, group: &str, acknowledges: bool) {
        let mut consumer = queue.group(group).unwrap().consume(1).unwrap();
        let delivery = consumer.next().await.unwrap();
        if acknowledges {
            delivery.ack().unwrap();
        }
    }

    #[tokio::test]
    async fn a_group_ends_when_nobody_has_consumed_in_it_for_as_long_as_the_queue_says() {
        let node = Node::builder().start().await.unwrap();
        let queue = node.queue("jobs").unwrap();
        for _ in 0..3 {
            queue.push("x").await.unwrap();
        }
        take_one(&queue, "looks", false).await;
        take_one(&queue, "works", true).await;
        let here = queue.group("here").unwrap().consume(1).unwrap();
        assert_eq!(look(&node, &queue), ["looks", "works", "here"]);
        later(&node, 30 * 24 - 1);
        assert_eq!(look(&node, &queue), ["looks", "works", "here"]);
        later(&node, 1);
        assert_eq!(look(&node, &queue), ["here"]);
        drop(here);
        look(&node, &queue);
        later(&node, 30 * 24);
        assert!(look(&node, &queue).is_empty());
        assert_eq!(queue.info().messages, 3, "what nobody has had waits for the next who comes");
    }

    #[tokio::test]
    async fn who_only_looked_gives_its_place_to_who_comes_and_who_worked_does_not() {
        let node = Node::builder().start().await.unwrap();
        let queue = node.queue("jobs").unwrap();
        queue.push("x").await.unwrap();
        for number in 0..63 {
            take_one(&queue, &format!("g{number}"), number > 0).await;
        }
        let _new = queue.group("new").unwrap().consume(1).unwrap();
        assert!(queue.info().groups.iter().all(|group| group.name != "g0"));
        assert!(queue.group("newer").is_err());
    }

    #[tokio::test]
    async fn a_restart_does_not_make_a_group_younger() {
        let directory = ScratchDir::new("idle");
        let start = || Node::builder().data_dir(&directory).start();
        for round in 0..3 {
            let node = start().await.unwrap();
            let queue = node.queue("jobs").unwrap();
            if round == 0 {
                queue.push("x").await.unwrap();
                take_one(&queue, "looks", false).await;
            }
            assert_eq!(look(&node, &queue), ["looks"], "{round}");
            later(&node, 11 * 24);
            let is_left = look(&node, &queue).len();
            assert_eq!(is_left, usize::from(round < 2), "{round}");
            queue.push("the time").await.unwrap(); // writes the time as well
            node.shutdown(std::time::Duration::from_secs(1)).await;
        }
    }
}
