//! A subscriber that acknowledges messages and remembers unreleased QoS 2 messages across connections. It acknowledges
//! a duplicate of such a message without counting it (section 4.3.3, either method).

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use primer_harness::wire::{self, Ack, Packet, Publish};
use primer_harness::{Client, Version};
use primer_random::Random;

use super::KillRunState;
use super::ledger::Received;
use super::link::{FallibleConnection, RecvOutcome, WaitDeadline, persistent_connect};

/// Time limit for receiving all messages after the last kill.
const FINISH: Duration = Duration::from_secs(60);

/// A subscriber that has received everything stops after this long without a packet.
const QUIET: Duration = Duration::from_millis(400);

/// When a subscriber is connected during the run. All subscribers connect at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SubscriberBehavior {
    Online,
    Offline,
    Intermittent,
}

#[derive(Debug)]
pub(super) struct Subscriber {
    version: Version,
    behavior: SubscriberBehavior,
    random: Random,
    unreleased: HashSet<u16>,
    received: Received,
}

impl Subscriber {
    pub(super) fn new(
        id: &'static str,
        version: Version,
        qos: u8,
        behavior: SubscriberBehavior,
        random: Random,
    ) -> Self {
        Self { version, behavior, random, unreleased: HashSet::new(), received: Received::new(id, qos) }
    }

    /// Creates the session while the broker is known to be running.
    pub(super) fn subscribe(&mut self, addr: SocketAddr) {
        let mut client = Client::open(addr, &persistent_connect(self.version, self.received.id));
        assert_eq!(client.subscribe("kill/+", self.received.qos), self.received.qos);
        client.disconnect();
    }

    /// Receives until all published messages have arrived, then waits a little longer.
    pub(super) fn run(mut self, addr: SocketAddr, run_state: &KillRunState) -> Received {
        let mut deadline = None;
        while !run_state.is_broken() {
            let published = run_state.published.load(Ordering::Relaxed);
            if published > 0 {
                let deadline = deadline.get_or_insert_with(|| WaitDeadline::new(FINISH));
                deadline.check(|| format!("{} has {} of {published}", self.received.id, self.received.distinct()));
            } else if self.behavior != SubscriberBehavior::Online {
                std::thread::sleep(self.random.duration_below(Duration::from_millis(200)));
                if self.behavior == SubscriberBehavior::Offline {
                    continue;
                }
            }
            let Some(mut link) = FallibleConnection::open(addr, &persistent_connect(self.version, self.received.id))
            else {
                std::thread::sleep(Duration::from_millis(5));
                continue;
            };
            assert!(link.session_present, "{} lost its session", self.received.id);
            if self.serve(&mut link, run_state) {
                break;
            }
        }
        self.received
    }

    /// Drives one connection until it closes. Returns true if all messages have arrived or the run has failed.
    fn serve(&mut self, link: &mut FallibleConnection, run_state: &KillRunState) -> bool {
        let stay = WaitDeadline::new(FINISH);
        let mut packets_left =
            if self.behavior == SubscriberBehavior::Intermittent { 1 + self.random.below(300) } else { u64::MAX };
        loop {
            let published = run_state.published.load(Ordering::Relaxed);
            let packet = match link.recv(QUIET) {
                RecvOutcome::Packet(packet) => packet,
                RecvOutcome::End => return false,
                RecvOutcome::Nothing if published > 0 && self.received.distinct() >= published => return true,
                RecvOutcome::Nothing if run_state.is_broken() => return true,
                RecvOutcome::Nothing => {
                    // Nothing is arriving: either the publishers are idle or a message is stuck.
                    stay.check(|| format!("{} has {} of {published}", self.received.id, self.received.distinct()));
                    continue;
                }
            };
            if !self.take(link, packet) {
                return false;
            }
            packets_left -= 1;
            if packets_left == 0 && published == 0 {
                return false; // closes without a DISCONNECT
            }
            packets_left = packets_left.max(1);
        }
    }

    fn take(&mut self, link: &mut FallibleConnection, packet: Packet) -> bool {
        match packet {
            Packet::Publish(message) => self.handle_publish(link, &message),
            Packet::Ack { kind: Ack::Pubrel, pid, reason, .. } => {
                assert_eq!(reason, 0, "PUBREL to {}", self.received.id);
                self.unreleased.remove(&pid);
                link.send(&wire::pubcomp(pid))
            }
            Packet::Disconnect { .. } => false,
            other => panic!("{} received {other:02x?}", self.received.id),
        }
    }

    fn handle_publish(&mut self, link: &mut FallibleConnection, message: &Publish) -> bool {
        let pid = message.pid.unwrap_or_default();
        if message.qos == 1 {
            self.received.add(message);
            return link.send(&wire::puback(pid));
        }
        assert_eq!(message.qos, 2, "{}", self.received.id);
        if self.unreleased.insert(pid) {
            self.received.add(message);
        } else {
            assert!(message.dup, "{}: packet identifier {pid} was reused before release", self.received.id);
        }
        link.send(&wire::pubrec(pid))
    }
}
