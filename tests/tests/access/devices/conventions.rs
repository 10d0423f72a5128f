//! Tests Sparkplug B and Home Assistant discovery.

use primer_harness::{Broker, Client, eventually, wire::Will};
use serde_json::json;

use super::{device, listed, watch};
use crate::access::{
    login::{NOT_AUTHORIZED, start},
    test_dir::TestDir,
};

/// Returns a payload with timestamp 1 and a `bdSeq` metric (UInt64).
fn payload(bd_seq: u8) -> Vec<u8> {
    [&b"\x08\x01\x12\x0b\x0a\x05bdSeq\x20\x08\x58"[..], &[bd_seq]].concat()
}

#[test]
fn sparkplug_births_are_retained_and_drive_presence() {
    let dir = TestDir::new();
    let broker = start(&dir, "[devices]\nsparkplug = true");
    let mut host = watch(&broker, "spBv1.0/g/NDEATH/#");
    let death = "spBv1.0/g/NDEATH/n";
    let mut edge = Client::v5_with(broker.addr(), "", |connect| connect.will(Will::new(death, &payload(2)).qos(1)));
    edge.subscribe("spBv1.0/g/NCMD/n", 1);
    for topic in ["NBIRTH/n", "DBIRTH/n/d1", "DBIRTH/n/d2", "DDEATH/n/d2"] {
        edge.publish(&format!("spBv1.0/g/{topic}"), payload(2), 1);
    }
    edge.publish(death, payload(1), 1); // the will of the connection before
    Client::v5(broker.addr(), "spBv1.0/g/n").disconnect(); // a client that only has the name
    assert_eq!(listed(&broker, "--online"), ["spBv1.0/g/n", "spBv1.0/g/n/d1"]);
    assert_eq!(watch(&broker, "$sparkplug/certificates/spBv1.0/g/NBIRTH/n").recv().payload, payload(2));
    assert_eq!(edge.publish_retained("$sparkplug/certificates/spBv1.0/g/NBIRTH/n", "forged", 1), NOT_AUTHORIZED);
    device(&broker, "rebirth g/n");
    assert!(edge.recv().payload.windows(20).any(|bytes| bytes == b"Node Control/Rebirth"));

    edge.abort();
    let will = host.recv_publishes(2).remove(1).payload;
    assert!(will.len() == payload(2).len() + 5 && will.windows(13).any(|bytes| bytes == &payload(2)[2..]), "{will:?}");
    eventually("all devices are offline", || listed(&broker, "--online").is_empty());
    assert_eq!(
        device(&broker, "show spBv1.0/g/n/d1")["reason"],
        "tcp_closed",
        "the disconnect must be recorded before the will"
    );
    assert_eq!(device(&broker, "rm spBv1.0/g/n")["cleared"], 3);
    assert_eq!(listed(&broker, ""), [""; 0]);
    watch(&broker, "$sparkplug/#").expect_no_publish_before_ping();
}

/// Regression: an edge node without a will, or one that left with DISCONNECT, stayed online forever.
#[test]
fn disconnected_edge_node_goes_offline() {
    let dir = TestDir::new();
    let broker = start(&dir, "[devices]\nsparkplug = true");
    let publish_births = |topics: &[&str]| {
        let mut edge = Client::v5(broker.addr(), "");
        topics
            .iter()
            .for_each(|topic| assert_eq!(edge.publish(&format!("spBv1.0/g/{topic}"), payload(2), 1) & 0x80, 0));
        edge
    };
    let first = publish_births(&["NBIRTH/n", "DBIRTH/n/d", "NBIRTH/moved"]);
    let second = publish_births(&["NBIRTH/moved"]);
    let _third = publish_births(&["NBIRTH/polite", "NDEATH/polite"]);
    assert_eq!(device(&broker, "show spBv1.0/g/polite")["reason"], "NDEATH");
    first.disconnect();
    eventually("only the device with the later birth is online", || listed(&broker, "--online") == ["spBv1.0/g/moved"]);
    second.abort();
    eventually("no device is online", || listed(&broker, "--online").is_empty());
}

#[test]
fn removing_device_clears_home_assistant_discovery() {
    let broker = Broker::start();
    let mut plug = Client::v5(broker.addr(), "plug");
    let mut gateway = Client::v5(broker.addr(), "gateway");
    let full = json!({"dev": {"ids": ["a4cf"], "name": "Kitchen", "mdl": "S26", "sw": "14.1"}});
    plug.publish_retained("homeassistant/sensor/a4cf_power/config", r#"{"dev":{"ids":"a4cf"}}"#, 1);
    plug.publish_retained("homeassistant/switch/a4cf/config", full.to_string(), 1);
    gateway.publish_retained("homeassistant/light/0x17/light/config", r#"{"device":{"model":"Bulb"}}"#, 1);
    gateway.publish_retained("homeassistant/light/0x18/light/config", "{}", 1);
    let product = &device(&broker, "show plug")["products"][0];
    assert_eq!([&product["name"], &product["model"], &product["firmware"]], ["Kitchen", "S26", "14.1"]);

    let mut assistant = watch(&broker, "homeassistant/#");
    assistant.recv_publishes(4);
    assert_eq!([&device(&broker, "rm plug")["cleared"], &device(&broker, "rm 0x17")["cleared"]], [2, 1]);
    assert!(assistant.recv_publishes(3).iter().all(|message| message.payload.is_empty()));
    let mut later = watch(&broker, "homeassistant/#");
    assert_eq!(later.recv().topic, "homeassistant/light/0x18/light/config");
    later.expect_no_publish_before_ping();
}
