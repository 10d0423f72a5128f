//! Tests share groups with members on several nodes.

use primer_harness::{
    Client, SILENCE, ScratchDir,
    wire::{Publish, prop},
};

use crate::cluster::fixture::{Cluster, eventually};

/// The "No matching subscribers" reason code.
const NO_SUBSCRIBERS: u8 = 0x10;

/// Waits until the members have received `count` messages between them. Also returns any that follow.
#[track_caller]
fn recv_among(members: &mut [Client], count: usize) -> Vec<Publish> {
    let mut arrived = Vec::new();
    eventually("the members have received the messages", || {
        for member in &mut *members {
            arrived.extend(std::iter::from_fn(|| member.recv_publish(SILENCE)));
        }
        arrived.len() >= count
    });
    arrived
}

/// When a member dies, its unacknowledged messages go to a member on another node.
#[test]
fn dead_member_messages_move_to_another_node() {
    let cluster = Cluster::start(2);
    let mut dying = cluster.client(0, "dying");
    dying.manual_ack();
    dying.subscribe("$share/workers/jobs", 1);
    let mut heir = cluster.client(1, "heir");
    heir.subscribe("$share/workers/jobs", 1);
    let mut publisher = cluster.client(0, "publisher");
    for n in 0..3 {
        publisher.publish("jobs", n.to_string(), 1);
    }
    let first = dying.recv();
    dying.ack(&first);
    dying.ping();
    dying.abort();
    let rest: Vec<String> = heir.recv_publishes(2).iter().map(|message| message.text().to_owned()).collect();
    assert_eq!(rest, ["1", "2"]);
}

/// Each message for a share group goes to one member, wherever the members are. Members on the publisher's node are
/// preferred.
#[test]
fn share_group_spans_nodes_and_prefers_local_members() {
    let cluster = Cluster::start(3);
    let mut members: Vec<_> = (1..3).map(|node| cluster.client(node, &format!("member{node}"))).collect();
    for member in &mut members {
        member.subscribe("$share/workers/jobs/#", 1);
    }
    let mut publisher = cluster.client(0, "publisher");
    for n in 0..20 {
        assert_eq!(publisher.publish("jobs/a", format!("{n}"), 1), 0);
    }
    for member in &mut members {
        assert_eq!(member.recv_publishes(10).len(), 10);
        member.expect_no_publish(SILENCE / 4);
    }
    let mut local = cluster.client(0, "local");
    local.subscribe("$share/workers/jobs/#", 1);
    for n in 0..5 {
        publisher.publish("jobs/a", format!("{n}"), 1);
    }
    assert_eq!(local.recv_publishes(5).len(), 5);
    members.iter_mut().for_each(|member| member.expect_no_publish(SILENCE / 4));
}

/// Regression: two nodes without capacity bounced each message back and forth until a member came back.
#[test]
fn message_does_not_bounce_between_nodes_without_capacity() {
    let cluster = Cluster::start(2);
    let member = |node: usize| {
        let options = |connect: primer_harness::wire::Connect| connect.clean(false).session_expiry(3600);
        Client::v5_with(cluster.nodes[node].addr(), &format!("member{node}"), options)
    };
    for node in 0..2 {
        let mut member = member(node);
        member.subscribe("$share/workers/jobs", 1);
        member.disconnect();
    }
    let mut publisher = cluster.client(0, "publisher");
    for n in 0..10 {
        assert_eq!(publisher.publish("jobs", n.to_string(), 1), 0);
    }
    let mut arrived: Vec<String> = recv_among(&mut [member(0), member(1)], 10).iter().map(Publish::text).collect();
    arrived.sort();
    assert_eq!(arrived, (0..10).map(|n| n.to_string()).collect::<Vec<_>>());
}

/// Regression: two nodes whose members could not read a topic were tried in turn forever, and the publisher never
/// received a PUBACK.
#[test]
fn message_unreadable_by_all_members_is_acked() {
    let folder = ScratchDir::new("groups");
    folder.write("acl", "topic write #\ntopic read jobs/open/#\n");
    folder.write("primer.toml", "[access]\nacl_file = 'acl'\n");
    let cluster = Cluster::start_with(3, &["--config", &folder.arg("primer.toml")]);
    let mut members: Vec<Client> = (1..3).map(|node| cluster.client(node, &format!("member{node}"))).collect();
    for member in &mut members {
        member.subscribe("$share/workers/jobs/#", 1);
    }
    let mut publisher = cluster.client(0, "publisher");
    for _ in 0..3 {
        publisher.publish("jobs/secret", "x", 1);
    }
    assert_eq!(publisher.publish("jobs/open/1", "y", 1), 0);
    assert_eq!(publisher.publish("others", "z", 1), NO_SUBSCRIBERS);
    let arrived = recv_among(&mut members, 1).into_iter();
    assert_eq!(arrived.map(|message| message.topic).collect::<Vec<_>>(), ["jobs/open/1"]);
}

/// A rejected message is passed to the next node. If no member there may read it, the publisher must still see the
/// rejection.
#[test]
fn rejection_is_reported_after_trying_next_node() {
    let folder = ScratchDir::new("groups");
    folder.write("acl", "topic write #\npattern read jobs/%c\n");
    folder.write("primer.toml", "[access]\nacl_file = 'acl'\n");
    let config = folder.arg("primer.toml");
    let cluster = Cluster::start_with(
        3,
        &["--config", &config, "--set", "sessions.max_queued_messages=4", "--set", "sessions.overflow=reject"],
    );
    let [mut slow, _blind] = [(1, "slow"), (2, "blind")].map(|(node, id)| {
        let mut member =
            Client::v5_with(cluster.nodes[node].addr(), id, |connect| connect.props(&[prop::receive_maximum(1)]));
        member.manual_ack();
        member.subscribe("$share/workers/jobs/+", 1);
        member
    });
    let mut publisher = cluster.client(0, "publisher");
    let codes: Vec<u8> = (0..12).map(|number| publisher.publish("jobs/slow", number.to_string(), 1)).collect();
    let accepted = codes.iter().take_while(|code| **code == 0).count();
    assert!((4..=5).contains(&accepted) && codes[accepted..].iter().all(|code| *code == 0x97), "{codes:?}");
    assert_eq!(slow.recv().text(), "0");
}
