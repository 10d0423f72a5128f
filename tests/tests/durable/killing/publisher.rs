//! A publisher that numbers its messages and keeps them until they are acknowledged. After reconnecting, it first
//! resends unacknowledged packets in order [MQTT-4.4.0-1] [MQTT-4.6.0-1], sending PUBREL instead if the PUBREC had
//! arrived.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use primer_harness::Version;
use primer_harness::wire::{self, Ack, Packet};

use super::KillRunState;
use super::ledger::payload_of;
use super::link::{FallibleConnection, RecvOutcome, WaitDeadline, persistent_connect};

/// Maximum number of messages in flight.
const WINDOW: usize = 12;

/// Pause after each batch. The broker reads the offline clients' backlog on every start, and debug builds are slow.
const BATCH_PAUSE: Duration = Duration::from_millis(35);

/// How long to wait for acknowledgments before sending more messages.
const ACK_WAIT: Duration = Duration::from_millis(4);

/// Time limit for receiving all acknowledgments after the last kill.
const FINISH: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Publisher {
    id: &'static str,
    version: Version,
    qos: u8,
    next: u64,
    last_pid: u16,
    /// Packet identifiers and numbers of the messages that are neither acknowledged nor rejected, in send order.
    in_flight: VecDeque<(u16, u64)>,
    /// Messages that the broker rejected while shutting down. They are published again.
    refused: BTreeSet<u64>,
    late: BTreeSet<u64>,
    /// Packet identifiers that have received PUBREC but not PUBCOMP, in PUBREC order.
    released: VecDeque<u16>,
    acknowledged: BTreeSet<u64>,
    was_connected: bool,
    connections: u64,
    resent: u64,
}

/// A publisher's result. Every message numbered below `count` was acknowledged.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) id: &'static str,
    pub(super) qos: u8,
    pub(super) count: u64,
    pub(super) connections: u64,
    /// Number of resent packets.
    pub(super) resent: u64,
    /// Messages that were rejected at some point. Later messages may have overtaken their retry.
    pub(super) late: BTreeSet<u64>,
}

impl Publisher {
    pub(super) fn new(id: &'static str, version: Version, qos: u8) -> Self {
        Self {
            id,
            version,
            qos,
            next: 0,
            last_pid: 0,
            in_flight: VecDeque::new(),
            refused: BTreeSet::new(),
            late: BTreeSet::new(),
            released: VecDeque::new(),
            acknowledged: BTreeSet::new(),
            was_connected: false,
            connections: 0,
            resent: 0,
        }
    }

    /// Publishes until the run is over and everything has been acknowledged.
    pub(super) fn run(mut self, addr: SocketAddr, run_state: &KillRunState) -> Sent {
        let mut deadline = None;
        while !self.is_done(run_state) && !run_state.is_broken() {
            if run_state.is_over.load(Ordering::Relaxed) {
                deadline.get_or_insert_with(|| WaitDeadline::new(FINISH)).check(|| format!("not done: {self:?}"));
            }
            match FallibleConnection::open(addr, &persistent_connect(self.version, self.id)) {
                Some(mut link) => self.serve(&mut link, run_state),
                None => std::thread::sleep(Duration::from_millis(5)),
            }
        }
        assert_eq!(self.acknowledged.len() as u64, self.next, "{}", self.id);
        let Self { id, qos, next: count, connections, resent, late, .. } = self;
        Sent { id, qos, count, connections, resent, late }
    }

    fn is_done(&self, run_state: &KillRunState) -> bool {
        run_state.is_over.load(Ordering::Relaxed)
            && self.in_flight.is_empty()
            && self.released.is_empty()
            && self.refused.is_empty()
    }

    /// Drives one connection until it closes.
    fn serve(&mut self, link: &mut FallibleConnection, run_state: &KillRunState) {
        assert!(link.session_present || !self.was_connected, "{} lost its session", self.id);
        self.was_connected = true;
        self.connections += 1;
        if !self.resend_unacked(link) {
            return;
        }
        let deadline = WaitDeadline::new(FINISH);
        while !self.is_done(run_state) && !run_state.is_broken() {
            if !self.send_new(link, run_state) || !self.process_acks(link) {
                return;
            }
            std::thread::sleep(BATCH_PAUSE);
            if self.in_flight.len() >= WINDOW {
                deadline.check(|| format!("{} waits for its acknowledgements: {self:?}", self.id));
            }
        }
    }

    fn resend_unacked(&mut self, link: &mut FallibleConnection) -> bool {
        self.resent += (self.released.len() + self.in_flight.len()) as u64;
        let releases = self.released.iter().map(|pid| wire::pubrel(*pid));
        let publishes = self.in_flight.iter().map(|(pid, number)| self.packet(*pid, *number).dup().build());
        let all: Vec<u8> = releases.chain(publishes).flatten().collect();
        all.is_empty() || link.send(&all)
    }

    fn packet(&self, pid: u16, number: u64) -> wire::Publish {
        wire::publish(self.version, &format!("kill/{}", self.id), &payload_of(number)).qos(self.qos, pid)
    }

    fn send_new(&mut self, link: &mut FallibleConnection, run_state: &KillRunState) -> bool {
        while self.in_flight.len() < WINDOW {
            let number = match self.refused.pop_first() {
                Some(number) => number,
                None if run_state.is_over.load(Ordering::Relaxed) => return true,
                None => {
                    self.next += 1;
                    self.next - 1
                }
            };
            let pid = self.free_pid();
            self.in_flight.push_back((pid, number));
            if !link.send(&self.packet(pid, number).build()) {
                return false;
            }
        }
        true
    }

    fn free_pid(&mut self) -> u16 {
        loop {
            self.last_pid = self.last_pid.checked_add(1).unwrap_or(1);
            let pid = self.last_pid;
            if !self.released.contains(&pid) && self.in_flight.iter().all(|(used, _)| *used != pid) {
                return pid;
            }
        }
    }

    /// Processes the available acknowledgments. Returns true if the connection is still open.
    fn process_acks(&mut self, link: &mut FallibleConnection) -> bool {
        loop {
            match link.recv(ACK_WAIT) {
                RecvOutcome::Nothing => return true,
                RecvOutcome::End | RecvOutcome::Packet(Packet::Disconnect { .. }) => return false,
                RecvOutcome::Packet(Packet::Ack { kind, pid, reason, .. }) => {
                    if !self.take(link, kind, pid, reason) {
                        return false;
                    }
                }
                RecvOutcome::Packet(other) => panic!("{} received {other:02x?}", self.id),
            }
            if self.in_flight.len() < WINDOW / 2 {
                return true;
            }
        }
    }

    fn take(&mut self, link: &mut FallibleConnection, kind: Ack, pid: u16, reason: u8) -> bool {
        if kind == Ack::Pubcomp {
            // 0x92 means that the broker had already completed the exchange, but its response was lost.
            assert!(matches!(reason, 0 | 0x92), "{} PUBCOMP {reason:#04x}", self.id);
            self.released.retain(|released| *released != pid);
            return true;
        }
        let wanted = if self.qos == 1 { Ack::Puback } else { Ack::Pubrec };
        assert_eq!(kind, wanted, "{}", self.id);
        let Some(at) = self.in_flight.iter().position(|(used, _)| *used == pid) else {
            panic!("{} received {kind:?} for unknown packet identifier {pid}", self.id);
        };
        let Some((_, number)) = self.in_flight.remove(at) else { return true };
        if reason >= 0x80 {
            assert_eq!(reason, 0x83, "{} was rejected for a reason other than shutdown", self.id);
            self.refused.insert(number);
            self.late.insert(number);
            return true;
        }
        self.acknowledged.insert(number);
        if self.qos == 1 {
            return true;
        }
        self.released.push_back(pid);
        link.send(&wire::pubrel(pid))
    }
}
