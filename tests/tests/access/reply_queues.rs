//! Tests the memory used by emptied reply queues, on a site created by `primer init`.

use std::time::Duration;

use primer_harness::{Broker, Client, cli::against};

use super::{
    init::{add_user, site_with},
    login::login,
    test_dir::TestDir,
};
use crate::durable::fixture::wait_for_condition;

/// Idle queues are evicted every five seconds.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a site with enough memory for about 3,300 queues, and connects two different users.
fn site(dir: &TestDir) -> (Broker, Client, Client) {
    let queues = "[queues.'reply/#']\nsync = 'memory'\n[queues.'keep/#']\nsync = 'memory'\ngroup_expiry = 'never'\n";
    let mut broker = site_with(dir, queues);
    for user in ["app", "other"] {
        add_user(&broker, &[user, "--permissions", "app"]).text();
    }
    super::login::stop(&mut broker);
    broker.add_args(&["--memory-limit", "16M"]);
    broker.start_again();
    let [app, other] = ["app", "other"].map(|user| Client::open(broker.addr(), &login(user, user, "secret")));
    (broker, app, other)
}

/// Passes one message through a queue. Returns false if the broker rejects it.
fn use_queue(client: &mut Client, name: &str, group: Option<&str>) -> bool {
    let queue = format!("$queue/{name}");
    if client.publish(&queue, "reply", 1) != 0 {
        return false;
    }
    let filter = group.map_or_else(|| queue.clone(), |group| format!("$share/{group}/{queue}"));
    assert_eq!(client.subscribe(&filter, 1), 1);
    assert_eq!(client.recv().text(), "reply");
    client.unsubscribe(&filter);
    true
}

/// Regression: each emptied queue stayed allocated for 30 days because of its idle group, until memory ran out.
#[test]
#[ignore = "slow"]
fn emptied_reply_queues_release_memory() {
    let dir = TestDir::new();
    let (broker, mut app, mut other) = site(&dir);
    assert_eq!(app.publish("$queue/jobs", "job", 1), 0);
    assert!(use_queue(&mut other, "orders", Some("billing")));
    for number in 0..3_600 {
        let name = format!("reply/{number}");
        wait_for_condition("a new queue is accepted", WAIT_TIMEOUT, || use_queue(&mut app, &name, Some("caller")));
    }
    assert!(app.publish_retained("state", vec![0; 500_000], 1) < 0x80);
    against(&broker, "queue show orders").printed(0, &["billing"]);
    assert_eq!(app.publish("$queue/reply/0", "late", 1), 0);
    for (queue, expected) in [("$queue/reply/0", "late"), ("$queue/jobs", "job")] {
        app.subscribe(queue, 1);
        assert_eq!(app.recv().text(), expected);
    }
}

#[test]
#[ignore = "slow"]
fn eviction_respects_group_expiry_from_pattern() {
    let dir = TestDir::new();
    let (broker, mut app, _) = site(&dir);
    assert!(use_queue(&mut app, "keep/0", None));
    assert!((0..600).all(|number| use_queue(&mut app, &format!("reply/{number}"), None)));
    wait_for_condition("a reply queue is evicted", WAIT_TIMEOUT, || {
        against(&broker, "queue show reply/0").code != Some(0)
    });
    against(&broker, "queue show keep/0").printed(0, &["default"]);
}

#[test]
#[ignore = "slow"]
fn unevictable_queues_leave_memory_for_other_users() {
    let dir = TestDir::new();
    let (_broker, mut app, mut other) = site(&dir);
    assert!((0..5_000).any(|number| !use_queue(&mut app, &format!("keep/{number}"), Some("caller"))));
    assert!(other.publish_retained("state", vec![0; 500_000], 1) < 0x80);
    assert!(use_queue(&mut other, "jobs", None));
}
