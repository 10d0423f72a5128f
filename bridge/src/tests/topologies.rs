//! Rings, stars and meshes of two-way bridges.

use primer_harness::Publish;
use serde_json::{Map, json};
use tokio::time::sleep;

use super::{SECOND, Site, network::Network, outages::edge, remote::Remote, simulate};

/// Starts brokers with a two-way bridge for each `(from, to, version)` edge.
async fn graph(network: &Network, count: u64, edges: &[(u64, u64, &str)]) -> Vec<Site> {
    let start = |site| {
        let own = edges.iter().enumerate().filter(|(_, (from, ..))| *from == site).map(|(at, (_, to, version))| {
            let address = format!("mqtt://site{to}");
            let all = json!([{"topic": "t/#"}]);
            (format!("edge{at}"), json!({"address": address, "version": version, "out": all, "in": all}))
        });
        Site::start(network, &format!("site{site}"), own.collect::<Map<_, _>>().into())
    };
    let sites: Vec<Site> = (0..count).map(start).collect();
    for site in &sites {
        site.await_connected().await;
    }
    sites
}

async fn sent(sites: &[Site]) -> u64 {
    let mut sum = 0;
    for site in sites {
        sum += site
            .bridges
            .statuses()
            .await
            .iter()
            .map(|status| status.counters.sent + status.counters.received)
            .sum::<u64>();
    }
    sum
}

async fn assert_no_traffic(sites: &[Site]) {
    sleep(5 * SECOND).await;
    let before = sent(sites).await;
    sleep(5 * SECOND).await;
    assert_eq!(sent(sites).await, before, "messages are still looping");
}

#[test]
#[ignore = "nightly"]
fn random_topology_delivers_each_message_once() {
    simulate(30, async |network| {
        let count = 2 + network.below(5);
        let mut edges: Vec<_> = (1..count).map(|site| (site, network.below(site), "5.0")).collect();
        for _ in 0..network.below(2 * count) {
            let from = network.below(count);
            edges.push((from, (from + 1 + network.below(count - 1)) % count, "5.0"));
        }
        // Attach one leaf over MQTT 3.1.1, which cannot carry marks.
        let leaf = if network.below(2) == 0 { (count, 0) } else { (0, count) };
        edges.push((leaf.0, leaf.1, "3.1.1"));
        let sites = graph(network, count + 1, &edges).await;
        let mut readers = Vec::new();
        for site in &sites {
            readers.push(site.device(&["t/#"]).await);
        }
        for (at, site) in sites.iter().enumerate() {
            site.publish(&format!("t/{at}"), 0..10, 1).await;
            site.publish(&format!("t/{at}"), 9..10, 1).await; // an identical message is not a duplicate
            network.pause(20).await;
        }
        assert_no_traffic(&sites).await;
        for (reader, at) in readers.iter().flat_map(|reader| (0..sites.len()).map(move |at| (reader, at))) {
            assert_eq!(reader.numbers(&format!("t/{at}")), [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 9], "{edges:?}");
        }
    });
}

#[test]
#[ignore = "nightly"]
fn loop_through_unmarked_hop_is_detected_and_stops() {
    for messages in [1, 100] {
        simulate(8, async |network| {
            let count = 2 + network.below(4);
            let hop = |site| (site, (site + 1) % count, if site == 0 { "3.1.1" } else { "5.0" });
            let sites = graph(network, count, &(0..count).map(hop).collect::<Vec<_>>()).await;
            let reader = sites[network.below(count) as usize].device(&["t/#"]).await;
            let origin = &sites[network.below(count) as usize];
            for number in 0..messages {
                origin.publish("t/1", number..number + 1, 1).await;
                network.pause(100).await;
            }
            sleep(20 * SECOND).await; // probes hold the ring for a while
            assert_no_traffic(&sites).await;
            let arrived = reader.numbers("t/1");
            let times = |number| arrived.iter().filter(|received| **received == number).count();
            let times: Vec<_> = (0..messages).map(times).collect();
            assert!(times.iter().all(|times| (1..=64).contains(times)), "{count} brokers: {times:?}");
        });
    }
}

#[test]
fn echoes_from_remote_without_bridge_bit_are_dropped() {
    simulate(2, async |network| {
        let remote = Remote::start(network, "far");
        remote.script().is_modern = false;
        let edge = edge(network, &json!({"in": [{"topic": "a/#"}]}));
        let reader = edge.device(&["a/#"]).await;
        edge.await_connected().await;
        for _ in 0..50 {
            edge.publish("a/1", 7..8, 1).await;
        }
        sleep(SECOND).await;
        assert_eq!((reader.count(), remote.numbers("a/1").len(), edge.status().await.counters.echo), (50, 50, 50));
    });
}

#[test]
fn response_with_request_mark_is_delivered() {
    simulate(1, async |network| {
        let far = Site::start(network, "far", json!({}));
        let edge = edge(network, &json!({"in": [{"topic": "b/#"}, {"topic": "a/#"}]}));
        let mut responder = far.device(&["a/#"]).await;
        let asker = edge.device(&["#"]).await;
        edge.await_connected().await;
        for (topic, payload) in [("b/other", "ok"), ("b/echo", "7"), ("a/1", "cooked")] {
            edge.publish("a/1", 7..8, 1).await;
            sleep(SECOND).await;
            let request = responder.messages().pop().unwrap();
            responder.send(Publish { topic: topic.to_owned(), payload: payload.into(), ..request }.qos(1, 1)).await;
            sleep(SECOND).await;
            let last = asker.messages().pop().unwrap();
            assert_eq!((&*last.topic, &*last.text()), (topic, payload));
        }
    });
}

#[test]
fn site_can_consume_own_jobs_from_remote_queue() {
    simulate(1, async |network| {
        let far = Site::start(network, "far", json!({}));
        let inward = json!([{"topic": "$queue/jobs", "to": "work"}, {"topic": "do/#", "to": "cmd/#"}]);
        let edge = edge(network, &json!({"out": [{"topic": "job", "to": "$queue/jobs"}], "in": inward}));
        let worker = edge.device(&["#"]).await;
        edge.await_connected().await;
        edge.publish("job", 0..20, 1).await;
        far.publish("do/it", 0..1, 1).await;
        sleep(SECOND).await;
        assert_eq!((worker.numbers("work"), worker.numbers("cmd/it")), ((0..20).collect(), vec![0]));
    });
}

#[test]
fn remote_queue_messages_are_mapped_by_original_topic() {
    simulate(1, async |network| {
        let far = Site::start(network, "far", json!({}));
        for (name, filter) in [("a", "do/#"), ("b", "say/#")] {
            let definition = primer::Definition { bind: vec![filter.to_owned()], ..primer::Definition::default() };
            far.broker.node().create_queue(name, definition).unwrap();
        }
        let edge = edge(network, &json!({"in": [{"topic": "$queue/a"}, {"topic": "$queue/b/#", "to": "far/#"}]}));
        let worker = edge.device(&["#"]).await;
        edge.await_connected().await;
        far.publish("do/it", 0..2, 1).await;
        far.publish("say/it", 2..4, 1).await;
        sleep(SECOND).await;
        assert_eq!((worker.numbers("do/it"), worker.numbers("far/say/it")), (vec![0, 1], vec![2, 3]));
    });
}
