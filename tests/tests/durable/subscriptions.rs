//! Subscriptions of persistent sessions are restored with all their options before the first client connects.

use primer_harness::wire::prop;
use primer_harness::{Client, SILENCE, Version};

use crate::durable::fixture::{
    NO_LOCAL, NO_SUBSCRIBERS, RETAIN_AS_PUBLISHED, Stop, broker, create_offline_session, each, fetch, payloads,
    persistent_client, stop_and_restart,
};

/// The first client after the restart publishes, and its message reaches the offline subscribers.
#[test]
#[ignore = "slow"]
fn subscriptions_are_restored_before_clients_are_accepted() {
    for (stop, version) in each() {
        let mut broker = broker();
        for n in 0..20 {
            create_offline_session(broker.addr(), version, &format!("away-{n}"), &format!("live/{n}/+"), 2);
        }
        stop_and_restart(&mut broker, stop);
        let mut publisher = Client::connect_with(broker.addr(), version, "publisher", |c| c);
        for n in 0..20 {
            assert_eq!(publisher.publish(&format!("live/{n}/x"), n.to_string(), 1 + n % 2), 0, "somebody subscribes");
        }
        for n in 0..20 {
            assert_eq!(payloads(&fetch(broker.addr(), version, &format!("away-{n}"), 1)), [n.to_string()]);
        }
    }
}

/// A subscription is durable before its SUBACK is sent, so the broker can be killed immediately afterward.
#[test]
#[ignore = "slow"]
fn subscription_is_durable_before_suback() {
    for version in Version::BOTH {
        let mut broker = broker();
        let mut subscriber = persistent_client(broker.addr(), version, "away");
        for round in 0..8_u8 {
            assert_eq!(subscriber.subscribe(&format!("promise/{round}"), round % 3), round % 3);
            stop_and_restart(&mut broker, Stop::Kill);
            let mut publisher = Client::v5(broker.addr(), "publisher");
            let wanted = if round % 3 == 0 { 0 } else { 1 };
            publisher.publish(&format!("promise/{round}"), "x", 1);
            subscriber = persistent_client(broker.addr(), version, "away");
            assert!(subscriber.session_present());
            for _ in 0..wanted {
                assert_eq!(subscriber.recv().topic, format!("promise/{round}"));
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn unsubscribe_is_durable_before_unsuback() {
    for (stop, version) in each() {
        let mut broker = broker();
        let mut subscriber = persistent_client(broker.addr(), version, "away");
        subscriber.subscribe("gone/a", 1);
        subscriber.subscribe("gone/b", 1);
        assert_eq!(subscriber.unsubscribe("gone/a"), 0);
        stop_and_restart(&mut broker, stop);
        let mut publisher = Client::v5(broker.addr(), "publisher");
        assert_eq!(publisher.publish("gone/a", "x", 1), NO_SUBSCRIBERS);
        assert_eq!(publisher.publish("gone/b", "y", 1), 0);
        assert_eq!(payloads(&fetch(broker.addr(), version, "away", 1)), ["y"]);
    }
}

/// A new SUBSCRIBE to a filter replaces the earlier subscription.
#[test]
fn replaced_subscription_stays_replaced_after_restart() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        let mut subscriber = persistent_client(broker.addr(), Version::V5, "away");
        subscriber.subscribe_with(&[("replaced", 2)], &[prop::subscription_identifier(7)]);
        subscriber.subscribe_with(&[("replaced", 1)], &[]);
        subscriber.disconnect();
        stop_and_restart(&mut broker, stop);
        Client::v5(broker.addr(), "publisher").publish("replaced", "x", 2);
        let messages = fetch(broker.addr(), Version::V5, "away", 1);
        assert_eq!((messages[0].qos, messages[0].props.as_slice()), (1, &[][..]));
    }
}

/// Messages published both before and after the restart carry the subscription identifiers.
#[test]
fn subscription_identifiers_are_kept() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        let mut subscriber = persistent_client(broker.addr(), Version::V5, "away");
        subscriber.subscribe_with(&[("ids/+", 1)], &[prop::subscription_identifier(268_435_455)]);
        subscriber.subscribe_with(&[("ids/#", 2)], &[prop::subscription_identifier(1)]);
        subscriber.disconnect();
        Client::v5(broker.addr(), "publisher").publish("ids/x", "before", 2);
        stop_and_restart(&mut broker, stop);
        Client::v5(broker.addr(), "publisher").publish("ids/x", "after", 2);
        let messages = fetch(broker.addr(), Version::V5, "away", 2);
        assert_eq!(payloads(&messages), ["before", "after"]);
        for message in messages {
            let mut props = message.props.clone();
            props.sort_by_key(|p| format!("{p:?}"));
            assert_eq!(props, [prop::subscription_identifier(1), prop::subscription_identifier(268_435_455)]);
            assert_eq!(message.qos, 2, "expected the higher of the two QoS levels");
        }
    }
}

/// No Local applies to the session, even on a new connection to a new process.
#[test]
fn no_local_and_retain_as_published_are_kept() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        let mut client = persistent_client(broker.addr(), Version::V5, "options");
        client.subscribe("nolocal", 1 | NO_LOCAL);
        client.subscribe("flag/kept", 1 | RETAIN_AS_PUBLISHED);
        client.subscribe("flag/dropped", 1);
        client.disconnect();
        stop_and_restart(&mut broker, stop);
        let mut other = Client::v5(broker.addr(), "other");
        other.publish("nolocal", "of another", 1);
        other.publish_retained("flag/kept", "kept", 1);
        other.publish_retained("flag/dropped", "dropped", 1);
        let mut client = persistent_client(broker.addr(), Version::V5, "options");
        assert!(client.session_present());
        client.publish("nolocal", "of its own", 1);
        let got: Vec<_> = client.recv_publishes(3).iter().map(|m| (m.text(), m.retain)).collect();
        let wanted = [("of another", false), ("kept", true), ("dropped", false)];
        assert_eq!(got, wanted.map(|(text, retain)| (text.to_owned(), retain)));
        client.expect_no_publish(SILENCE / 4);
    }
}

/// Each message goes to one member of the group, before and after the restart.
#[test]
#[ignore = "slow"]
fn share_group_survives_restart() {
    for (stop, version) in each() {
        let mut broker = broker();
        for member in ["m1", "m2"] {
            create_offline_session(broker.addr(), version, member, "$share/workers/jobs/+", 2);
        }
        create_offline_session(broker.addr(), version, "apart", "jobs/+", 1);
        let mut publisher = Client::connect_with(broker.addr(), version, "publisher", |c| c);
        for number in 0..10 {
            publisher.publish("jobs/x", number.to_string(), 2);
        }
        stop_and_restart(&mut broker, stop);
        let mut publisher = Client::connect_with(broker.addr(), version, "publisher", |c| c);
        for number in 10..20 {
            publisher.publish("jobs/x", number.to_string(), 1);
        }
        fetch(broker.addr(), version, "apart", 20);
        let mut members = ["m1", "m2"].map(|id| persistent_client(broker.addr(), version, id));
        let mut got = Vec::new();
        for member in &mut members {
            while let Some(message) = member.recv_publish(SILENCE) {
                got.push(message.text().parse::<u32>().expect("a number"));
            }
        }
        got.sort_unstable();
        assert_eq!(got, (0..20).collect::<Vec<u32>>(), "each message must go to exactly one member");
    }
}

#[test]
fn many_subscriptions_survive_restart() {
    const FILTERS: usize = 600;
    let mut broker = broker();
    let mut subscriber = persistent_client(broker.addr(), Version::V311, "many");
    let filters: Vec<String> = (0..FILTERS).map(|n| format!("many/{n}/+/#")).collect();
    let pairs: Vec<(&str, u8)> = filters.iter().map(|filter| (filter.as_str(), 1)).collect();
    assert_eq!(subscriber.subscribe_with(&pairs, &[]), vec![1; FILTERS]);
    stop_and_restart(&mut broker, Stop::Kill);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for n in (0..FILTERS).step_by(37) {
        assert_eq!(publisher.publish(&format!("many/{n}/x/y"), "x", 1), 0);
    }
    fetch(broker.addr(), Version::V311, "many", FILTERS.div_ceil(37));
}
