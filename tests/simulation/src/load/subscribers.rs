//! Clients that must receive the numbered messages. Each subscribes once, before the first fault.

use std::{collections::BTreeSet, ops::RangeInclusive};

use primer::frontend::cluster::LOST_MS;
use primer_harness::wire::{self, Connect, Version};

use super::{
    client::{Client, Event},
    numbers::{Number, parse_message_number},
};
use crate::{
    rng::Rng,
    schedule::Workload,
    world::{REMOTE, SECOND, World, software::NUMBERED},
};

/// Share group whose members must collectively receive every message.
pub(crate) const GROUP: &str = "$share/g/n/#";

const LOG_GROUP: &str = "$share/analysts/$log/history";

/// Session expiry for [`ConnectionPattern::Brief`], in seconds.
const BRIEF_EXPIRY_S: u32 = 5;

/// A subscriber's connection behavior.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionPattern {
    /// Switches nodes after this many steps on average.
    Moves(u64),
    /// Always returns to its first node.
    Stays,
    /// Stays offline until the end, so its messages must survive every fault.
    Away,
    /// Has a session expiry of 5 s, and reconnects only if redirected to another node.
    Brief,
    /// Connects to the broker at the far end of the bridge.
    Remote,
}

#[derive(Debug)]
pub(crate) struct Role {
    pub(crate) name: &'static str,
    pub(crate) workload: Workload,
    pub(crate) filter: &'static str,
    qos: u8,
    pub(crate) pattern: ConnectionPattern,
}

const ROLES: [Role; 13] = [
    Role {
        name: "hopper",
        workload: Workload::Sessions,
        filter: NUMBERED,
        qos: 1,
        pattern: ConnectionPattern::Moves(SECOND),
    },
    Role {
        name: "exact",
        workload: Workload::Sessions,
        filter: NUMBERED,
        qos: 2,
        pattern: ConnectionPattern::Moves(5 * SECOND),
    },
    Role {
        name: "resident",
        workload: Workload::Sessions,
        filter: NUMBERED,
        qos: 1,
        pattern: ConnectionPattern::Stays,
    },
    Role { name: "sleeper", workload: Workload::Sessions, filter: NUMBERED, qos: 1, pattern: ConnectionPattern::Away },
    Role {
        name: "brief",
        workload: Workload::BriefSession,
        filter: NUMBERED,
        qos: 1,
        pattern: ConnectionPattern::Brief,
    },
    Role {
        name: "member1",
        workload: Workload::Sessions,
        filter: GROUP,
        qos: 1,
        pattern: ConnectionPattern::Moves(2 * SECOND),
    },
    Role {
        name: "member2",
        workload: Workload::Sessions,
        filter: GROUP,
        qos: 1,
        pattern: ConnectionPattern::Moves(5 * SECOND),
    },
    Role {
        name: "worker",
        workload: Workload::Queues,
        filter: "$queue/jobs",
        qos: 1,
        pattern: ConnectionPattern::Moves(2 * SECOND),
    },
    Role {
        name: "archivist",
        workload: Workload::Queues,
        filter: "$queue/archive",
        qos: 1,
        pattern: ConnectionPattern::Away,
    },
    Role {
        name: "follower",
        workload: Workload::Log,
        filter: "$log/history",
        qos: 1,
        pattern: ConnectionPattern::Stays,
    },
    Role {
        name: "analyst",
        workload: Workload::Log,
        filter: LOG_GROUP,
        qos: 1,
        pattern: ConnectionPattern::Moves(5 * SECOND),
    },
    Role {
        name: "auditor",
        workload: Workload::Rule,
        filter: "$queue/ruled",
        qos: 1,
        pattern: ConnectionPattern::Stays,
    },
    Role { name: "cloud", workload: Workload::Bridge, filter: NUMBERED, qos: 1, pattern: ConnectionPattern::Remote },
];

pub(crate) fn persistent(id: &str) -> Connect {
    wire::connect(Version::V5, id).clean(false).session_expiry(3600)
}

/// A switch to another node, or a return to a node that was down long enough for others to take over the session.
pub(crate) struct Move {
    pub(crate) is_return: bool,
    pub(crate) node: usize,
    /// Steps from the first CONNECT to the first CONNACK. The client may have dialed again in between.
    pub(crate) steps: RangeInclusive<u64>,
    is_answered: bool,
    /// Number of messages that arrived before the move.
    pub(crate) arrivals: usize,
}

pub(crate) struct Subscriber {
    pub(crate) role: &'static Role,
    pub(crate) client: Client,
    /// Message numbers in order of first arrival.
    pub(crate) arrivals: Vec<Number>,
    pub(crate) got: BTreeSet<Number>,
    /// Node and step at which a CONNACK reported no session, even though it could not have expired.
    pub(crate) lost_sessions: Vec<(usize, u64)>,
    pub(crate) moves: Vec<Move>,
    /// Step at which the broker last closed the connection.
    closed_at: Option<u64>,
    /// Node and step of the first such close.
    pub(crate) first_close: Option<(usize, u64)>,
    pub(crate) interrupted: Vec<Interrupted>,
    repetitions_at_qos_2: usize,
}

/// A QoS 2 message whose PUBLISH had arrived but whose PUBREL had not when the connection closed.
pub(crate) struct Interrupted {
    pub(crate) number: Number,
    pub(crate) node: usize,
    pub(crate) step: u64,
}

impl Subscriber {
    fn subscribe(world: &mut World, role: &'static Role, node: usize) -> Self {
        let connect = persistent(role.name);
        let connect = if role.pattern == ConnectionPattern::Brief {
            wire::connect(Version::V5, role.name).session_expiry(BRIEF_EXPIRY_S)
        } else {
            connect
        };
        let mut client = Client::default();
        client.dial(world, node, connect);
        client.send(&wire::subscribe(Version::V5, 1, &[(role.filter, role.qos)]));
        world.until("a SUBACK", |world| {
            matches!(client.poll(world.steps), Some(Event::Answer { is_success: true, .. })).then_some(())
        });
        if role.pattern == ConnectionPattern::Away {
            client.hang_up();
        }
        Self {
            role,
            client,
            arrivals: Vec::new(),
            got: BTreeSet::new(),
            lost_sessions: Vec::new(),
            moves: Vec::new(),
            closed_at: None,
            first_close: None,
            interrupted: Vec::new(),
            repetitions_at_qos_2: 0,
        }
    }

    fn reconnect(&mut self, world: &World, node: usize) {
        let is_return = node == self.client.node;
        let was_taken_over =
            self.closed_at.is_some_and(|closed_at| world.steps >= closed_at + LOST_MS * SECOND / 1_000);
        // An offline subscriber received nothing from its first node.
        if (!is_return || was_taken_over) && self.role.pattern != ConnectionPattern::Away {
            let steps = world.steps..=world.steps;
            self.moves.push(Move { is_return, node, steps, is_answered: false, arrivals: self.arrivals.len() });
        }
        if self.client.is_connected() {
            self.record_interrupted(world.steps);
        }
        self.client.dial(world, node, persistent(self.role.name));
    }

    fn record_interrupted(&mut self, step: u64) {
        let node = self.client.node;
        let numbers = self.client.unreleased().map(|message| parse_message_number(&message.payload));
        self.interrupted.extend(numbers.map(|number| Interrupted { number, node, step }));
    }

    /// Returns true if a brief session has been without a connection for its whole expiry interval.
    fn has_expired(&self, now: u64) -> bool {
        // The client notices the end of a connection one step after the broker.
        let expires_at = |(_, closed_at)| closed_at - 1 + u64::from(BRIEF_EXPIRY_S) * SECOND;
        let has_resumed = self.moves.iter().any(|moved| moved.is_answered);
        let is_late = self.first_close.map(expires_at).is_some_and(|step| now >= step);
        self.role.pattern == ConnectionPattern::Brief && !has_resumed && is_late
    }

    fn receive(&mut self, now: u64) {
        while let Some(event) = self.client.poll(now) {
            match event {
                Event::Connected { session_present: false } if self.has_expired(now) => {}
                Event::Connected { session_present: false } => {
                    self.lost_sessions.push((self.client.node, now));
                }
                Event::Connected { session_present: true } => {
                    if let Some(last) = self.moves.last_mut().filter(|last| !last.is_answered) {
                        last.steps = *last.steps.start()..=now;
                        last.is_answered = true;
                    }
                }
                Event::Message(message) => {
                    let number = parse_message_number(&message.payload);
                    if self.got.insert(number) {
                        self.arrivals.push(number);
                    } else if message.qos == 2 {
                        self.repetitions_at_qos_2 += 1;
                    }
                }
                Event::Closed => {
                    self.closed_at = Some(now);
                    self.first_close.get_or_insert((self.client.node, now));
                    self.record_interrupted(now);
                }
                Event::Answer { .. } => {}
            }
        }
    }
}

pub(crate) struct Subscribers {
    rng: Rng,
    pub(crate) all: Vec<Subscriber>,
}

impl Subscribers {
    pub(crate) fn begin(world: &mut World) -> Self {
        let mut all = Vec::new();
        for role in &ROLES {
            if world.has(role.workload) {
                let node = Rng::new(world.seed, role.name).index(world.machines.len());
                all.push(Subscriber::subscribe(
                    world,
                    role,
                    if role.pattern == ConnectionPattern::Remote { REMOTE } else { node },
                ));
            }
        }
        Self { rng: Rng::new(world.seed, "subscribers"), all }
    }

    pub(crate) fn act(&mut self, world: &World) {
        for subscriber in &mut self.all {
            let is_back = subscriber.client.is_idle() && self.rng.one_in(SECOND / 5);
            match subscriber.role.pattern {
                ConnectionPattern::Moves(stay) if is_back || self.rng.one_in(stay) => {
                    subscriber.reconnect(world, self.rng.index(world.machines.len()));
                }
                ConnectionPattern::Brief if subscriber.client.is_idle() && subscriber.client.was_redirected => {
                    subscriber.reconnect(world, (subscriber.client.node + 1) % world.machines.len());
                }
                ConnectionPattern::Stays if is_back => subscriber.reconnect(world, subscriber.client.node),
                _ => {}
            }
        }
    }

    /// Reconnects all disconnected subscribers once the cluster is whole.
    pub(crate) fn reconnect_all(&mut self, world: &World) {
        if !world.is_fully_connected() {
            return;
        }
        let running = world.running();
        let may_return = |subscriber: &&mut Subscriber| {
            subscriber.client.was_redirected
                || !matches!(subscriber.role.pattern, ConnectionPattern::Brief | ConnectionPattern::Remote)
        };
        for subscriber in self.all.iter_mut().filter(may_return).filter(|subscriber| subscriber.client.is_idle()) {
            let last = subscriber.client.node;
            let stays = subscriber.role.pattern == ConnectionPattern::Stays && running.contains(&last);
            subscriber.reconnect(world, if stays { last } else { self.rng.pick(&running) });
        }
    }

    pub(crate) fn receive(&mut self, now: u64) {
        for subscriber in &mut self.all {
            subscriber.receive(now);
        }
    }

    pub(crate) fn repetitions_at_qos_2(&self) -> usize {
        self.all.iter().map(|subscriber| subscriber.repetitions_at_qos_2).sum()
    }
}
