//! Tests presence: change numbers, takeovers, restarts and crashes.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use primer_harness::{
    Broker, Client, cli, eventually,
    wire::{Version, Will, connect},
};
use serde_json::json;

use super::{body, device, listed, watch};
use crate::access::{
    login::{NOT_AUTHORIZED, code, start, stop},
    test_dir::TestDir,
};

/// Returns the device ID, `online` flag, number and reason from the next message.
#[track_caller]
fn next(watcher: &mut Client) -> String {
    let message = watcher.recv();
    let id = message.topic.split('/').nth(1).expect("a level");
    let state = body(&message);
    format!("{id} {} {} {}", state["online"], state["number"], state["reason"].as_str().expect("a reason"))
}

#[test]
fn presence_changes_are_numbered_and_ignore_takeovers() {
    let broker = Broker::start();
    let mut watcher = watch(&broker, "$device/+/presence");
    let mut connection = Client::v311(broker.addr(), "hall/pump");
    assert_eq!(next(&mut watcher), "hall%2Fpump true 1 connected");
    for _ in 0..20 {
        let earlier = std::mem::replace(&mut connection, Client::v5(broker.addr(), "hall/pump"));
        earlier.abort();
    }
    connection.abort();
    assert_eq!(next(&mut watcher), "hall%2Fpump false 2 tcp_closed");
    Client::v5(broker.addr(), "").disconnect();
    Client::v5(broker.addr(), "hall/pump").disconnect();
    assert_eq!(
        [next(&mut watcher), next(&mut watcher)],
        ["hall%2Fpump true 3 connected", "hall%2Fpump false 4 normal"]
    );

    let retained = watch(&broker, "$device/hall%2Fpump/presence").recv();
    assert_eq!((retained.retain, &body(&retained)["number"]), (true, &json!(4)));
    assert!(body(&retained)["address"].as_str().is_some_and(|address| address.starts_with("127.0.0.1:")));
    assert_eq!(listed(&broker, ""), ["hall/pump"], "clients without an ID must not be tracked");
    assert_eq!(device(&broker, "show hall/pump")["connects"], 22);
}

#[test]
fn no_client_can_forge_presence() {
    let broker = Broker::start();
    let mut watcher = watch(&broker, "$device/pump/#");
    let topic = "$device/pump/presence";
    let mut forger = Client::v5_with(broker.addr(), "", |connect| connect.will(Will::new(topic, b"will").retain()));
    assert_eq!(forger.publish_retained(topic, "forged", 1), NOT_AUTHORIZED);
    forger.publish(&format!("$delayed/0/{topic}"), "delayed", 1);
    forger.abort();
    watcher.expect_no_publish(Duration::from_millis(300));
    let _pump = Client::v5(broker.addr(), "pump");
    assert_eq!(next(&mut watcher), "pump true 1 connected");
}

#[test]
fn new_subscriber_gets_all_presence_with_small_window() {
    let broker = Broker::start();
    (0..300).for_each(|number| Client::v5(broker.addr(), &format!("d{number:03}")).disconnect());
    let small = [primer_harness::wire::prop::receive_maximum(2)];
    eventually("all clients have disconnected", || listed(&broker, "--online").is_empty());
    let mut watcher = Client::v5_with(broker.addr(), "", |connect| connect.props(&small));
    watcher.subscribe("$device/#", 1);
    for number in 0..300 {
        assert_eq!(next(&mut watcher), format!("d{number:03} false 2 normal"));
    }
    watcher.expect_no_publish_before_ping();
}

#[test]
#[ignore = "slow"]
fn only_devices_that_do_not_reconnect_go_offline_after_restart() {
    for is_crash in [true, false] {
        let dir = TestDir::new();
        let mut broker = start(&dir, "[devices]\ngrace_period = '3s'");
        let mut watcher = watch(&broker, "$device/#");
        let connections = ["away", "back"].map(|id| Client::v5(broker.addr(), id));
        assert_eq!([next(&mut watcher), next(&mut watcher)], ["away true 1 connected", "back true 1 connected"]);
        if is_crash {
            broker.kill9();
        } else {
            stop(&mut broker);
        }
        drop(connections);
        broker.start_again();
        let _back = Client::v5(broker.addr(), "back");
        let mut watcher = watch(&broker, "$device/#");
        // The crash may have happened after a change was published but before it was committed.
        let mut changes = std::iter::repeat_with(|| next(&mut watcher)).take(5);
        assert_eq!(
            changes.find(|change| !change.ends_with("true 1 connected")).as_deref(),
            Some("away false 2 broker_restarted")
        );
        watcher.expect_no_publish(Duration::from_millis(300));
        assert_eq!(listed(&broker, "--online"), ["back"]);
    }
}

/// Four devices connect and disconnect as fast as they can, while the broker is killed repeatedly.
#[test]
#[ignore = "slow"]
fn presence_queue_gets_each_change_once_across_crashes() {
    let dir = TestDir::new();
    let mut broker = start(&dir, "[devices]\ngrace_period = '1s'\n[log]\nlevel = 'warn'");
    cli::against(&broker, "queue create presence").printed(0, &[]);
    let addr = broker.addr();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        for id in ["a", "b", "c", "d"] {
            let is_over = &is_over;
            scope.spawn(move || {
                for _ in (0..10_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    // The broker may be down.
                    let _ = TcpStream::connect(addr).and_then(|mut stream| {
                        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
                        stream.write_all(&connect(Version::V311, id).build())?;
                        stream.read_exact(&mut [0; 4])
                    });
                    thread::sleep(Duration::from_millis(4));
                }
            });
        }
        for round in 0..8 {
            thread::sleep(Duration::from_millis(150 + 13 * round));
            broker.restart();
        }
        is_over.store(true, Ordering::Relaxed);
    });
    eventually("all devices are offline", || listed(&broker, "--online").is_empty());
    let last =
        ["a", "b", "c", "d"].map(|id| device(&broker, &format!("show {id}"))["number"].as_u64().expect("a number"));
    let mut consumer = watch(&broker, "$queue/presence/#");
    let mut numbers = [0; 4];
    for _ in 0..last.iter().sum() {
        let message = consumer.recv();
        let number = &mut numbers[usize::from(message.topic.as_bytes()["$queue/presence/$device/".len()] - b'a')];
        *number += 1;
        assert_eq!((&body(&message)["number"], &body(&message)["online"]), (&json!(number), &json!(*number % 2 == 1)));
    }
    consumer.expect_no_publish(Duration::from_millis(200));
    assert!(numbers == last && last.iter().all(|number| *number >= 2), "{numbers:?} {last:?}");
    println!("8 kills, {} numbers, each once", last.iter().sum::<u64>());
}

/// Regression: no counter showed that the queue had rejected a change.
#[test]
fn change_rejected_by_full_queue_is_counted_and_delivered() {
    let dir = TestDir::new();
    let broker = start(&dir, "[sys]\ninterval = 1\n[queues.presence]\nmax_messages = 1");
    let mut watcher = watch(&broker, "$device/#");
    Client::v5(broker.addr(), "a").disconnect();
    assert_eq!([next(&mut watcher), next(&mut watcher)], ["a true 1 connected", "a false 2 normal"]);
    eventually("one drop", || watch(&broker, "$SYS/broker/drops/queue_full").recv().text() == "1");
}

#[test]
fn most_recent_unregistered_clients_are_kept() {
    let dir = TestDir::new();
    let broker = start(&dir, "[devices]\nmax_unregistered = 3");
    device(&broker, "create old --no-secret");
    let _online = Client::v5(broker.addr(), "first");
    for id in ["old", "z1", "y2", "x3", "w4", "v5"] {
        assert_eq!(code(&broker, &connect(Version::V5, id)), 0);
        thread::sleep(Duration::from_millis(3)); // the times have milliseconds
    }
    eventually("two clients are evicted", || listed(&broker, "") == ["first", "old", "v5", "w4", "x3"]);
}

/// Regression: a client that kept using new IDs evicted all other devices from the registry.
#[test]
#[ignore = "slow"]
fn user_with_most_unregistered_clients_is_evicted_first() {
    let dir = TestDir::new();
    let broker =
        start(&dir, "[devices]\nmax_unregistered = 10\n[access]\nallow_anonymous = true\nusers = ['x:x', 'y:y']");
    let visit = |user: &str, id: &str| code(&broker, &connect(Version::V5, id).user(user).password(user.as_bytes()));
    assert_eq!(visit("y", "pump"), 0);
    (0..40).for_each(|number| assert_eq!(visit("x", &format!("x{number}")), 0));
    eventually("most clients are evicted", || listed(&broker, "").len() < 20);
    assert!(listed(&broker, "").contains(&"pump".to_owned()));
}

#[test]
fn device_topics_are_ordinary_when_registry_is_disabled() {
    let dir = TestDir::new();
    let broker = start(&dir, "[devices]\nregistry = false");
    Client::v5(broker.addr(), "pump").publish_retained("$device/pump/presence", "own", 1);
    assert_eq!(watch(&broker, "$device/#").recv().text(), "own");
    cli::against(&broker, "device ls").failed(1, &["without support for managing devices"]);
}
