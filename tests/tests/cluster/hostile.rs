//! The user `x` tries to hurt the user `y`. The ACL limits each of them to topics of its own.

use primer_harness::{
    Broker, Client, SILENCE, ScratchDir, TIMEOUT,
    wire::{self, Ack, Connect, Version, prop},
};
use serde_json::Value;

use crate::cluster::fixture::{Cluster, DATA, Pair, Relay, await_ready, eventually, json, pair, primer, status_of};

const QUOTA_EXCEEDED: u8 = 0x97;

/// Clients without a name are the operator's programs. The user `z` may read all devices but `y`.
const ACL: &str = "topic #\ntopic $CONTROL/#\ntopic $queue/#\npattern dev/%u/#\npattern $delayed/+/dev/%u/#\n\
                   user z\ntopic read dev/#\ntopic deny dev/y/#\n";

/// Returns a folder with `primer.toml`.
fn site() -> ScratchDir {
    let folder = ScratchDir::new("hostile");
    folder.write("acl", ACL);
    folder.write("primer.toml", "[access]\nacl_file = 'acl'\nallow_anonymous = true\nusers = ['x:x', 'y:y', 'z:z']\n");
    folder
}

fn comes(user: &str, client_id: &str) -> Connect {
    wire::connect(Version::V5, client_id).user(user).password(user.as_bytes())
}

fn sign_in(node: &Broker, user: &str) -> Client {
    Client::open(node.addr(), &comes(user, ""))
}

fn texts(client: &mut Client, count: usize) -> Vec<String> {
    client.recv_publishes(count).iter().map(wire::Publish::text).collect()
}

/// Sends publishes at QoS 1 without waiting in between. Returns the number that were accepted.
fn publish_all(client: &mut Client, publishes: impl Iterator<Item = wire::Publish>) -> usize {
    let packets: Vec<Vec<u8>> = publishes.zip(1..).map(|(publish, pid)| publish.qos(1, pid).build()).collect();
    client.send(&packets.concat());
    (1..).take(packets.len()).filter(|pid| client.await_ack(Ack::Puback, *pid) < 0x80).count()
}

/// Regression: `x` was the only member at the publisher's node. The messages were acknowledged, and reached nobody.
#[test]
fn a_member_that_may_not_read_a_topic_does_not_count() {
    let site = site();
    let cluster = Cluster::start_with(2, &["--config", &site.arg("primer.toml")]);
    let mut worker = cluster.client(1, "worker");
    worker.subscribe("$share/workers/dev/#", 1);
    let mut y = sign_in(&cluster.nodes[0], "y");
    for (node, expiry_s) in [(0, 0), (0, 60), (1, 0), (1, 60)] {
        let mut x = Client::open(cluster.nodes[node].addr(), &comes("x", "x").session_expiry(expiry_s));
        assert_eq!(x.subscribe("$share/workers/dev/#", 1), 1);
        let numbers: Vec<String> = (0..10).map(|number| number.to_string()).collect();
        let publishes = numbers.iter().map(|number| wire::publish(Version::V5, "dev/y/job", number.as_bytes()));
        assert_eq!(publish_all(&mut y, publishes), 10);
        assert_eq!(texts(&mut worker, 10), numbers, "x at node {node}, with an expiry of {expiry_s} s");
        x.expect_no_publish_before_ping();
    }
}

/// Regression: each publish crossed the link once for each share group of `x`, and most were refused.
#[test]
#[ignore = "slow"]
fn a_message_crosses_a_link_once_and_only_for_somebody_who_may_read_it() {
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
    assert_eq!(workers.recv_publishes(20).len(), 20, "three groups and a subscriber");
}

#[test]
fn routes_follow_a_change_of_the_rights() {
    let site = site();
    let mut cluster = Cluster::start_with(2, &["--config", &site.arg("primer.toml")]);
    let mut x = sign_in(&cluster.nodes[1], "x");
    x.subscribe("dev/#", 1);
    let mut y = sign_in(&cluster.nodes[0], "y");
    assert_eq!(y.publish("dev/y/t", "secret", 1), 0x10, "no matching subscribers");
    site.write("acl", format!("{ACL}user x\ntopic read dev/y/t\n"));
    cluster.nodes[1].hang_up_and_wait("reloaded configuration");
    eventually("the route has arrived", || y.publish("dev/y/t", "shared", 1) == 0);
    assert_eq!(x.recv().text(), "shared");
}

fn retained_of_y(node: &Broker) -> Vec<String> {
    let mut reader = Client::v5(node.addr(), "");
    reader.subscribe("dev/y/#", 0);
    let all = std::iter::from_fn(|| reader.recv_publish(SILENCE));
    all.filter(|message| message.retain).map(|message| message.topic).collect()
}

/// Sets and clears retained messages with names of 60 KB.
fn churn(x: &mut Client, topics: usize) {
    for number in 0..topics {
        let topic = format!("dev/x/{number:060000}");
        [&b"1"[..], b""].into_iter().for_each(|payload| assert!(x.publish_retained(&topic, payload, 1) < 0x80));
    }
}

/// Regression: with a limit of 64 MB, the remembered deletions took hundreds of MB at each node.
#[test]
#[ignore = "slow"]
fn remembered_deletions_stay_within_the_memory_limit() {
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

/// Regression: the churn of `x` made the cluster forget deletions, and the node that was off brought the values back.
#[test]
#[ignore = "slow"]
fn a_node_that_has_missed_forgotten_deletions_brings_nothing_back() {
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

    // The node that was off starts alone, and takes a message that nobody has deleted.
    cluster.nodes[1].start_again();
    sign_in(&cluster.nodes[1], "y").publish_retained("dev/y/new", "1", 1);
    cluster.nodes[0].start_again();
    for node in &cluster.nodes {
        let expected = ["dev/y/new", "dev/y/stays/0", "dev/y/stays/1"];
        eventually("the deletions hold", || retained_of_y(node) == expected);
        assert!(!primer(node, &["device", "show", "stolen"]).status.success());
    }
}

/// Regression: the row went, but the node that was cut off kept the message in its store.
#[test]
#[ignore = "slow"]
fn a_node_that_was_cut_off_drops_a_retained_message_whose_deletion_is_forgotten() {
    let site = site();
    let Pair { nodes, relays } = pair(&["--config", &site.arg("primer.toml"), "--memory-limit", "64M"]);
    let mut y = sign_in(&nodes[0], "y");
    y.publish_retained("dev/y/valve", "open", 1);
    relays.iter().for_each(Relay::cut);
    eventually("the node is lost", || status_of(&nodes[0], 1)["state"] == "lost");
    y.publish_retained("dev/y/valve", "", 1);
    churn(&mut sign_in(&nodes[0], "x"), 600);
    relays.iter().for_each(Relay::heal);
    eventually("the deletion holds", || retained_of_y(&nodes[1]).is_empty());
}

/// Regression: `x` threw `y` out from another node, and locked it out with a persistent session.
#[test]
fn a_session_belongs_to_its_user_at_all_nodes() {
    let site = site();
    let cluster = Cluster::start_with(2, &["--config", &site.arg("primer.toml")]);
    let mut y = Client::open(cluster.nodes[0].addr(), &comes("y", "meter"));
    for thief in [comes("x", "meter"), comes("x", "meter").session_expiry(60), wire::connect(Version::V5, "meter")] {
        let refused = Client::try_open(cluster.nodes[1].addr(), &thief).map(drop).expect_err("a refusal");
        assert_eq!(refused.code, Some(0x85));
    }
    y.ping();
    let _moved = Client::open(cluster.nodes[1].addr(), &comes("y", "meter"));
    assert_eq!(y.expect_closed(), Some(0x8E));
}

/// Regression: a large message of `x` held up the refusal. `x` then threw `y` out, and locked it out.
#[test]
#[ignore = "slow"]
fn a_session_belongs_to_its_user_over_a_thin_link() {
    let site = site();
    let Pair { nodes, relays } = pair(&["--config", &site.arg("primer.toml")]);
    let mut y = Client::open(nodes[0].addr(), &comes("y", "meter"));
    let mut sink = sign_in(&nodes[1], "x");
    sink.subscribe("dev/x/#", 0);
    let mut camera = sign_in(&nodes[0], "x");
    relays.iter().for_each(|relay| relay.slow_down(80));
    let passed = || relays.iter().map(Relay::passed).sum::<usize>();
    let before = passed();
    camera.publish("dev/x/picture", vec![7; 400_000], 0);
    eventually("the picture is on its way", || passed() > before + 20_000);
    let thief = Client::try_open(nodes[1].addr(), &comes("x", "meter").session_expiry(600));
    relays.iter().for_each(|relay| relay.slow_down(0));
    if let Ok(mut thief) = thief {
        assert_eq!(thief.expect_closed(), Some(0x8E));
    }
    y.ping();
    eventually("y can move", || Client::try_open(nodes[1].addr(), &comes("y", "meter")).is_ok());
    assert_eq!(y.expect_closed(), Some(0x8E));
}

/// Regression: each message of `x` crossed the link with 2.4 MB of names of share groups.
#[test]
fn the_name_of_a_share_group_is_short() {
    let broker = Broker::with_args(&[]);
    let mut client = Client::v5(broker.addr(), "");
    assert_eq!([256, 257].map(|len| client.subscribe(&format!("$share/{}/a", "n".repeat(len)), 1)), [1, 0x8F]);
}

/// Regression: `x` used the identifiers of `y` first. The messages of `y` were acknowledged, and dropped.
#[test]
#[ignore = "slow"]
fn each_user_has_identifiers_of_its_own() {
    let site = site();
    let cluster = Cluster::start_with(2, &[DATA, &["--config", &site.arg("primer.toml")]].concat());
    json(&cluster.nodes[0], &["queue", "create", "jobs", "--bind", "dev/#", "--dedupe-window", "1h"]);
    let mut worker = cluster.client(0, "worker");
    eventually("both nodes know the queue", || primer(&cluster.nodes[1], &["queue", "show", "jobs"]).status.success());
    worker.subscribe("$queue/jobs", 1);
    let duplicate = 0x10;
    for (node, user, id, reason) in [(0, "x", "1", 0), (0, "y", "1", 0), (1, "y", "1", duplicate), (1, "y", "2", 0)] {
        let mut client = sign_in(&cluster.nodes[node], user);
        let id_property = [prop::user_property("primer-id", id)];
        assert_eq!(client.publish_with(&format!("dev/{user}/job"), format!("{user}{id}"), 1, &id_property), reason);
    }
    assert_eq!(texts(&mut worker, 3), ["x1", "y1", "y2"]);
}

/// Regression: `x` filled the room for retained and delayed messages, and those of `y` were refused.
#[test]
fn a_user_leaves_room_for_the_retained_and_delayed_messages_of_others() {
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

/// Regression: `x` took one share for retained messages, and another one for its sessions. Together they left no room
/// for the retained and delayed messages of `y`, nor for its jobs in a queue that `x` had filled.
#[test]
fn a_user_with_two_shares_leaves_room_for_the_others() {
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
    let mut hoarder = Client::open(node.addr(), &comes("x", "hoarder").clean(false).session_expiry(600));
    hoarder.subscribe("dev/x/hoard", 1);
    hoarder.disconnect();
    assert!(publish_all(&mut x, (0..400).map(|_| large("dev/x/hoard"))) < 400);
    assert_eq!(publish_all(&mut x, [large("dev/x/job"), large("dev/x/more").retain()].into_iter()), 0);

    let small = |topic: &str| wire::publish(Version::V5, topic, &[7; 1_000]);
    for publish in [small("dev/y/state").retain(), small("$delayed/3600/dev/y/later"), small("dev/y/job")] {
        assert!(y.publish_packet(publish, 1) < 0x80);
    }
}

/// Regression: `x` filled the state of a rule with its topics, and the rule then failed for the messages of `y`.
#[test]
#[ignore = "slow"]
fn a_user_leaves_room_in_the_state_of_a_rule() {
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

/// Regression: `x` filled a queue for all devices. The messages of `y` were then refused, or pushed out.
#[test]
#[ignore = "slow"]
fn a_user_leaves_room_in_a_queue_for_the_others_also_over_a_restart() {
    let site = site();
    for overflow in ["reject", "drop_oldest"] {
        let mut cluster = Cluster::start_with(2, &[DATA, &["--config", &site.arg("primer.toml")]].concat());
        let create = ["queue", "create", "jobs", "--bind", "dev/#", "--max-messages", "100", "--overflow", overflow];
        json(&cluster.nodes[0], &create);
        let is_known = || primer(&cluster.nodes[1], &["queue", "show", "jobs"]).status.success();
        eventually("both nodes know the queue", is_known);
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

/// Regression: delayed messages and wills had no user, and so were outside the shares.
#[test]
fn delayed_messages_and_wills_count_in_the_share_of_their_user() {
    let site = site();
    let node = Broker::with_args(&["--config", &site.arg("primer.toml")]);
    json(&node, &["queue", "create", "jobs", "--bind", "dev/#", "--max-messages", "10", "--overflow", "reject"]);
    let mut watcher = Client::v5(node.addr(), "");
    watcher.subscribe("dev/x/#", 1);
    for _ in 0..5 {
        assert_eq!(sign_in(&node, "x").publish("$delayed/1/dev/x/job", "later", 1), 0);
        Client::open(node.addr(), &comes("x", "").will(wire::Will::new("dev/x/job", b"will").qos(1))).abort();
    }
    watcher.recv_publishes(10);
    eventually("the queue is full", || json(&node, &["queue", "show", "jobs"])["messages"] == 10);
    assert_eq!(sign_in(&node, "x").publish("dev/x/job", "now", 1), QUOTA_EXCEEDED);
    assert_eq!(sign_in(&node, "y").publish("dev/y/job", "now", 1), 0);
}

/// Regression: the delayed messages of a banned user were still published.
#[test]
#[ignore = "slow"]
fn a_banned_user_publishes_nothing_more() {
    let site = site();
    let cluster = Cluster::start_with(2, &["--config", &site.arg("primer.toml")]);
    let node = &cluster.nodes[0];
    let mut watcher = cluster.client(0, "watcher");
    watcher.subscribe("dev/#", 1);
    let mut x = Client::open(node.addr(), &comes("x", "x").will(wire::Will::new("dev/x/will", b"of x")));
    assert_eq!(x.publish("$delayed/3/dev/x/later", "of x", 1), 0);
    assert_eq!(sign_in(node, "y").publish("$delayed/4/dev/y/later", "of y", 1), 0);
    json(node, &["ban", "create", "--user", "x"]);
    assert_eq!(x.expect_closed(), Some(0x98));
    assert_eq!(watcher.recv().text(), "of y");
}

/// Regression: `setLevel error` hid all later changes, and `readmit` was never logged, because it begins with "read".
#[test]
#[ignore = "slow"]
fn the_audit_trail_has_the_changes_of_all_nodes_and_outlives_them() {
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
    assert!(Client::try_open(first.addr(), &comes("y", "").password(b"guess")).is_err());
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
