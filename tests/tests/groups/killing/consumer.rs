//! A group consumer that acknowledges messages, rejects some, or disconnects with messages in flight.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use primer_harness::raw::Received;
use primer_harness::wire::{self, Ack, Packet, ack_with};
use primer_harness::{Raw, Version};
use primer_random::Random;

use super::RunState;
use super::ledger::Ledger;
use super::publisher::connect;

/// What a consumer does besides acknowledging.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConsumerBehavior {
    Steady,
    /// Drops the connection with messages in flight.
    Dies,
    /// Answers some messages with an error code.
    Fails,
}

#[derive(Debug)]
pub(super) struct Consumer {
    id: &'static str,
    version: Version,
    qos: u8,
    group: &'static str,
    behavior: ConsumerBehavior,
    random: Random,
    /// When the current connection was opened.
    connected_at: Instant,
}

impl Consumer {
    pub(super) fn new(
        id: &'static str,
        version: Version,
        qos: u8,
        group: &'static str,
        behavior: ConsumerBehavior,
        random: Random,
    ) -> Self {
        Self { id, version, qos, group, behavior, random, connected_at: Instant::now() }
    }

    pub(super) fn run(mut self, addr: SocketAddr, run_state: &RunState, ledger: &Ledger) {
        while !run_state.is_drained.load(Ordering::Relaxed) {
            if self.serve(addr, run_state, ledger).is_none() {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }

    /// Drives one connection until it closes.
    fn serve(&mut self, addr: SocketAddr, run_state: &RunState, ledger: &Ledger) -> Option<()> {
        let mut raw = connect(addr, self.version, &wire::connect(self.version, self.id))?;
        self.connected_at = Instant::now();
        let filter = format!("$share/{}/$queue/jobs", self.group);
        raw.try_send(&wire::subscribe(self.version, 1, &[(&filter, self.qos)])).ok()?;
        let mut left = 20 + self.random.below(200);
        while !run_state.is_drained.load(Ordering::Relaxed) {
            let message = match raw.recv_within(Duration::from_millis(100)) {
                Received::Packet(bytes) => match wire::parse(&bytes, self.version.is_v5()) {
                    Packet::Publish(message) => message,
                    Packet::Ack { kind: Ack::Pubrel, pid, .. } => {
                        raw.try_send(&wire::pubcomp(pid)).ok()?;
                        continue;
                    }
                    _ => continue,
                },
                Received::Silence => continue,
                Received::Closed => return None,
            };
            let text = message.text();
            ledger.record_delivery(self.group, &text);
            left -= 1;
            if left == 0 {
                if self.behavior == ConsumerBehavior::Dies {
                    ledger.record_interruption(Some(self.id)); // first, because another consumer gets the messages at once
                    raw.abort();
                    return Some(());
                }
                left = 200;
            }
            self.answer(&mut raw, ledger, message.pid.unwrap_or_default(), message.qos, &text)?;
        }
        Some(())
    }

    fn answer(&mut self, raw: &mut Raw, ledger: &Ledger, pid: u16, qos: u8, text: &str) -> Option<()> {
        let kind = match qos {
            0 => return Some(()),
            1 => Ack::Puback,
            _ => Ack::Pubrec,
        };
        if self.behavior == ConsumerBehavior::Fails && self.random.below(12) == 0 {
            // 0x99 dead-letters the message immediately.
            let reason = if self.random.below(6) == 0 { 0x99 } else { 0x83 };
            return raw.try_send(&ack_with(kind, pid, reason, None)).ok();
        }
        raw.try_send(&if qos == 1 { wire::puback(pid) } else { wire::pubrec(pid) }).ok()?;
        ledger.acked(self.group, self.id, self.connected_at, text);
        Some(())
    }
}
