//! One server, one client and the connection between them, driven by random events.

use primer_random::Random;

use super::{
    client::Client,
    ledger::Ledger,
    plan::Plan,
    server::Server,
    tally::{Event, Tally},
};
/// Maximum number of steps for an uninterrupted run to become idle.
const CALM_STEPS_MAX: usize = 2_000;

/// Bytes in transit on the connection.
#[derive(Default)]
struct Wire {
    number: u32,
    is_connected: bool,
    up: Vec<u8>,
    down: Vec<u8>,
}

/// State of one run.
struct World {
    plan: Plan,
    random: Random,
    server: Server,
    client: Client,
    wire: Wire,
    ledger: Ledger,
    /// All bytes written by both sides, in order.
    trace: Vec<u8>,
}

/// Runs one seed. Returns all bytes written and the event counts.
pub(super) fn run(seed: u64) -> (Vec<u8>, Tally) {
    let mut random = Random::new(seed);
    let plan = Plan::new(&mut random);
    let mut world = World {
        server: Server::new(&plan),
        client: Client::new(&plan),
        wire: Wire::default(),
        ledger: Ledger::new(plan.version),
        trace: Vec::new(),
        plan,
        random,
    };
    for _ in 0..world.plan.steps {
        world.step();
        world.carry();
    }
    world.run_until_idle();
    world.ledger.settle();
    (world.trace, world.ledger.tally)
}

impl World {
    fn step(&mut self) {
        let Self { plan, random, server, client, ledger, .. } = self;
        if random.index(1000) < plan.cut_permille {
            return self.cut();
        }
        match random.index(22) {
            0..2 => server.push(random, ledger),
            2..5 => client.send(true, plan, random, ledger),
            5..9 => self.deliver_up(),
            9..13 => self.deliver_down(),
            13..16 => client.answer(plan, random),
            16 => self.decide(self.plan.refused_percent),
            17 => server.pump(1 + random.index(3), ledger),
            18 => self.notice(),
            _ => self.connect(),
        }
    }

    /// Connects the client if it is disconnected.
    fn connect(&mut self) {
        if !self.client.is_down() {
            return;
        }
        let number = self.wire.number + 1;
        self.wire = Wire { number, is_connected: true, ..Wire::default() };
        self.server.drop_inbox();
        let clean_start = self.random.chance(self.plan.clean_percent);
        self.client.connect(clean_start, &self.plan, &mut self.random, &mut self.ledger);
    }

    /// Breaks the connection. The client notices immediately and the server later; bytes in transit are lost.
    fn cut(&mut self) {
        if !self.client.is_down() {
            self.ledger.tally.count(Event::Cut);
            self.client.lose(&self.plan, &mut self.ledger);
            self.wire.is_connected = false;
        }
    }

    /// Lets the server notice that the connection is broken.
    fn notice(&mut self) {
        if !self.wire.is_connected {
            self.server.detach(&mut self.ledger);
        }
    }

    fn deliver_up(&mut self) {
        if self.wire.is_connected {
            let len = self.random.index(self.wire.up.len() + 1);
            let bytes: Vec<u8> = self.wire.up.drain(..len).collect();
            self.server.receive_bytes(&bytes, self.wire.number, &self.plan, &mut self.ledger);
            self.server.pump(self.random.index(3), &mut self.ledger);
        }
    }

    fn deliver_down(&mut self) {
        if self.wire.is_connected {
            let len = self.random.index(self.wire.down.len() + 1);
            let bytes: Vec<u8> = self.wire.down.drain(..len).collect();
            self.client.receive_bytes(&bytes, &self.plan, &mut self.random, &mut self.ledger);
        }
    }

    /// Commits or rejects a publish. A rejection that 3.x cannot express closes the connection.
    fn decide(&mut self, refused_percent: usize) {
        if self.server.decide(&mut self.random, refused_percent, &mut self.ledger) {
            self.carry();
            self.server.detach(&mut self.ledger);
            self.cut();
        }
    }

    /// Moves both sides' output onto the connection.
    fn carry(&mut self) {
        let down = std::mem::take(&mut self.server.out);
        let up = std::mem::take(&mut self.client.out);
        for (direction, bytes) in [(b'<', &down), (b'>', &up)] {
            if !bytes.is_empty() {
                self.trace.push(direction);
                self.trace.extend_from_slice(bytes);
            }
        }
        if self.wire.is_connected {
            self.wire.up.extend_from_slice(&up);
            if self.server.attached() == Some(self.wire.number) {
                self.wire.down.extend_from_slice(&down);
            }
        }
    }

    /// Runs without interruptions, rejections or new messages until every open exchange has completed.
    fn run_until_idle(&mut self) {
        self.plan.small_percent = 0;
        self.plan.rejected_percent = 0;
        for _ in 0..CALM_STEPS_MAX {
            if self.client.is_idle() && self.server.is_idle() && self.wire.up.is_empty() && self.wire.down.is_empty() {
                return;
            }
            if !self.wire.is_connected {
                self.notice();
                self.connect();
            }
            self.client.send(false, &self.plan, &mut self.random, &mut self.ledger);
            self.client.answer(&self.plan, &mut self.random);
            self.decide(0);
            self.carry();
            self.deliver_up();
            self.server.pump(8, &mut self.ledger);
            self.carry();
            self.deliver_down();
        }
        panic!("the simulation never became idle");
    }
}
