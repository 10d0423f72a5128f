//! Builds the client plans for each stage of each scenario.

use std::time::Duration;

use primer_mqtt::codec::packet::QoS;

use super::{Load, LoopMode, Part, Scenario};
use crate::{
    client::{ClientPlan, ExpectedMessages, PublishPlan},
    frame::Topics,
    limits::WINDOW_MAX,
    stage::{End, Stage},
    track::Sent,
};

/// Expiry of the backlog session in seconds, in case the run fails to remove it.
const BACKLOG_EXPIRY_S: u32 = 600;

/// Distance between consecutive messages in a table of wildcard filters.
const STRIDE: u64 = 7919;

/// Returns a workload's stages and their purposes. Exactly one stage is measured.
pub(super) fn stages(load: &Load, run: u32) -> Vec<(Stage, Part)> {
    let plans = StagePlanner { load, base: load.topic.clone().unwrap_or_else(|| format!("bench/{run:08x}")), run };
    match load.scenario {
        Scenario::Retained => plans.retained(),
        Scenario::Backlog => plans.backlog(),
        Scenario::Away => plans.away(),
        Scenario::Conn => {
            let clients = (0..load.subscribers).map(|n| plans.conn(n)).collect();
            vec![(plans.stage("connect", clients, End::Ready(load.duration)), Part::Measured)]
        }
        Scenario::Pub => plans.steady((0..load.publishers).map(|n| plans.alone(n)).collect()),
        Scenario::Sub => plans.steady((0..load.subscribers).map(|n| plans.listener(n)).collect()),
        Scenario::P2p => plans.steady((0..load.publishers).flat_map(|n| plans.pair(n)).collect()),
        Scenario::FanIn | Scenario::FanOut => plans.steady(plans.all_to_all()),
        Scenario::Shared => plans.steady(plans.share_group()),
        Scenario::Wildcard => plans.steady((0..load.publishers).flat_map(|n| plans.wildcard_pair(n)).collect()),
    }
}

/// Stages of a crash test. The broker is killed and restarted while messages are published to an offline session.
pub(crate) struct CrashStages {
    pub(crate) subscribe: Stage,
    /// Ends once the given number of messages have been acknowledged or rejected.
    pub(crate) publish: Stage,
    /// The caller fills in which messages were answered and how many may arrive.
    pub(crate) come_back: Stage,
}

/// Returns the stages of a crash test that kills the broker after `answers` responses.
pub(crate) fn crash(load: &Load, run: u32, answers: u64) -> CrashStages {
    let plans = StagePlanner { load, base: load.topic.clone().unwrap_or_else(|| format!("bench/{run:08x}")), run };
    let topic = |n: u32| Topics::One(format!("{}/{n}", plans.base));
    let sleep = vec![plans.persistent_subscriber(0, true, ExpectedMessages::Nothing)];
    let publish = (0..load.publishers).map(|n| plans.publisher(n, topic(n), 0)).collect();
    // The client resubscribes, as real devices do. If the session was lost, the messages never arrive.
    let wake = vec![plans.persistent_subscriber(0, true, ExpectedMessages::All(0..load.publishers))];
    CrashStages {
        subscribe: plans.stage("subscribe", sleep, End::Ready(Duration::ZERO)),
        publish: plans.stage("publish", publish, End::Answered(answers)),
        come_back: plans.stage("reconnect", wake, End::Received(0)),
    }
}

/// Returns the publishing stage of a bridge test: a fixed message count in a closed loop, or a fixed duration in an
/// open loop.
pub(crate) fn bridge(load: &Load, run: u32) -> Stage {
    let plans = StagePlanner { load, base: format!("bench/{run:08x}"), run };
    let topic = |n: u32| Topics::One(format!("{}/{n}", plans.base));
    if matches!(load.rhythm, LoopMode::Open { .. }) {
        let publish = (0..load.publishers).map(|n| plans.publisher(n, topic(n), 0)).collect();
        return plans.stage("publish", publish, End::After { warm_up: load.warm_up, duration: load.duration });
    }
    let publish = (0..load.publishers).map(|n| plans.filler(n, |_, _| topic(n), 0)).collect();
    plans.stage("publish", publish, End::Published)
}

struct StagePlanner<'l> {
    load: &'l Load,
    base: String,
    run: u32,
}

impl StagePlanner<'_> {
    fn stage(&self, name: &'static str, clients: Vec<ClientPlan>, end: End) -> Stage {
        let (rate, window) = match self.load.rhythm {
            LoopMode::Closed { window } => (None, self.load.undelivered.unwrap_or(window)),
            LoopMode::Open { rate } => (Some(rate), WINDOW_MAX),
        };
        Stage { name, clients, rate, window: u64::from(window), end, sent_before: Vec::new() }
    }

    fn steady(&self, clients: Vec<ClientPlan>) -> Vec<(Stage, Part)> {
        let end = End::After { warm_up: self.load.warm_up, duration: self.load.duration };
        vec![(self.stage(self.load.scenario.name(), clients, end), Part::Measured)]
    }

    /// Returns a client that neither publishes nor subscribes. With a prefix of up to five bytes, such as "bench", its
    /// ID fits in the 23 bytes that MQTT 3.1 allows.
    fn client(&self, role: &str, number: u32, wave: usize) -> ClientPlan {
        ClientPlan {
            id: format!("{}-{role}-{:08x}-{number}", self.load.client_id, self.run),
            clean: true,
            session_expiry_s: 0,
            subscribe: Vec::new(),
            expects: ExpectedMessages::Nothing,
            qos: self.load.qos,
            publish: None,
            wave,
            worker: number as usize,
        }
    }

    fn subscriber(&self, number: u32, filters: Vec<String>, expects: ExpectedMessages) -> ClientPlan {
        let subscribe = filters.into_iter().map(|filter| (filter, self.load.qos)).collect();
        ClientPlan { subscribe, expects, ..self.client("s", number, 0) }
    }

    fn publisher(&self, number: u32, topics: Topics, fan: u64) -> ClientPlan {
        let publish = PublishPlan {
            publisher: number,
            topics,
            qos: self.load.qos,
            retain: false,
            payload_format: self.load.payload_format,
            payload_bytes: self.load.payload_bytes,
            messages: None,
            fan,
        };
        ClientPlan { publish: Some(publish), ..self.client("p", number, 1) }
    }

    /// Returns the topic for a `pub` or `sub` client.
    fn numbered(&self, number: u32) -> String {
        let template = self.load.topic.as_deref().unwrap_or("bench/%i");
        template.replace("%i", &number.to_string())
    }

    /// Returns the filter for subscribers that receive every message.
    fn filter(&self) -> String {
        self.load.filter.clone().unwrap_or_else(|| format!("{}/#", self.base))
    }

    fn conn(&self, number: u32) -> ClientPlan {
        let filter = format!("{}/{number}", self.base);
        self.subscriber(number, vec![filter], ExpectedMessages::Nothing)
    }

    fn alone(&self, number: u32) -> ClientPlan {
        let mut client = self.publisher(number, Topics::One(self.numbered(number)), 0);
        if let Some(publish) = &mut client.publish {
            publish.retain = self.load.retain;
        }
        client
    }

    fn listener(&self, number: u32) -> ClientPlan {
        self.subscriber(number, vec![self.numbered(number)], ExpectedMessages::Others)
    }

    fn pair(&self, number: u32) -> [ClientPlan; 2] {
        let topic = format!("{}/{number}", self.base);
        let subscriber = self.subscriber(number, vec![topic.clone()], ExpectedMessages::All(number..number + 1));
        [subscriber, self.publisher(number, Topics::One(topic), 1)]
    }

    fn all_to_all(&self) -> Vec<ClientPlan> {
        let Load { publishers, subscribers, .. } = *self.load;
        let filter = self.filter();
        let subscriber = |n| self.subscriber(n, vec![filter.clone()], ExpectedMessages::All(0..publishers));
        let publisher = |n| self.publisher(n, Topics::One(format!("{}/{n}", self.base)), u64::from(subscribers));
        (0..subscribers).map(subscriber).chain((0..publishers).map(publisher)).collect()
    }

    fn share_group(&self) -> Vec<ClientPlan> {
        let filter = format!("$share/bench/{}/#", self.base);
        let member = |n| {
            // A single worker must see all messages of the group.
            ClientPlan {
                worker: 0,
                ..self.subscriber(n, vec![filter.clone()], ExpectedMessages::Part(0..self.load.publishers))
            }
        };
        let publisher = |n| self.publisher(n, Topics::One(format!("{}/{n}", self.base)), 1);
        (0..self.load.subscribers).map(member).chain((0..self.load.publishers).map(publisher)).collect()
    }

    fn wildcard_pair(&self, number: u32) -> [ClientPlan; 2] {
        let (first, share) = self.share(number);
        let filters = (first..first + share).map(|n| format!("{}/+/{n:06}/#", self.base)).collect();
        let subscriber = self.subscriber(number, filters, ExpectedMessages::All(number..number + 1));
        let before = format!("{}/site/", self.base);
        let after = "/temperature".to_owned();
        let stride = if share.is_multiple_of(STRIDE) { 1 } else { STRIDE };
        let topics = Topics::Numbered { before, after, first, count: share, stride };
        [subscriber, self.publisher(number, topics, 1)]
    }

    /// Returns one publisher's share of `messages`, as a first index and a count.
    fn share(&self, number: u32) -> (u64, u64) {
        let messages = self.load.messages;
        let publishers = u64::from(self.load.publishers);
        let first = messages * u64::from(number) / publishers;
        (first, messages * u64::from(number + 1) / publishers - first)
    }

    /// Returns how many retained or queued messages each publisher sends.
    fn shares(&self) -> Vec<Sent> {
        (0..self.load.publishers).map(|n| Sent { messages: self.share(n).1, refused: 0 }).collect()
    }

    /// Returns a publisher that sends its share of the retained or queued messages.
    fn filler(&self, number: u32, topics: impl Fn(u64, u64) -> Topics, fan: u64) -> ClientPlan {
        let (first, count) = self.share(number);
        let mut client = self.publisher(number, topics(first, count.max(1)), fan);
        client.wave = 0;
        if let Some(publish) = &mut client.publish {
            publish.messages = Some(count);
            publish.qos = publish.qos.max(QoS::AtLeastOnce); // acknowledged messages are stored
        }
        client
    }

    fn retained(&self) -> Vec<(Stage, Part)> {
        let load = self.load;
        let fill = |payload_bytes| {
            let topics = |first, count| Topics::Numbered {
                before: format!("{}/", self.base),
                after: String::new(),
                first,
                count,
                stride: 1,
            };
            let filler = |n| {
                let mut client = self.filler(n, topics, 0);
                if let Some(publish) = &mut client.publish {
                    publish.retain = true;
                    publish.payload_bytes = payload_bytes;
                }
                client
            };
            Stage { rate: None, ..self.stage("fill", (0..load.publishers).map(filler).collect(), End::Published) }
        };
        let filter = self.filter();
        let reader = |n| self.subscriber(n, vec![filter.clone()], ExpectedMessages::All(0..load.publishers));
        let readers = (0..load.subscribers).map(reader).collect();
        let all = load.messages * u64::from(load.subscribers);
        let read = Stage { sent_before: self.shares(), ..self.stage("retained", readers, End::Received(all)) };
        vec![
            (fill(load.payload_bytes), Part::Prepare),
            (read, Part::Measured),
            (Stage { name: "clear", ..fill(0) }, Part::Clear),
        ]
    }

    /// Returns a subscriber with a persistent session.
    fn persistent_subscriber(&self, number: u32, subscribes: bool, expects: ExpectedMessages) -> ClientPlan {
        let filters = if subscribes { vec![format!("{}/#", self.base)] } else { Vec::new() };
        let client = self.subscriber(number, filters, expects);
        ClientPlan { clean: false, session_expiry_s: BACKLOG_EXPIRY_S, ..client }
    }

    /// Returns the stages for `away`. Publishers are limited only by acknowledgments.
    fn away(&self) -> Vec<(Stage, Part)> {
        let Load { publishers, subscribers, .. } = *self.load;
        let sleep = (0..subscribers).map(|n| self.persistent_subscriber(n, true, ExpectedMessages::Nothing)).collect();
        let topic = |n: u32| Topics::One(format!("{}/{n}", self.base));
        let publish = (0..publishers).map(|n| self.publisher(n, topic(n), 0)).collect();
        let clear = (0..subscribers).map(|n| self.client("s", n, 0)).collect();
        let mut stages = vec![(self.stage("subscribe", sleep, End::Ready(Duration::ZERO)), Part::Prepare)];
        stages.extend(self.steady(publish));
        stages.push((self.stage("clear", clear, End::Ready(Duration::ZERO)), Part::Clear));
        stages
    }

    fn backlog(&self) -> Vec<(Stage, Part)> {
        let load = self.load;
        let each = |make: &dyn Fn(u32) -> ClientPlan| (0..load.subscribers).map(make).collect::<Vec<_>>();
        let sleep = each(&|n| self.persistent_subscriber(n, true, ExpectedMessages::Nothing));
        let topic = |n: u32| Topics::One(format!("{}/{n}", self.base));
        let fill = (0..load.publishers).map(|n| self.filler(n, |_, _| topic(n), 0)).collect();
        let wake = each(&|n| self.persistent_subscriber(n, false, ExpectedMessages::All(0..load.publishers)));
        let clear = each(&|n| self.client("s", n, 0));
        let all = load.messages * u64::from(load.subscribers);
        let woken = Stage { sent_before: self.shares(), ..self.stage("backlog", wake, End::Received(all)) };
        vec![
            (self.stage("subscribe", sleep, End::Ready(Duration::ZERO)), Part::Prepare),
            (Stage { rate: None, ..self.stage("fill", fill, End::Published) }, Part::Prepare),
            (woken, Part::Measured),
            (self.stage("clear", clear, End::Ready(Duration::ZERO)), Part::Clear),
        ]
    }
}
