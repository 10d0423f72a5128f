//! End-to-end tests of the device registry.

mod claims;
mod conventions;
mod limits;
mod presence;
mod registry;
mod twins;

use primer_harness::{
    Broker, Client, Raw, cli,
    wire::{Connect, Publish},
};
use serde_json::Value;

/// Runs `primer device` and returns its JSON output.
#[track_caller]
fn device(broker: &Broker, words: &str) -> Value {
    cli::against(broker, &format!("device {words} --json")).json()
}

/// Adds a device and returns its secret.
#[track_caller]
fn add(broker: &Broker, words: &str) -> String {
    device(broker, &format!("create {words}"))["devices"][0]["secret"].as_str().expect("a secret").to_owned()
}

/// Returns the IDs listed by `primer device ls`.
#[track_caller]
fn listed(broker: &Broker, words: &str) -> Vec<String> {
    let page = device(broker, format!("ls {words}").trim_end());
    page["devices"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|device| device["id"].as_str().expect("an id").into())
        .collect()
}

/// Connects a non-device client and subscribes it to `filter`.
#[track_caller]
fn watch(broker: &Broker, filter: &str) -> Client {
    let mut client = Client::v5(broker.addr(), "");
    assert_eq!(client.subscribe(filter, 1), 1);
    client
}

#[track_caller]
fn body(message: &Publish) -> Value {
    serde_json::from_slice(&message.payload).expect("JSON")
}

/// Connects from `127.0.0.HOST`, returning the reason code on failure.
#[track_caller]
fn from(host: u8, broker: &Broker, connect: &Connect) -> Result<Client, u8> {
    Client::try_over(Raw::connect_from(host, broker.addr()), connect)
        .map_err(|refused| refused.code.expect("a CONNACK"))
}
