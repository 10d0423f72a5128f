//! Memory used by delayed messages and incomplete CONNECT packets.

use primer_harness::wire::{Version, publish};
use primer_harness::{Broker, Client, Raw};

use crate::greedy::neighbour::Neighbour;

/// Regression: each message in a burst kept the whole burst's read buffer alive, so 5 MB of delayed messages used 577
/// MB.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn delayed_messages_do_not_pin_read_buffers() {
    let broker = Broker::start();
    let mut client = Client::v311(broker.addr(), "greedy");
    let neighbour = Neighbour::of(&broker);
    let before = broker.resident_bytes();
    let packet = publish(Version::V311, "$delayed/3600/x", b"x").build();
    for _ in 0..50 {
        client.send(&packet.repeat(1_000));
        client.ping();
    }
    let grown = broker.resident_bytes().saturating_sub(before);
    assert!(grown < 50_000 * 1_000, "50,000 two-byte messages use {grown} bytes");
    neighbour.leave("50,000 delayed messages");
}

/// Regression: 1,500 large CONNECT packets that lacked their last byte used 718 MB, regardless of the memory limit.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn incomplete_connects_use_bounded_memory() {
    let broker = Broker::with_args(&["--memory-limit", "64M"]);
    let neighbour = Neighbour::of(&broker);
    let before = broker.resident_bytes();
    // A CONNECT that declares 400 kB but sends only 300 kB.
    let mut connect = vec![0x10, 0x80, 0xb5, 0x18, 0, 4, b'M', b'Q', b'T', b'T', 4, 0x06, 0, 60, 0, 1, b'c'];
    connect.resize(300_000, 0);
    let mut strangers: Vec<Raw> = (0..300).map(|_| Raw::connect(broker.addr())).collect();
    for stranger in &mut strangers {
        // The broker may have closed the connection.
        let _ = stranger.try_send(&connect);
    }
    let mut newcomer = Client::v5(broker.addr(), "newcomer");
    newcomer.ping();
    let grown = broker.resident_bytes().saturating_sub(before);
    assert!(grown < 40_000_000, "90 MB of incomplete CONNECTs use {grown} bytes");
    drop(strangers);
    neighbour.leave("300 unfinished CONNECTs");
}
