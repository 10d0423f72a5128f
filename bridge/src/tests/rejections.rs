//! Every way in which a broker or HTTP service can reject messages: all of them, some of them, or at random.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream},
    time::{Instant, sleep},
};

use super::{
    SECOND, Site,
    network::Network,
    outages::edge,
    remote::{Reaction, Remote},
    simulate, within,
};
use crate::stats::alarms;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    ReasonCode(u8),
    MqttHangUp,
    HttpStatus(u16),
    HttpHangUp,
}

const FAILURES: [Failure; 12] = [
    Failure::ReasonCode(0x80),
    Failure::ReasonCode(0x83),
    Failure::ReasonCode(0x87),
    Failure::ReasonCode(0x90),
    Failure::ReasonCode(0x99),
    Failure::MqttHangUp,
    Failure::HttpStatus(400),
    Failure::HttpStatus(403),
    Failure::HttpStatus(404),
    Failure::HttpStatus(500),
    Failure::HttpStatus(502),
    Failure::HttpHangUp,
];

type Rejects = dyn FnMut(&[u32]) -> bool + Send;

/// Remote whose messages are numbers. It accepts or rejects each request as a whole.
struct Cloud {
    rejects: Box<Rejects>,
    accepted: Vec<u32>,
    requests: usize,
}

impl Cloud {
    /// Starts the remote and a broker that bridges to it. `keys` holds additional bridge settings.
    fn start(network: &Network, failure: Failure, mut keys: Value) -> (Arc<Mutex<Self>>, Site) {
        println!("{failure:?}");
        let cloud = Arc::new(Mutex::new(Self { rejects: Box::new(|_| false), accepted: Vec::new(), requests: 0 }));
        let shared = Arc::clone(&cloud);
        if let Failure::ReasonCode(_) | Failure::MqttHangUp = failure {
            Remote::start(network, "far").react(move |message| match failure {
                _ if shared.lock().accepts(&[message.text().parse().unwrap()]) => Reaction::Accept,
                Failure::ReasonCode(code) => Reaction::Refuse(code),
                _ => Reaction::HangUp,
            });
        } else {
            network.listen("far", move |stream| drop(tokio::spawn(serve_http(Arc::clone(&shared), failure, stream))));
            keys["address"] = "http://far/write".into();
            keys["body"] = "lines".into();
        }
        (cloud, edge(network, &keys))
    }

    fn accepts(&mut self, numbers: &[u32]) -> bool {
        self.requests += 1;
        let is_accepted = !(self.rejects)(numbers);
        self.accepted.extend(numbers.iter().filter(|_| is_accepted));
        is_accepted
    }

    fn accepted_set(&self) -> BTreeSet<u32> {
        self.accepted.iter().copied().collect()
    }
}

async fn serve_http(cloud: Arc<Mutex<Cloud>>, failure: Failure, stream: DuplexStream) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            stream.read_line(&mut head).await.ok().filter(|len| *len > 0)?;
        }
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())?;
        let mut body = String::new();
        (&mut stream).take(len).read_to_string(&mut body).await.ok()?;
        let numbers = Vec::from_iter(body.lines().map(|line| line.parse().unwrap()));
        let status = match failure {
            _ if cloud.lock().accepts(&numbers) => 200,
            Failure::HttpStatus(status) => status,
            _ => return None,
        };
        stream.write_all(format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n").as_bytes()).await.ok()?;
    }
}

async fn dead_letters(edge: &Site) -> usize {
    edge.status().await.lanes.iter().map(|lane| lane.dead_letters).sum()
}

/// Regression: a cloud that answered 0x80 for five seconds turned all 2,000 waiting messages into dead letters.
fn survives_outage(failure: Failure, messages: u32, seconds: u32) {
    simulate(1, async |network| {
        let (cloud, edge) = Cloud::start(network, failure, json!({}));
        edge.publish("a/1", 0..10, 1).await;
        edge.await_drained(5).await;
        cloud.lock().rejects = Box::new(|_| true);
        edge.publish("a/1", 10..messages, 1).await;
        sleep(seconds * SECOND).await;
        if seconds > 600 {
            within(60, "an alarm", async || !alarms(&edge.status().await).is_empty()).await;
            let before = cloud.lock().requests;
            sleep(600 * SECOND).await;
            let requests = cloud.lock().requests - before;
            assert!(requests < 100, "{requests} requests in ten minutes");
        }
        cloud.lock().rejects = Box::new(|_| false);
        edge.await_drained(120).await;
        assert_eq!(dead_letters(&edge).await, 0);
        assert_eq!(cloud.lock().accepted_set(), BTreeSet::from_iter(0..messages));
        let steps_back = cloud.lock().accepted.windows(2).filter(|pair| pair[0] > pair[1]).count();
        assert!(steps_back <= 1, "only the first message after the remote recovers may be out of order: {steps_back}");
        within(5, "no alarm", async || alarms(&edge.status().await).is_empty()).await;
    });
}

#[test]
fn short_outage_creates_no_dead_letters() {
    FAILURES.into_iter().for_each(|failure| survives_outage(failure, 200, 5));
}

#[test]
#[ignore = "nightly"]
fn long_outage_backs_off_and_raises_alarm() {
    FAILURES.into_iter().for_each(|failure| survives_outage(failure, 2_000, 1_800));
}

/// Regression: 100 bad messages in a row blocked an HTTP sink forever.
#[test]
#[ignore = "nightly"]
fn run_of_bad_messages_does_not_block_later_ones() {
    for failure in FAILURES {
        // Each MQTT disconnect costs several connections.
        let runs: &[(u32, u32)] =
            if failure == Failure::MqttHangUp { &[(1, 10), (4, 120)] } else { &[(1, 15), (100, 20), (1_500, 90)] };
        for &(bad, seconds) in runs {
            simulate(1, async |network| {
                let (cloud, edge) = Cloud::start(network, failure, json!({}));
                cloud.lock().rejects = Box::new(move |numbers| numbers.iter().any(|number| *number < bad));
                edge.publish("a/1", 0..bad + 50, 1).await;
                within(seconds, "the good messages", async || cloud.lock().accepted_set().len() == 50).await;
                edge.await_drained(600).await;
                assert_eq!(dead_letters(&edge).await, bad as usize);
            });
        }
    }
}

#[test]
#[ignore = "nightly"]
fn only_bad_messages_become_dead_letters_in_mixed_traffic() {
    simulate(40, async |network| {
        let failure = FAILURES[network.below(FAILURES.len() as u64) as usize];
        let out = json!([{"topic": "a/#", "qos": 1 + network.below(2)}, {"topic": "b/#", "lane": "b", "ttl": "30d"}]);
        let keys = json!({"out": out, "connections": 1 + network.below(2), "live_first": network.below(2) == 0});
        let (cloud, edge) = Cloud::start(network, failure, keys);
        let bad = BTreeSet::from_iter((0..network.below(6)).map(|_| network.below(300) as u32));
        let is_vague = matches!(failure, Failure::ReasonCode(0x80 | 0x83) | Failure::HttpStatus(500..));
        let percent_flaky = if is_vague { network.below(40) } else { 0 };
        let outage_from = Instant::now() + SECOND * network.below(20) as u32;
        let outage = outage_from..outage_from + SECOND * network.below(60) as u32;
        let (rng, rejected) = (network.clone(), bad.clone());
        cloud.lock().rejects = Box::new(move |numbers| {
            outage.contains(&Instant::now())
                || rng.below(100) < percent_flaky
                || numbers.iter().any(|number| rejected.contains(number))
        });
        let mut sensor = edge.device(&[]).await;
        let mut count = 0;
        // Traffic continues to the end, because only an accepted message can prove that another one is bad.
        while count < 300 || edge.status().await.backlog > 0 {
            assert!(count < 3_000, "the outbox did not drain");
            let topic = format!("{}/{}", ["a", "b"][network.below(2) as usize], network.below(8));
            assert_eq!(sensor.publish(&topic, &count.to_string(), 1 + network.below(2) as u8, false).await & 0x80, 0);
            count += 1;
            network.pause(if count < 300 { 100 } else { 2_000 }).await;
        }
        assert_eq!(&BTreeSet::from_iter(0..count) - &cloud.lock().accepted_set(), bad);
        assert_eq!(dead_letters(&edge).await, bad.len());
    });
}

#[test]
#[ignore = "slow"]
fn rate_limit_with_vague_error_blames_no_message() {
    for failure in [Failure::ReasonCode(0x80), Failure::HttpStatus(500)] {
        simulate(1, async |network| {
            let (cloud, edge) = Cloud::start(network, failure, json!({}));
            let start = Instant::now();
            let mut accepted = 0;
            cloud.lock().rejects = Box::new(move |numbers| {
                let is_over_limit = accepted + numbers.len() as u64 > 20 * start.elapsed().as_secs();
                accepted += if is_over_limit { 0 } else { numbers.len() as u64 };
                is_over_limit
            });
            edge.publish("a/1", 0..1_000, 1).await;
            edge.await_drained(120).await;
            assert_eq!((dead_letters(&edge).await, cloud.lock().accepted_set().len()), (0, 1_000));
        });
    }
}

/// Rejected messages stay leased, and a lane cannot trim leased messages.
#[test]
fn small_lane_keeps_accepting_publishes_during_outage() {
    for failure in [Failure::ReasonCode(0x87), Failure::HttpStatus(404)] {
        simulate(1, async |network| {
            let (cloud, edge) = Cloud::start(network, failure, json!({"max_messages": 20}));
            cloud.lock().rejects = Box::new(|_| true);
            for number in 0..100 {
                edge.publish("a/1", number..number + 1, 1).await;
                sleep(SECOND).await;
            }
            cloud.lock().rejects = Box::new(|_| false);
            edge.await_drained(60).await;
            assert_eq!((dead_letters(&edge).await, cloud.lock().accepted.last()), (0, Some(&99)));
        });
    }
}

#[test]
fn single_bad_message_does_not_delay_later_ones() {
    for failure in [Failure::ReasonCode(0x87), Failure::HttpStatus(400)] {
        simulate(1, async |network| {
            let (cloud, edge) = Cloud::start(network, failure, json!({}));
            cloud.lock().rejects = Box::new(|numbers| numbers.contains(&0));
            edge.publish("a/1", 0..1, 1).await;
            sleep(300 * SECOND).await;
            assert_eq!((edge.status().await.backlog, alarms(&edge.status().await).len()), (1, 1));
            edge.publish("a/1", 1..2, 1).await;
            edge.await_drained(1).await;
            assert_eq!((dead_letters(&edge).await, cloud.lock().accepted.clone()), (1, vec![1]));
        });
    }
}

/// A quiet sensor's next reading is the first message that the recovered remote sees.
#[test]
fn recovery_during_pause_keeps_order() {
    // After a disconnect, a new message must go first, or a bad one would end every connection.
    for failure in FAILURES.into_iter().filter(|failure| *failure != Failure::MqttHangUp) {
        simulate(1, async |network| {
            let (cloud, edge) = Cloud::start(network, failure, json!({}));
            cloud.lock().rejects = Box::new(|_| true);
            edge.publish("a/1", 0..3, 1).await;
            sleep(100 * SECOND).await;
            cloud.lock().rejects = Box::new(|_| false);
            edge.publish("a/1", 3..4, 1).await;
            edge.await_drained(120).await;
            assert_eq!(cloud.lock().accepted, [0, 1, 2, 3]);
        });
    }
}

#[test]
fn overtaken_message_does_not_replace_newer_retained_one() {
    simulate(1, async |network| {
        let retained = Arc::new(Mutex::new(Vec::new()));
        let (seen, mut is_first) = (Arc::clone(&retained), true);
        Remote::start(network, "far").react(move |message| {
            if std::mem::take(&mut is_first) {
                return Reaction::Refuse(0x80);
            }
            seen.lock().push((message.text().to_owned(), message.retain));
            Reaction::Accept
        });
        let edge = edge(network, &json!({}));
        let mut door = edge.device(&[]).await;
        for state in ["open", "closed"] {
            door.publish("a/door", state, 1, true).await;
        }
        edge.await_drained(10).await;
        assert_eq!(*retained.lock(), [("closed".to_owned(), true), ("open".to_owned(), false)]);
    });
}

#[test]
#[ignore = "slow"]
fn single_acceptance_during_outage_creates_no_dead_letters() {
    // The accepted message is either a new one, or the retry of the newest one.
    for (failure, lucky) in
        [(0x80, 2_000), (0x87, 2_000), (0x80, 1_999)].map(|(code, n)| (Failure::ReasonCode(code), n))
    {
        simulate(1, async |network| {
            let (cloud, edge) = Cloud::start(network, failure, json!({}));
            cloud.lock().rejects = Box::new(|_| true);
            edge.publish("a/1", 0..2_000, 1).await;
            sleep(60 * SECOND).await;
            cloud.lock().rejects = Box::new(move |numbers| numbers != [lucky]);
            edge.publish("a/1", 2_000..lucky + 1, 1).await;
            sleep(120 * SECOND).await;
            assert_eq!((dead_letters(&edge).await, cloud.lock().accepted.clone()), (0, vec![lucky]));
        });
    }
}

#[test]
fn bad_message_blocks_neither_slow_nor_parallel_bridge() {
    for keys in [json!({"rate": 2}), json!({"rate": 0.02}), json!({"connections": 2})] {
        for failure in [Failure::ReasonCode(0x87), Failure::HttpStatus(400)] {
            simulate(1, async |network| {
                let (cloud, edge) = Cloud::start(network, failure, keys.clone());
                cloud.lock().rejects = Box::new(|numbers| numbers.contains(&0));
                edge.publish("a/1", 0..1, 1).await;
                sleep(5 * SECOND).await;
                edge.publish("a/1", 1..4, 1).await;
                edge.await_drained(900).await;
                assert_eq!((dead_letters(&edge).await, cloud.lock().accepted.clone()), (1, vec![1, 2, 3]), "{keys}");
            });
        }
    }
}

#[test]
#[ignore = "slow"]
fn alternating_bad_messages_do_not_pile_up() {
    for failure in [Failure::ReasonCode(0x80), Failure::HttpStatus(500)] {
        simulate(1, async |network| {
            let (cloud, edge) = Cloud::start(network, failure, json!({}));
            cloud.lock().rejects = Box::new(|numbers| numbers.iter().any(|number| number % 2 == 1));
            for second in 0..100 {
                edge.publish("a/1", 2 * second..2 * second + 2, 1).await;
                sleep(SECOND).await;
            }
            assert_eq!(cloud.lock().accepted.len(), 100);
            assert!(edge.status().await.backlog < 20);
        });
    }
}
