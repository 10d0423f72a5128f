//! One simulation run, with lost, duplicated and delayed packets, one-way cuts, incorrect views, crashes in the middle
//! of a write, a wiped disk, and clients that retry. The faults then stop, and every client must receive its answer.

use std::collections::{BTreeMap, BTreeSet};

use primer_core::time::ClusterTime;
use primer_mesh::{
    log::{
        AdmittedRequest, Amendment, DurableWrites, Entries, LogNode, LogPeer, LogView, StoredReplica,
        wire::{
            AppendRequest, Bytes, ClosedRange, Directory, DirectoryRank, HardState, IncarnationId, LogBatch, LogLayout,
            LogPacket, Submission, Voter,
        },
    },
    wall_clock::WallTime,
};
use primer_random::Random;

use super::Mutant;
use crate::seeds::ONLY;

const LOG: u64 = 7;
const STEP_MS: u64 = 100;
const FAULTS_UNTIL_MS: u64 = 25_000;
const END_MS: u64 = 90_000;

#[derive(Default)]
struct Host {
    peer: LogPeer,
    machine: Option<LogNode>,
    hard_state: HardState,
    stored: StoredReplica,
    /// The client and number of each request that is waiting to be committed.
    waiting: Vec<(usize, u64, AdmittedRequest)>,
}

pub(super) struct World {
    seed: u64,
    mutant: Option<Mutant>,
    random: Random,
    now_ms: u64,
    hosts: Vec<Host>,
    /// Arrival time, sender, receiver and packet.
    network: Vec<(u64, IncarnationId, IncarnationId, LogPacket)>,
    cuts: BTreeSet<(IncarnationId, IncarnationId)>,
    ended: Vec<IncarnationId>,
    /// Number of acknowledged records per client.
    clients: [u64; 2],
    faults: u64,
    directories: BTreeMap<DirectoryRank, Directory>,
    /// Records that were acknowledged or read.
    records: BTreeMap<u64, Bytes>,
    entries: BTreeMap<u64, Entries>,
}

fn record(client: usize, number: u64) -> Bytes {
    format!("{client}:{number}").into()
}

impl World {
    pub(super) fn new(seed: u64, mutant: Option<Mutant>) -> Self {
        let mut random = Random::new(seed);
        let copies = 2 + random.below(2);
        let is_parallel = random.one_in(2);
        let layout = LogLayout {
            id: LOG,
            epoch: 1,
            chain: (1..=copies).collect(),
            copies: copies as u32,
            is_parallel,
            ..LogLayout::default()
        };
        let decided = Directory { logs: vec![layout], ..Directory::founded(1, ClusterTime::ZERO) };
        let hard_state = HardState { voter: Voter { decided, ..Voter::default() }, orphans: Vec::new() };
        let host = |incarnation| Host {
            peer: LogPeer { incarnation, ..LogPeer::default() },
            hard_state: hard_state.clone(),
            ..Host::default()
        };
        let hosts = (1..=3 + random.below(3)).map(host).collect();
        let (network, cuts, ended, clients, directories, records, entries) = Default::default();
        Self {
            seed,
            mutant,
            random,
            now_ms: 0,
            hosts,
            network,
            cuts,
            ended,
            clients,
            faults: 0,
            directories,
            records,
            entries,
        }
    }

    /// Runs the simulation and returns the number of acknowledged records, decisions and faults.
    pub(super) fn run(mut self) -> [u64; 3] {
        while self.is_faulty() {
            self.inject_fault();
            self.step();
        }
        self.cuts.clear();
        let before = self.clients;
        while self.clients.iter().zip(before).any(|(now, before)| *now < before + 2) {
            assert!(self.now_ms < END_MS, "seed {}: the log is stuck", self.seed);
            self.step();
        }
        let stored = self.stored_records();
        let lost = self.records.iter().find(|(offset, record)| !stored.contains(&(**offset, *record)));
        assert_eq!(lost, None, "seed {}: record lost", self.seed);
        assert_eq!(
            self.records.values().collect::<BTreeSet<_>>().len(),
            self.records.len(),
            "seed {}: duplicate record",
            self.seed
        );
        [self.clients.iter().sum(), self.directories.len() as u64, self.faults]
    }

    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    const fn is_faulty(&self) -> bool {
        self.now_ms < FAULTS_UNTIL_MS
    }

    fn fails_once_in(&mut self, times: u64) -> bool {
        self.is_faulty() && self.random.one_in(times)
    }

    fn stored_records(&self) -> BTreeSet<(u64, &Bytes)> {
        let batches = self.hosts.iter().flat_map(|host| &host.stored.batches);
        batches.flat_map(|batch| (batch.first()..).zip(&batch.records)).collect()
    }

    fn inject_fault(&mut self) {
        let [one, other] = [(); 2].map(|()| self.random.index(self.hosts.len()));
        match self.random.below(60) {
            0 => self.hosts[one].machine = None,
            1 | 2 if one != other => {
                self.cuts.insert((self.hosts[one].peer.incarnation, self.hosts[other].peer.incarnation));
            }
            3 => return self.cuts.clear(),
            4 => self.hosts[one].peer.is_draining ^= true,
            5 if self.may_lose(self.hosts[one].peer.incarnation) => {
                let mut peer = self.hosts[one].peer.clone();
                if !self.is(Mutant::IncarnationIgnored) {
                    self.ended.push(std::mem::replace(&mut peer.incarnation, 9));
                }
                self.hosts[one] = Host { peer, ..Host::default() };
            }
            _ => return,
        }
        self.faults += 1;
    }

    /// Returns true if the guarantees cover losing this disk, meaning that its node has never been an entire chain and
    /// is not the only voter.
    fn may_lose(&self, incarnation: IncarnationId) -> bool {
        let is_shared = |all: &Vec<IncarnationId>| *all != [incarnation];
        let mut known = self.hosts.iter().map(|host| &host.hard_state.voter.decided);
        self.ended.is_empty()
            && known.all(|directory| directory.voters.len() > 1)
            && self.directories.values().all(|directory| is_shared(&directory.logs[0].chain))
            && self
                .hosts
                .iter()
                .flat_map(|host| &host.hard_state.voter.accepted)
                .all(|directory| is_shared(&directory.logs[0].chain))
            && self.network.iter().all(|(.., packet)| packet.votes.is_empty())
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        for at in 0..self.hosts.len() {
            let machine = self.hosts[at].machine.take();
            if let Some(machine) = machine.or_else(|| self.random.one_in(6).then(|| self.start(at))) {
                self.hosts[at].machine = self.turn(at, machine);
            }
        }
        self.network.retain(|(due_ms, ..)| due_ms + 3 * STEP_MS > self.now_ms);
    }

    fn start(&mut self, at: usize) -> LogNode {
        if self.is(Mutant::FenceForgotten) {
            self.hosts[at].stored.checkpoint.fence = 0;
        }
        let StoredReplica { batches, checkpoint, .. } = self.hosts[at].stored.clone();
        batches.iter().filter(|batch| batch.end.index <= checkpoint.committed.index).for_each(|batch| self.read(batch));
        let Host { peer, hard_state, stored, waiting, .. } = &mut self.hosts[at];
        peer.start += 1;
        waiting.clear();
        LogNode::new(
            self.now_ms,
            peer.incarnation,
            peer.start,
            hard_state.clone(),
            BTreeMap::from([(LOG, stored.clone())]),
        )
    }

    fn view(&mut self, own: IncarnationId) -> LogView {
        let overlooked = if self.fails_once_in(100) { self.random.below(6) } else { 0 };
        let answers = |host: &Host| {
            host.machine.is_some()
                && host.peer.incarnation != overlooked
                && !self.cuts.contains(&(host.peer.incarnation, own))
        };
        let peers = self
            .hosts
            .iter()
            .filter(|host| host.peer.incarnation == own || answers(host))
            .map(|host| host.peer.clone())
            .collect();
        LogView {
            peers,
            absent: Vec::new(),
            ended: self.ended.clone(),
            is_settled: true,
            expects_peer: false,
            voters_max: 3 + 2 * (self.seed % 2) as usize,
        }
    }

    /// Runs one turn of a node. Returns `None` if it crashes.
    fn turn(&mut self, at: usize, mut machine: LogNode) -> Option<LogNode> {
        let own = self.hosts[at].peer.incarnation;
        let now_ms = self.now_ms;
        machine.handle_tick(self.view(own));
        let arrived: Vec<_> =
            self.network.extract_if(.., |(due_ms, _, to, _)| *to == own && *due_ms <= now_ms).collect();
        arrived.into_iter().for_each(|(_, from, _, packet)| self.deliver(&mut machine, from, own, packet));
        self.append(at, &mut machine);
        self.close_range_unsafely(own, &mut machine);
        machine.decide(now_ms);
        let mut writes = machine.take_writes();
        if self.fails_once_in(if writes.hard_state.is_none() && writes.replicas.is_empty() { 1_000 } else { 40 }) {
            self.faults += 1;
            if self.is(Mutant::SendBeforeSync) {
                self.send(own, machine.send(now_ms));
            } else if self.random.one_in(2) {
                writes.replicas.iter_mut().for_each(|write| write.batches.truncate(self.random.index(3)));
                self.write(at, writes);
            }
            return None;
        }
        self.write(at, writes);
        self.send(own, machine.send(now_ms));
        self.check(at, &mut machine);
        Some(machine)
    }

    /// One client retries its request through an appender. The other is a producer that tries any node.
    fn append(&mut self, at: usize, machine: &mut LogNode) {
        let client = self.random.index(2 * self.clients.len());
        let Some(&number) = self.clients.get(client) else { return };
        let (appender, producer) = if client == 0 { (0, "") } else { (1 + at as u64, "p") };
        let records =
            vec![Submission { record: record(client, number), producer: producer.to_owned(), sequence: number }];
        let admitted = machine.replica_mut(LOG).unwrap().append(
            WallTime::Agreed(self.now_ms),
            &AppendRequest { appender: appender + 1, number, records, is_late: false },
            usize::MAX,
        );
        self.hosts[at].waiting.extend(admitted.map(|admitted| (client, number, admitted)));
    }

    fn close_range_unsafely(&mut self, own: IncarnationId, machine: &mut LogNode) {
        let replica = machine.replica(LOG).unwrap();
        let end = match self.mutant {
            Some(Mutant::EndIsWatermark) => replica.committed(),
            Some(Mutant::TimeoutDecides) => replica.end(),
            _ => return,
        };
        let is_fenced = self
            .hosts
            .iter()
            .any(|host| host.peer.incarnation == own && host.stored.checkpoint.fence == replica.layout().epoch);
        if replica.is_member() && is_fenced == self.is(Mutant::EndIsWatermark) && self.fails_once_in(5) {
            let range = ClosedRange { epoch: replica.layout().epoch, end: Some(end) };
            machine.amend(self.now_ms, Amendment::Close(LOG, range, vec![own]));
        }
    }

    fn write(&mut self, at: usize, writes: DurableWrites) {
        for write in writes.replicas {
            if self.is(Mutant::ReadAboveWatermark) {
                write.batches.iter().for_each(|batch| self.read(batch));
            }
            let last = write.discard_above.filter(|_| !self.is(Mutant::TailKept)).unwrap_or(u64::MAX);
            let stored = &mut self.hosts[at].stored;
            stored.checkpoint = write.checkpoint;
            write.entries.iter().for_each(|entry| stored.entries.apply(entry));
            stored.batches.retain(|batch| batch.end.index <= last);
            stored.batches.extend(write.batches);
        }
        if let Some(hard_state) = writes.hard_state {
            let decided = &hard_state.voter.decided;
            if !decided.voters.is_empty() {
                assert_eq!(
                    self.directories.entry(decided.rank).or_insert_with(|| decided.clone()),
                    decided,
                    "seed {}",
                    self.seed
                );
            }
            self.hosts[at].hard_state = hard_state;
        }
    }

    fn send(&mut self, from: IncarnationId, packets: BTreeMap<IncarnationId, LogPacket>) {
        for (to, packet) in packets {
            let is_lost = self.cuts.contains(&(from, to)) || self.fails_once_in(30);
            for _ in 0..usize::from(!is_lost) + usize::from(self.fails_once_in(20)) {
                let delay_ms = if self.fails_once_in(15) { self.random.below(3_000) } else { 0 };
                self.network.push((self.now_ms + delay_ms, from, to, packet.clone()));
            }
        }
    }

    fn deliver(&mut self, machine: &mut LogNode, from: IncarnationId, to: IncarnationId, mut packet: LogPacket) {
        if ONLY.is_some() {
            println!("{} {from} > {to}: {packet:?}", self.now_ms);
        }
        let forged = |is_seal| {
            let mut answer = LogPacket { rank: packet.rank, parts: packet.parts.clone(), ..LogPacket::default() };
            answer.parts.retain(|part| part.is_seal == is_seal && part.confirmed.is_none());
            answer
                .parts
                .iter_mut()
                .for_each(|part| part.confirmed = Some(part.batches.last().map_or(part.committed, |last| last.end)));
            (self.now_ms, to, from, answer)
        };
        match self.mutant {
            Some(Mutant::HolesConfirmed) => self.network.push(forged(false)),
            Some(Mutant::CloseWithoutCopy) => {
                self.network.push(forged(true));
                packet.parts.retain(|part| !part.is_seal || part.confirmed.is_some());
            }
            Some(Mutant::HeadWithoutState) => packet.parts.iter_mut().for_each(|part| part.entries.clear()),
            Some(Mutant::AckAtMiddle) if packet.votes.is_empty() && packet.parts.iter().all(|part| !part.is_seal) => {
                (1..=5).for_each(|other| machine.handle_packet(self.now_ms, other, packet.clone()));
            }
            _ => {}
        }
        machine.handle_packet(self.now_ms, from, packet);
    }

    fn check(&mut self, at: usize, machine: &mut LogNode) {
        assert!(!machine.is_broken(), "seed {}: a replica is missing records that it confirmed", self.seed);
        machine.take_commits().iter().flat_map(|(_, batches)| batches).for_each(|batch| self.read(batch));
        let replica = machine.replica(LOG).unwrap();
        let entries = self.entries.entry(replica.committed().index).or_insert_with(|| replica.entries().clone());
        assert_eq!(entries, replica.entries(), "seed {}", self.seed);
        for (client, number, admitted) in std::mem::take(&mut self.hosts[at].waiting) {
            match replica.outcome(&admitted).or(self.is(Mutant::AckAtHead).then_some(true)) {
                Some(true) if self.clients[client] == number && !self.fails_once_in(5) => {
                    self.see(admitted.receipt.offset_of(0), &record(client, number));
                    self.clients[client] += 1;
                }
                Some(_) => {}
                None => self.hosts[at].waiting.push((client, number, admitted)),
            }
        }
    }

    fn read(&mut self, batch: &LogBatch) {
        (batch.first()..).zip(&batch.records).for_each(|(offset, record)| self.see(offset, record));
    }

    fn see(&mut self, offset: u64, record: &Bytes) {
        assert_eq!(
            self.records.entry(offset).or_insert_with(|| record.clone()),
            record,
            "seed {}: offset {offset}",
            self.seed
        );
    }
}
