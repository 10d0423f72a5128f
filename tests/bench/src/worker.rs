//! A mio-based worker thread that owns the sockets and the clock for its share of the clients.
//!
//! Each round connects clients, sends due messages, waits, reads, resumes publishers and writes. All MQTT logic lives
//! in `client`.

mod socket;

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use mio::{Events, Interest, Poll, Token};

use self::socket::ClientSlot;
use crate::{
    client::Client,
    clock::{Clock, timer::Timer},
    limits::{CATCH_UP_MAX, CONNECTING_MAX, DUE_PER_ROUND_MAX, READ_BYTES, ROUND_MAX, UNREAD_BYTES_MAX},
    pace::Pace,
    shared::{Phase, Shared},
    stage::{RunContext, ns},
    tally::Tally,
    transport::{Stream, Tls},
};

pub(crate) struct Worker {
    index: usize,
    poll: Poll,
    timer: Timer,
    slots: Vec<ClientSlot>,
    /// Client indexes, in wave order.
    to_connect: std::vec::IntoIter<usize>,
    next_to_connect: Option<usize>,
    connecting: usize,
    publishers: Vec<usize>,
    dirty: Vec<usize>,
    more: Vec<usize>,
    scratch: Vec<u8>,
    tally: Tally,
    shared: Arc<Shared>,
    pace: Option<Pace>,
    phase: Phase,
    /// Deadline, after the load ends, at which publishers abandon late messages.
    give_up_ns: u64,
    next_ping_ns: u64,
    address: SocketAddr,
    subscriber_port: Option<u16>,
    tls: Option<Tls>,
    clock: Clock,
}

/// A worker's results.
#[derive(Debug)]
pub(crate) struct Done {
    pub(crate) tally: Tally,
    pub(crate) clients: Vec<Client>,
}

const WAKE: Token = Token(usize::MAX);
const TIMER: Token = Token(usize::MAX - 1);

impl Worker {
    pub(crate) fn new(
        index: usize,
        clients: Vec<Client>,
        tally: Tally,
        pace: Option<Pace>,
        shared: &Arc<Shared>,
        context: &RunContext<'_>,
    ) -> io::Result<Self> {
        let poll = Poll::new()?;
        shared.mailbox(index).open(mio::Waker::new(poll.registry(), WAKE)?);
        let timer = Timer::new(poll.registry(), TIMER)?;
        let publishers = (0..clients.len()).filter(|at| clients[*at].publishing.is_some()).collect();
        let mut order: Vec<usize> = (0..clients.len()).collect();
        order.sort_by_key(|at| clients[*at].plan.wave);
        let mut to_connect = order.into_iter();
        let next_to_connect = to_connect.next();
        Ok(Self {
            index,
            poll,
            timer,
            slots: clients.into_iter().map(ClientSlot::new).collect(),
            to_connect,
            next_to_connect,
            connecting: 0,
            publishers,
            dirty: Vec::new(),
            more: Vec::new(),
            scratch: vec![0; READ_BYTES],
            tally,
            pace,
            phase: Phase::Connect,
            give_up_ns: 0,
            next_ping_ns: 0,
            address: shared.address,
            subscriber_port: context.subscriber_port,
            tls: context.tls.clone(),
            clock: shared.clock,
            shared: Arc::clone(shared),
        })
    }

    /// Runs until the coordinator ends the stage.
    pub(crate) fn run(mut self) -> io::Result<Done> {
        let mut events = Events::with_capacity(1024);
        loop {
            let now_ns = self.clock.now_ns();
            self.follow_phase(now_ns);
            if self.phase == Phase::End {
                break;
            }
            self.connect_some(now_ns)?;
            self.send_due(now_ns)?;
            self.flush_dirty(now_ns);
            self.report();
            let is_idle = self.more.is_empty() && self.dirty.is_empty();
            let timeout = self.timer.poll_timeout(if is_idle { ROUND_MAX } else { Duration::ZERO });
            match self.poll.poll(&mut events, Some(timeout)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => other?,
            }
            for at in std::mem::take(&mut self.more) {
                self.slots[at].has_more = false;
                self.read(at);
            }
            for event in &events {
                self.on_event(event);
            }
            self.resume();
        }
        self.disconnect_all_clients();
        self.report();
        Ok(Done { tally: self.tally, clients: self.slots.into_iter().map(|slot| slot.client).collect() })
    }

    fn follow_phase(&mut self, now_ns: u64) {
        let phase = self.shared.phase();
        if self.phase == Phase::Drain && phase == Phase::End {
            // On a busy machine, the stage may end first. Anything still due must count as unsent.
            self.give_up_ns = now_ns;
            self.drain(now_ns);
        }
        if phase != self.phase {
            self.phase = phase;
            match phase {
                Phase::Load => self.begin_load(now_ns),
                Phase::Drain => self.give_up_ns = now_ns.saturating_add(ns(CATCH_UP_MAX)),
                Phase::Connect | Phase::End => {}
            }
        }
        if self.phase == Phase::Drain {
            self.drain(now_ns);
        }
        if now_ns >= self.next_ping_ns {
            self.next_ping_ns = now_ns + 250_000_000;
            self.keep_alive(now_ns);
        }
    }

    fn begin_load(&mut self, now_ns: u64) {
        let (from_ns, to_ns) = self.shared.measured();
        self.tally.latencies.measure(from_ns, to_ns);
        self.tally.acknowledgements.measure(from_ns, to_ns);
        if let Some(pace) = &mut self.pace {
            pace.begin(now_ns);
        } else {
            (0..self.publishers.len()).for_each(|n| self.produce(self.publishers[n], now_ns));
        }
    }

    /// Ends the load. Late messages are sent for a limited time; then each publisher sends a final PINGREQ, which
    /// confirms that the broker has processed all publishes.
    fn drain(&mut self, now_ns: u64) {
        let is_over = now_ns >= self.give_up_ns;
        let load_end_ns = self.shared.measured().1;
        if let Some(pace) = &self.pace {
            let missed = pace.missed(load_end_ns);
            if missed > 0 && !is_over {
                return; // `send_due` continues
            }
            self.tally.unsent = self.tally.unsent.saturating_add(missed);
            self.pace = None;
        }
        for n in 0..self.publishers.len() {
            let at = self.publishers[n];
            let ClientSlot { client, failed, .. } = &mut self.slots[at];
            let Some(publishing) = client.publishing.as_mut().filter(|_| !*failed) else { continue };
            if (is_over || !publishing.is_late()) && publishing.begin_final_ping(&mut self.tally) {
                client.ping();
                self.mark(at);
            }
        }
    }

    fn keep_alive(&mut self, now_ns: u64) {
        for at in 0..self.slots.len() {
            let slot = &mut self.slots[at];
            let Some(idle_ns) = slot.client.ping_after_ns() else { continue };
            let is_idle = slot.client.out.is_empty() && now_ns > slot.written_at_ns.saturating_add(idle_ns);
            if is_idle && slot.client.is_ready() && slot.stream.is_some() {
                slot.client.ping();
                self.mark(at);
            }
        }
    }

    fn address_for(&self, at: usize) -> SocketAddr {
        let mut address = self.address;
        if let Some(port) = self.subscriber_port.filter(|_| self.slots[at].client.publishing.is_none()) {
            address.set_port(port);
        }
        address
    }

    fn connect_some(&mut self, now_ns: u64) -> io::Result<()> {
        while let Some(at) = self.next_to_connect {
            let address = self.address_for(at);
            let slot = &mut self.slots[at];
            if self.connecting >= CONNECTING_MAX || !self.shared.may_connect(slot.client.plan.wave, now_ns) {
                return Ok(());
            }
            self.next_to_connect = self.to_connect.next();
            match Stream::connect(address, self.tls.as_ref()) {
                Ok(mut stream) => {
                    self.poll.registry().register(
                        stream.socket(),
                        Token(at),
                        Interest::READABLE | Interest::WRITABLE,
                    )?;
                    slot.stream = Some(stream);
                    slot.client.connect();
                    slot.is_blocked = true; // until the socket is connected
                    slot.is_connecting = true;
                    self.connecting += 1;
                }
                Err(error) => self.fail_io(at, "connect to", &error),
            }
        }
        Ok(())
    }

    /// Open loop: sends due messages and arms the timer for the next one. The number per round is capped, so that a
    /// rate beyond the machine's capacity does not starve the sockets.
    fn send_due(&mut self, now_ns: u64) -> io::Result<()> {
        let until_ns = match self.phase {
            Phase::Load => now_ns,
            Phase::Drain => now_ns.min(self.shared.measured().1.saturating_sub(1)),
            Phase::Connect | Phase::End => return Ok(()),
        };
        let Some(mut pace) = self.pace.take() else { return Ok(()) };
        for _ in 0..DUE_PER_ROUND_MAX {
            let Some((turn, due_ns)) = pace.next_due(until_ns) else { break };
            let at = self.publishers[turn % self.publishers.len()];
            let ClientSlot { client, failed, .. } = &mut self.slots[at];
            if let Some(publishing) = client.publishing.as_mut().filter(|_| !*failed) {
                publishing.due(due_ns, &mut client.out, &mut self.tally);
                self.mark(at);
            } else {
                self.tally.unsent += 1;
            }
        }
        self.timer.arm(pace.next_ns().saturating_sub(now_ns))?;
        self.pace = Some(pace);
        Ok(())
    }

    fn after_read(&mut self, at: usize, now_ns: u64) {
        let slot = &mut self.slots[at];
        if slot.client.is_ready() && !slot.counted_ready {
            slot.counted_ready = true;
            slot.is_connecting = false;
            self.connecting -= 1;
            self.shared.record_client_ready(slot.client.plan.wave, now_ns);
        }
        if slot.client.publishing.is_none() && slot.client.out.len() - slot.written > UNREAD_BYTES_MAX {
            return self.fail(at, "the broker stopped reading acknowledgments");
        }
        self.produce(at, now_ns);
        self.mark(at);
    }

    fn produce(&mut self, at: usize, now_ns: u64) {
        let slot = &mut self.slots[at];
        if slot.failed || slot.stream.is_none() {
            return;
        }
        let Client { publishing: Some(publishing), out, .. } = &mut slot.client else { return };
        if publishing.is_late() {
            publishing.catch_up(out, &mut self.tally); // in an open loop, until late messages are given up
        } else if self.phase == Phase::Load && self.pace.is_none() {
            publishing.produce(now_ns, out, &mut self.tally);
        }
        self.mark(at);
    }

    fn mark(&mut self, at: usize) {
        let slot = &mut self.slots[at];
        if !slot.is_dirty && slot.has_output() {
            slot.is_dirty = true;
            self.dirty.push(at);
        }
    }

    /// Resumes publishers whose window has reopened, on this worker or any other.
    fn resume(&mut self) {
        let now_ns = self.clock.now_ns();
        for (worker, at) in std::mem::take(&mut self.tally.resumed) {
            if worker == self.index {
                self.go_on(at, now_ns);
            } else {
                self.shared.mailbox(worker).put(at);
            }
        }
        for at in self.shared.mailbox(self.index).take() {
            self.go_on(at, now_ns);
        }
        self.shared.wake_marked(self.index);
    }

    fn go_on(&mut self, at: usize, now_ns: u64) {
        if let Some(publishing) = &mut self.slots[at].client.publishing {
            publishing.go_on();
        }
        self.produce(at, now_ns);
    }

    fn flush_dirty(&mut self, now_ns: u64) {
        // Publishers without a window take turns sending for as long as their sockets accept data.
        for at in std::mem::take(&mut self.dirty) {
            self.slots[at].is_dirty = false;
            self.flush(at, now_ns);
            if self.slots[at].client.out.is_empty() {
                self.produce(at, now_ns);
            }
        }
    }

    fn disconnect_all_clients(&mut self) {
        for at in 0..self.slots.len() {
            if self.slots[at].stream.is_some() {
                self.slots[at].client.disconnect();
                self.flush(at, 0);
            }
        }
    }

    fn report(&self) {
        let totals = self.shared.totals(self.index);
        totals.sent.store(self.tally.sent, Ordering::Relaxed);
        totals.acknowledged.store(self.tally.acknowledged, Ordering::Relaxed);
        totals.refused.store(self.tally.refused, Ordering::Relaxed);
        totals.received.store(self.tally.received, Ordering::Relaxed);
        totals.drained.store(self.tally.drained, Ordering::Relaxed);
    }
}
