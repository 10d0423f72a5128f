//! Runs the same greedy loads against Primer and then mosquitto, and prints how long an ordinary client waited on each.

use primer_harness::wire::{Ack, Version, connect, publish, subscribe};
use primer_harness::{Broker, Client, Launch, Raw};

use crate::greedy::neighbour::Neighbour;
use crate::greedy::subscriptions::{MANY_FILTERS, join_groups};

/// A greedy load's name, and the function that applies it to a broker.
type Load = (&'static str, fn(&Broker));

#[test]
#[ignore = "needs mosquitto"]
fn ordinary_client_is_served_alongside_greedy_ones() {
    let loads: [Load; 3] = [
        ("20 publishes to 10,000 groups", publishes_to_groups),
        ("4,096 filters that match each publish", overlapping_filters),
        ("20 connections that do not read 50 MB", connections_that_do_not_read),
    ];
    for (name, load) in loads {
        let broker = Broker::with_args(&MANY_FILTERS);
        let neighbour = Neighbour::of(&broker);
        load(&broker);
        neighbour.leave(name);
        let mosquitto = Launch::mosquitto();
        let broker = mosquitto.start();
        let neighbour = Neighbour::of(&broker);
        let has_succeeded = std::panic::catch_unwind(|| load(&broker)).is_ok();
        let served =
            neighbour.stop().map_or_else(|_| "was not served".to_owned(), |(_, longest)| format!("{longest:?}"));
        println!("at mosquitto: {served}{}", if has_succeeded { "" } else { ", and the load did not come through" });
    }
}

fn publishes_to_groups(broker: &Broker) {
    let mut members = [Client::v311(broker.addr(), "member")];
    join_groups(&mut members);
    let mut publisher = Client::v311(broker.addr(), "publisher");
    let publishes = (1..=20).flat_map(|pid| publish(Version::V311, "t", b"x").qos(1, pid).build());
    publisher.send(&publishes.collect::<Vec<_>>());
    for pid in 1..=20 {
        publisher.await_ack(Ack::Puback, pid);
    }
}

fn overlapping_filters(broker: &Broker) {
    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
    let filter = |bits: usize| {
        let levels = names.iter().enumerate().map(|(level, name)| if bits >> level & 1 == 0 { name } else { &"+" });
        levels.copied().collect::<Vec<&str>>().join("/")
    };
    let mut reader = Client::v5(broker.addr(), "reader");
    for thousand in 0..4 {
        let filters: Vec<String> = (0..1_024).map(|n| filter(thousand * 1_024 + n)).collect();
        reader.subscribe_with(&filters.iter().map(|filter| (&**filter, 0)).collect::<Vec<_>>(), &[]);
    }
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for _ in 0..100 {
        publisher.publish(&names.join("/"), "x", 1);
    }
}

fn connections_that_do_not_read(broker: &Broker) {
    let silent: Vec<Raw> = (0..20)
        .map(|n| {
            let mut raw = Raw::connect(broker.addr());
            raw.send(&connect(Version::V5, &format!("silent{n}")).build());
            raw.recv(true);
            raw.send(&subscribe(Version::V5, 1, &[("flood", n % 2)]));
            raw.recv(true);
            raw
        })
        .collect();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for _ in 0..100 {
        publisher.publish("flood", vec![7; 500_000], 1);
    }
    drop(silent);
}
