//! User `x` tries to harm user `y`. The ACL restricts each of them to their own topics.

use primer_harness::{
    Broker, Client, SILENCE, ScratchDir, TIMEOUT,
    wire::{self, Ack, Connect, Version, prop},
};
use serde_json::Value;

use crate::cluster::fixture::{Cluster, DATA, Pair, Relay, await_ready, eventually, json, pair, primer, status_of};

const QUOTA_EXCEEDED: u8 = 0x97;

/// Anonymous clients are the operator's own programs. User `z` may read all devices except `y`.
const ACL: &str = "topic #\ntopic $CONTROL/#\ntopic $queue/#\npattern dev/%u/#\npattern $delayed/+/dev/%u/#\n\
                   user z\ntopic read dev/#\ntopic deny dev/y/#\n";

/// Returns a directory containing `primer.toml`.
fn site() -> ScratchDir {
    let folder = ScratchDir::new("hostile");
    folder.write("acl", ACL);
    folder.write("primer.toml", "[access]\nacl_file = 'acl'\nallow_anonymous = true\nusers = ['x:x', 'y:y', 'z:z']\n");
    folder
}

fn connect_as_user(user: &str, client_id: &str) -> Connect {
    wire::connect(Version::V5, client_id).user(user).password(user.as_bytes())
}

fn sign_in(node: &Broker, user: &str) -> Client {
    Client::open(node.addr(), &connect_as_user(user, ""))
}

fn recv_payloads(client: &mut Client, count: usize) -> Vec<String> {
    client.recv_publishes(count).iter().map(wire::Publish::text).collect()
}

/// Pipelines QoS 1 publishes and returns how many were accepted.
fn publish_all(client: &mut Client, publishes: impl Iterator<Item = wire::Publish>) -> usize {
    let packets: Vec<Vec<u8>> = publishes.zip(1..).map(|(publish, pid)| publish.qos(1, pid).build()).collect();
    client.send(&packets.concat());
    (1..).take(packets.len()).filter(|pid| client.await_ack(Ack::Puback, *pid) < 0x80).count()
}

/// Regression: `x` was the only member on the publisher's node, so the messages were acknowledged but never delivered.
#[test]
fn member_without_read_permission_is_skipped() {
    let site = site();
    let cluster = Cluster::start_with(2, &["--config", &site.arg("primer.toml")]);
    let mut worker = cluster.client(1, "worker");
    worker.subscribe("$share/workers/dev/#", 1);
    let mut y = sign_in(&cluster.nodes[0], "y");
    for (node, expiry_s) in [(0, 0), (0, 60), (1, 0), (1, 60)] {
        let mut x = Client::open(cluster.nodes[node].addr(), &connect_as_user("x", "x").session_expiry(expiry_s));
        assert_eq!(x.subscribe("$share/workers/dev/#", 1), 1);
        let numbers: Vec<String> = (0..10).map(|number| number.to_string()).collect();
        let publishes = numbers.iter().map(|number| wire::publish(Version::V5, "dev/y/job", number.as_bytes()));
        assert_eq!(publish_all(&mut y, publishes), 10);
        assert_eq!(recv_payloads(&mut worker, 10), numbers, "x at node {node}, with an expiry of {expiry_s} s");
        x.expect_no_publish_before_ping();
    }
}

/// Regression: each publish crossed the link once for each of `x`'s share groups, and most were rejected.
#[test]
#[ignore = "slow"]
fn message_crosses_link_once_and_only_for_authorized_readers() {
    let site = site();
    let Pair { nodes, relays } = pair(&["--config", &site.arg("primer.toml")]);
    let payload = [7; 200_000];
    let crossings = |publisher: &mut Client, topic: &str| {
        let passed = || relays.iter().map(Relay::passed).sum::<usize>();
        let before = passed();
        (0..5).for_each(|_| assert!(publisher.publish(topic, payload, 1) < 0x80));
        (passed() - before + payload.len()) / (5 * payload.len())
    };
    let groups: Vec<String> = (0..1_000).map(|group| format!("$share/{group}/dev/#")).collect();
    let mut filters: Vec<(&str, u8)> = groups.iter().map(|group| (&**group, 0)).collect();
    filters.push(("#", 0));
    let [mut x, mut z] = ["x", "z"].map(|user| sign_in(&nodes[1], user));
    assert_eq!(z.subscribe_with(&filters[990..], &[]), [0; 11]);
    assert_eq!(x.subscribe_with(&filters, &[]), [0; 1_001]);
    let mut y = sign_in(&nodes[0], "y");
    assert_eq!(crossings(&mut y, "dev/y/picture"), 0);

    let mut workers = Client::v5(nodes[1].addr(), "workers");
    workers.subscribe_with(&filters[997..], &[]);
    assert_eq!(crossings(&mut y, "dev/y/picture"), 1);
    assert_eq!(workers.recv_publishes(20).len(), 20, "expected deliveries to three groups and one subscriber");
}

#[test]
fn routes_follow_acl_changes() {
    let site = site();
    let mut cluster = Cluster::start_with(2, &["--config", &site.arg("primer.toml")]);
    let mut x = sign_in(&cluster.nodes[1], "x");
    x.subscribe("dev/#", 1);
    let mut y = sign_in(&cluster.nodes[0], "y");
    assert_eq!(y.publish("dev/y/t", "secret", 1), 0x10, "no matching subscribers");
    site.write("acl", format!("{ACL}user x\ntopic read dev/y/t\n"));
    cluster.nodes[1].sighup_and_wait_for("reloaded configuration");
    eventually("the route has arrived", || y.publish("dev/y/t", "shared", 1) == 0);
    assert_eq!(x.recv().text(), "shared");
}

fn retained_of_y(node: &Broker) -> Vec<String> {
    let mut reader = Client::v5(node.addr(), "");
    reader.subscribe("dev/y/#", 0);
    let all = std::iter::from_fn(|| reader.recv_publish(SILENCE));
    all.filter(|message| message.retain).map(|message| message.topic).collect()
}

/// Sets and clears retained messages with 60 KB topic names.
fn churn(x: &mut Client, topics: usize) {
    for number in 0..topics {
        let topic = format!("dev/x/{number:060000}");
        [&b"1"[..], b""].into_iter().for_each(|payload| assert!(x.publish_retained(&topic, payload, 1) < 0x80));
    }
}

/// Regression: with a 64 MB limit, recorded deletions used hundreds of MB on each node.
#[test]
#[ignore = "slow"]
fn recorded_deletions_stay_within_memory_limit() {
    let site = site();
    let config = ["--config", &site.arg("primer.toml"), "--memory-limit", "64M"];
    let mut cluster = Cluster::start_with(2, &[DATA, &config].concat());
    let idle = cluster.nodes[0].resident_bytes();
    churn(&mut sign_in(&cluster.nodes[0], "x"), 700);
    for (at, node) in cluster.nodes.iter_mut().enumerate() {
        let running = node.resident_bytes().saturating_sub(idle) >> 20;
        node.restart();
        let restarted = node.resident_bytes().saturating_sub(idle) >> 20;
        println!("node {at}: {running} MB more than idle, and {restarted} MB after a restart");
        assert!(running.max(restarted) < 64, "node {at}: {running} MB, and {restarted} MB after a restart");
    }
}

/// Regression: churn from `x` made the cluster forget deletions, and the node that was down resurrected the values.
#[test]
#[ignore = "slow"]
fn node_that_missed_evicted_deletions_resurrects_nothing() {
    let site = site();
    let config = ["--config", &site.arg("primer.toml"), "--memory-limit", "64M"];
    let mut cluster = Cluster::start_with(2, &[DATA, &config].concat());
    for node in 0..2 {
        let mut client = cluster.client(node, "");
        ["stays", "goes"].iter().for_each(|fate| _ = client.publish_retained(&format!("dev/y/{fate}/{node}"), "1", 1));
    }
    json(&cluster.nodes[0], &["device", "create", "stolen"]);
    await_ready(&cluster.nodes[1]);
    cluster.nodes[1].terminate();
    assert!(cluster.nodes[1].wait(TIMEOUT).is_some());
    json(&cluster.nodes[0], &["device", "rm", "stolen"]);
    let mut y = sign_in(&cluster.nodes[0], "y");
    (0..2).for_each(|node| _ = y.publish_retained(&format!("dev/y/goes/{node}"), "", 1));
    churn(&mut sign_in(&cluster.nodes[0], "x"), 200); // six times the room for deletions
    cluster.nodes[0].kill9();

    // The node that was down starts alone, and accepts a message that nobody has deleted.
    cluster.nodes[1].start_again();
    sign_in(&cluster.nodes[1], "y").publish_retained("dev/y/new", "1", 1);
    cluster.nodes[0].start_again();
    for node in &cluster.nodes {
        let expected = ["dev/y/new", "dev/y/stays/0", "dev/y/stays/1"];
        eventually("the deletions take effect", || retained_of_y(node) == expected);
        assert!(!primer(node, &["device", "show", "stolen"]).status.success());
    }
}

/// Regression: the row was removed, but the partitioned node kept the message in its store.
#[test]
#[ignore = "slow"]
fn partitioned_node_drops_retained_after_deletion_is_evicted() {
    let site = site();
    let Pair { nodes, relays } = pair(&["--config", &site.arg("primer.toml"), "--memory-limit", "64M"]);
    let mut y = sign_in(&nodes[0], "y");
    y.publish_retained("dev/y/valve", "open", 1);
    relays.iter().for_each(Relay::cut);
    eventually("the node is lost", || status_of(&nodes[0], 1)["state"] == "lost");
    y.publish_retained("dev/y/valve", "", 1);
    churn(&mut sign_in(&nodes[0], "x"), 600);
    relays.iter().for_each(Relay::heal);
    eventually("the deletion takes effect", || retained_of_y(&nodes[1]).is_empty());
}

/// Regression: `x` kicked `y` off from another node, and locked it out with a persistent session.
#[test]
fn session_ownership_is_enforced_on_all_nodes() {
    let site = site();
    let cluster = Cluster::start_with(2, &["--config", &site.arg("primer.toml")]);
    let mut y = Client::open(cluster.nodes[0].addr(), &connect_as_user("y", "meter"));
    for thief in [
        connect_as_user("x", "meter"),
        connect_as_user("x", "meter").session_expiry(60),
        wire::connect(Version::V5, "meter"),
    ] {
        let refused = Client::try_open(cluster.nodes[1].addr(), &thief).map(drop).expect_err("a refusal");
        assert_eq!(refused.code, Some(0x85));
    }
    y.ping();
    let _moved = Client::open(cluster.nodes[1].addr(), &connect_as_user("y", "meter"));
    assert_eq!(y.expect_closed(), Some(0x8E));
}

/// Regression: a large message from `x` delayed the rejection. `x` then kicked `y` off and locked it out.
#[test]
#[ignore = "slow"]
fn session_ownership_is_enforced_over_slow_link() {
    let site = site();
    let Pair { nodes, relays } = pair(&["--config", &site.arg("primer.toml")]);
    let mut y = Client::open(nodes[0].addr(), &connect_as_user("y", "meter"));
    let mut sink = sign_in(&nodes[1], "x");
    sink.subscribe("dev/x/#", 0);
    let mut camera = sign_in(&nodes[0], "x");
    relays.iter().for_each(|relay| relay.slow_down(80));
    let passed = || relays.iter().map(Relay::passed).sum::<usize>();
    let before = passed();
    camera.publish("dev/x/picture", vec![7; 400_000], 0);
    eventually("the picture is in flight", || passed() > before + 20_000);
    let thief = Client::try_open(nodes[1].addr(), &connect_as_user("x", "meter").session_expiry(600));
    relays.iter().for_each(|relay| relay.slow_down(0));
    if let Ok(mut thief) = thief {
        assert_eq!(thief.expect_closed(), Some(0x8E));
    }
    y.ping();
    eventually("y can reconnect on the other node", || {
        Client::try_open(nodes[1].addr(), &connect_as_user("y", "meter")).is_ok()
    });
    assert_eq!(y.expect_closed(), Some(0x8E));
}

/// Regression: each message from `x` crossed the link with 2.4 MB of share group names.
#[test]
fn share_group_name_length_is_limited() {
    let broker = Broker::with_args(&[]);
    let mut client = Client::v5(broker.addr(), "");
    assert_eq!([256, 257].map(|len| client.subscribe(&format!("$share/{}/a", "n".repeat(len)), 1)), [1, 0x8F]);
}

/// Regression: `x` used `y`'s message IDs first, so `y`'s messages were acknowledged and dropped.
#[test]
#[ignore = "slow"]
fn message_ids_are_scoped_per_user() {
    let site = site();
    let cluster = Cluster::start_with(2, &[DATA, &["--config", &site.arg("primer.toml")]].concat());
    json(&cluster.nodes[0], &["queue", "create", "jobs", "--bind", "dev/#", "--dedupe-window", "1h"]);
    let mut worker = cluster.client(0, "worker");
    eventually("the queue exists on both nodes", || {
        primer(&cluster.nodes[1], &["queue", "show", "jobs"]).status.success()
    });
    worker.subscribe("$queue/jobs", 1);
    let duplicate = 0x10;
    for (node, user, id, reason) in [(0, "x", "1", 0), (0, "y", "1", 0), (1, "y", "1", duplicate), (1, "y", "2", 0)] {
        let mut client = sign_in(&cluster.nodes[node], user);
        let id_property = [prop::user_property("primer-id", id)];
        assert_eq!(client.publish_with(&format!("dev/{user}/job"), format!("{user}{id}"), 1, &id_property), reason);
    }
    assert_eq!(recv_payloads(&mut worker, 3), ["x1", "y1", "y2"]);
}

/// Regression: `x` used up the space for retained and delayed messages, so `y`'s were rejected.
#[test]
fn one_user_cannot_exhaust_retained_or_delayed_space() {
    let site = site();
    let payload = [7; 50_000];
    for (prefix, retains) in [("", true), ("$delayed/3600/", false)] {
        let node = Broker::with_args(&["--config", &site.arg("primer.toml"), "--memory-limit", "32M"]);
        let publish = |client: &mut Client, user: &str, number: usize| {
            let packet = wire::publish(Version::V5, &format!("{prefix}dev/{user}/{number}"), &payload);
            client.publish_packet(if retains { packet.retain() } else { packet }, 1)
        };
        let [mut x, mut y] = ["x", "y"].map(|user| sign_in(&node, user));
        let taken = (0..1_000).take_while(|number| publish(&mut x, "x", *number) != QUOTA_EXCEEDED).count();
        assert!((100..1_000).contains(&taken), "{taken}");
        (0..20).for_each(|number| assert!(publish(&mut y, "y", number) < 0x80, "{prefix}{number}"));
    }
}

/// Regression: `x` got one share for retained messages and another for its sessions. Together they left no space for
/// `y`'s retained and delayed messages, or for its jobs in a queue that `x` had filled.
#[test]
fn user_filling_two_shares_leaves_space_for_others() {
    let site = site();
    let node = Broker::with_args(&[
        "--config",
        &site.arg("primer.toml"),
        "--memory-limit",
        "32M",
        "--set",
        "sessions.overflow=reject",
    ]);
    json(&node, &["queue", "create", "jobs", "--bind", "dev/+/job", "--overflow", "reject"]);
    let [mut x, mut y] = ["x", "y"].map(|user| sign_in(&node, user));
    let large = |topic: &str| wire::publish(Version::V5, topic, &[7; 50_000]);
    assert_eq!(publish_all(&mut x, (0..20).map(|_| large("dev/x/job"))), 20);
    assert!(publish_all(&mut x, (0..400).map(|number| large(&format!("dev/x/{number}")).retain())) < 400);
    let mut hoarder = Client::open(node.addr(), &connect_as_user("x", "hoarder").clean(false).session_expiry(600));
    hoarder.subscribe("dev/x/hoard", 1);
    hoarder.disconnect();
    assert!(publish_all(&mut x, (0..400).map(|_| large("dev/x/hoard"))) < 400);
    assert_eq!(publish_all(&mut x, [large("dev/x/job"), large("dev/x/more").retain()].into_iter()), 0);

    let small = |topic: &str| wire::publish(Version::V5, topic, &[7; 1_000]);
    for publish in [small("dev/y/state").retain(), small("$delayed/3600/dev/y/later"), small("dev/y/job")] {
        assert!(y.publish_packet(publish, 1) < 0x80);
    }
}

/// Regression: `x` filled a rule's state with its topics, and the rule then failed for `y`'s messages.
#[test]
#[ignore = "slow"]
fn one_user_cannot_exhaust_rule_state() {
    let site = site();
    let rules = ScratchDir::new("rules");
    let script = r##"rule("last", "dev/#", #{ stage: "ingress" }, |msg| {
        state.set(msg.topic, msg.text);
        ok
    });"##;
    rules.write("last.rhai", script);
    let node = Broker::with_args(&["--config", &site.arg("primer.toml"), "--rules", &rules.arg("")]);
    let states = |user: &str, count: usize| {
        let state = |number| wire::publish(Version::V5, &format!("dev/{user}/{number}"), &[b'7'; 1_000]);
        publish_all(&mut sign_in(&node, user), (0..count).map(state))
    };
    assert!((1_000..1_100).contains(&states("x", 1_400)));
    assert_eq!(states("y", 100), 100);
}

/// Regression: `x` filled a queue shared by all devices, so `y`'s messages were rejected or evicted.
#[test]
#[ignore = "slow"]
fn one_user_cannot_monopolize_queue_across_restart() {
    let site = site();
    for overflow in ["reject", "drop_oldest"] {
        let mut cluster = Cluster::start_with(2, &[DATA, &["--config", &site.arg("primer.toml")]].concat());
        let create = ["queue", "create", "jobs", "--bind", "dev/#", "--max-messages", "100", "--overflow", overflow];
        json(&cluster.nodes[0], &create);
        let is_known = || primer(&cluster.nodes[1], &["queue", "show", "jobs"]).status.success();
        eventually("the queue exists on both nodes", is_known);
        let publish = |node: &Broker, user: &str, count: usize| {
            let job = || wire::publish(Version::V5, &format!("dev/{user}/job"), user.as_bytes());
            publish_all(&mut sign_in(node, user), std::iter::repeat_with(job).take(count))
        };
        assert!(publish(&cluster.nodes[0], "x", 200) >= 100);
        cluster.nodes.iter_mut().for_each(Broker::kill9);
        cluster.nodes.iter_mut().for_each(Broker::start_again);
        cluster.nodes.iter().for_each(await_ready);
        for node in &cluster.nodes {
            assert_eq!(publish(node, "y", 5), 5, "{overflow}");
            publish(node, "x", 200);
        }
        let mut worker = cluster.client(0, "worker");
        worker.subscribe("$queue/jobs", 1);
        let jobs = std::iter::repeat_with(|| worker.recv()).take(120);
        assert_eq!(jobs.filter(|job| job.text() == "y").take(10).count(), 10, "{overflow}");
    }
}

/// Regression: delayed messages and wills had no user, so they did not count toward any share.
#[test]
fn delayed_messages_and_wills_count_toward_user_share() {
    let site = site();
    let node = Broker::with_args(&["--config", &site.arg("primer.toml")]);
    json(&node, &["queue", "create", "jobs", "--bind", "dev/#", "--max-messages", "10", "--overflow", "reject"]);
    let mut watcher = Client::v5(node.addr(), "");
    watcher.subscribe("dev/x/#", 1);
    for _ in 0..5 {
        assert_eq!(sign_in(&node, "x").publish("$delayed/1/dev/x/job", "later", 1), 0);
        Client::open(node.addr(), &connect_as_user("x", "").will(wire::Will::new("dev/x/job", b"will").qos(1))).abort();
    }
    watcher.recv_publishes(10);
    eventually("the queue is full", || json(&node, &["queue", "show", "jobs"])["messages"] == 10);
    assert_eq!(sign_in(&node, "x").publish("dev/x/job", "now", 1), QUOTA_EXCEEDED);
    assert_eq!(sign_in(&node, "y").publish("dev/y/job", "now", 1), 0);
}

/// Regression: a banned user's delayed messages were still published.
#[test]
#[ignore = "slow"]
fn ban_drops_will_and_delayed_messages() {
    let site = site();
    let cluster = Cluster::start_with(2, &["--config", &site.arg("primer.toml")]);
    let node = &cluster.nodes[0];
    let mut watcher = cluster.client(0, "watcher");
    watcher.subscribe("dev/#", 1);
    let mut x = Client::open(node.addr(), &connect_as_user("x", "x").will(wire::Will::new("dev/x/will", b"of x")));
    // Nothing may become due before the ban.
    assert_eq!(x.publish("$delayed/3600/dev/x/never", "creates the queue", 1), 0);
    json(node, &["queue", "pause", "$delayed"]);
    assert_eq!(x.publish("$delayed/1/dev/x/later", "of x", 1), 0);
    assert_eq!(sign_in(node, "y").publish("$delayed/2/dev/y/later", "of y", 1), 0);
    json(node, &["ban", "create", "--user", "x"]);
    assert_eq!(x.expect_closed(), Some(0x98));
    eventually("the other node has the ban", || {
        Client::try_open(cluster.nodes[1].addr(), &connect_as_user("x", "")).is_err()
    });
    json(node, &["queue", "resume", "$delayed"]);
    assert_eq!(watcher.recv().text(), "of y");
}

/// Regression: `setLevel error` hid all later changes, and `readmit` was never logged because it starts with "read".
#[test]
#[ignore = "slow"]
fn audit_trail_is_cluster_wide_and_survives_restarts() {
    let site = site();
    let mut cluster = Cluster::start_with(2, &[DATA, &["--config", &site.arg("primer.toml")]].concat());
    let trail = |node: &Broker, kind: &str| {
        let entries = json(node, &["audit", "--kind", kind])["entries"].take();
        let line =
            |entry: &Value| ["node", "user", "from", "what", "count"].map(|key| entry[key].to_string()).join(" ");
        entries.as_array().expect("a list").iter().rev().map(line).map(|line| line.replace('"', "")).collect::<Vec<_>>()
    };
    let [first, second] = &mut cluster.nodes[..] else { unreachable!() };
    json(first, &["log-level", "error"]);
    json(first, &["cluster", "forget", "0000000000000007"]);
    json(first, &["cluster", "forget", "--undo", "0000000000000007"]);
    json(first, &["cluster", "status"]);
    json(first, &["device", "create", "pump", "valve"]);
    let mut x = sign_in(first, "x");
    (0..3).for_each(|_| assert_eq!(x.publish("dev/y/valve", "open", 1), 0x87));
    assert!(Client::try_open(first.addr(), &connect_as_user("y", "").password(b"guess")).is_err());
    let refusals = trail(first, "refusal");
    assert!(refusals[0].starts_with("node0 x 127.0.0.1 ") && refusals[0].ends_with("dev/y/valve 3"), "{refusals:?}");
    assert!(refusals[1].starts_with("node0 y 127.0.0.1 ") && refusals.len() == 2, "{refusals:?}");

    let changes = [
        "setLevel error seconds=600",
        "forget 0000000000000007 force=false",
        "readmit 0000000000000007",
        "addDevices pump valve",
    ];
    let changes = changes.map(|what| format!("node0 (operator) 127.0.0.1 {what} 1"));
    eventually("the other node has the changes", || trail(second, "change") == changes);
    second.kill9();
    first.kill9();
    first.start_again();
    assert_eq!(trail(first, "change"), changes);
}
