//! Changing limits with a reload.

use std::time::Duration;

use primer_harness::{
    Client,
    http::Http,
    wire::{Version, prop, publish},
};

use super::fixture::{Site, refusal};

const QUOTA_EXCEEDED: u8 = 0x97;

fn resume(site: &Site) -> Client {
    Client::v5_with(site.broker.addr(), "away", |connect| connect.clean(false).session_expiry(600))
}

/// Leaves behind an offline session that is subscribed to `t`.
fn leave_session(site: &Site) {
    let mut away = resume(site);
    away.subscribe("t", 1);
    away.send(&primer_harness::wire::disconnect());
    away.expect_closed();
}

fn publish_numbers(publisher: &mut Client, numbers: std::ops::Range<usize>) {
    numbers.for_each(|number| assert_eq!(publisher.publish("t", number.to_string(), 1), 0));
}

/// Consumes all of the session's messages, then disconnects again.
fn take_numbers(site: &Site, last: usize) -> Vec<usize> {
    let mut client = resume(site);
    let mut numbers = Vec::new();
    while numbers.last() != Some(&last) {
        numbers.push(client.recv().text().parse().unwrap());
    }
    client.send(&primer_harness::wire::disconnect());
    client.expect_closed();
    numbers
}

#[test]
fn new_limits_apply_only_to_new_connections() {
    let site = Site::start("");
    let mut old = site.client("old");
    site.reload("[mqtt]\nmax_packet_size = 1000\nmax_qos = 1\nreceive_maximum = 7\nretain_available = false\n");
    let mut new = site.client("new");
    let advertised = [prop::MAXIMUM_PACKET_SIZE, prop::MAXIMUM_QOS, prop::RECEIVE_MAXIMUM, prop::RETAIN_AVAILABLE];
    assert_eq!(advertised.map(|id| prop::number(new.connack_props(), id)), [1000, 1, 7, 0].map(Some));
    new.send(&publish(Version::V5, "t", &[0; 2000]).build());
    assert_eq!(new.expect_closed(), Some(0x95));
    assert!(old.publish_retained("t", [0; 2000], 2) < 0x80);
}

#[test]
fn raised_packet_size_applies_to_http_publishes() {
    let site = Site::start("[mqtt]\nmax_packet_size = 1000\n");
    let http = Http::as_role(&site.broker, "administrator");
    let request = format!(r#"POST publish {{"topic":"t","payload":"{}"}}"#, "x".repeat(3 << 20));
    let mut client = site.client("c");
    client.subscribe("t", 0);
    http.expect(r#"POST publish {"topic":"t","payload":"small"}"#, 200, &[]);
    site.reload("");
    http.expect(&request, 200, &[]);
    assert_eq!([client.recv().payload.len(), client.recv().payload.len()], [5, 3 << 20]);
}

#[test]
fn lowered_connection_limit_rejects_only_new_clients() {
    let mut site = Site::start("");
    let mut clients = ["1", "2", "3"].map(|id| site.client(id));
    site.reload("[mqtt]\nmax_connections = 2\n");
    assert_eq!(refusal(site.broker.addr()), None);
    clients.iter_mut().for_each(Client::ping);
    site.write("primer.toml", "");
    site.broker.sighup_and_wait_for("setting=mqtt.max_connections change=changed from 2 to 1000000");
    site.client("4").ping();
}

#[test]
fn new_quota_counts_existing_connections() {
    let mut site = Site::start("");
    let mut clients = ["1", "2", "3"].map(|id| site.client(id));
    site.write("primer.toml", "[devices]\nconnection_quotas = ['address *=2']\n");
    site.broker.sighup_and_wait_for("reloaded configuration");
    clients.iter_mut().for_each(Client::ping);
    assert_eq!(refusal(site.broker.addr()), Some(QUOTA_EXCEEDED));
    site.write("primer.toml", "[devices]\nconnection_quotas = ['address *=4']\n");
    site.broker.sighup_and_wait_for("reloaded configuration");
    clients.iter_mut().for_each(Client::ping);
    let _fourth = site.client("4");
    assert_eq!(refusal(site.broker.addr()), Some(QUOTA_EXCEEDED));
}

#[test]
fn rate_limit_changes_apply_to_connected_client() {
    let mut site = Site::start("");
    let mut reader = site.client("reader");
    reader.subscribe("t", 0);
    let mut flooder = site.client("flooder");
    site.reload("[mqtt]\nmax_byte_rate = 1000\n");
    // The broker handles this packet and then stops reading for about ten minutes.
    flooder.publish("t", vec![0; 600_000], 0);
    assert_eq!(reader.recv().payload.len(), 600_000);
    flooder.publish("t", "held back", 0);
    reader.expect_no_publish(Duration::from_millis(300));
    site.write("primer.toml", "");
    site.broker.sighup_and_wait_for("reloaded configuration");
    assert_eq!(reader.recv().text(), "held back");
}

#[test]
fn lowered_queue_limit_drops_nothing_and_applies_after_drain() {
    let site = Site::start("[storage]\ndirectory = 'data'\nsync = 'background'\n");
    let config = |max: usize| {
        format!("[storage]\ndirectory = 'data'\nsync = 'background'\n[sessions]\nmax_queued_messages = {max}\n")
    };
    leave_session(&site);
    let mut publisher = site.client("publisher");
    publish_numbers(&mut publisher, 0..50);
    site.try_reload(&config(10)).printed(0, &["the new queue limits are exceeded by 1 session;"]);
    publish_numbers(&mut publisher, 50..60);
    assert_eq!(take_numbers(&site, 59), Vec::from_iter(0..60));
    publish_numbers(&mut publisher, 0..30);
    assert!(take_numbers(&site, 29).len() <= 10);

    site.reload(&config(100));
    publish_numbers(&mut publisher, 0..90);
    assert_eq!(take_numbers(&site, 89).len(), 90);
}

#[test]
fn switching_overflow_to_reject_keeps_backlog() {
    let site = Site::start("");
    leave_session(&site);
    let mut publisher = site.client("publisher");
    publish_numbers(&mut publisher, 0..20);
    site.reload("[sessions]\nmax_queued_messages = 10\noverflow = 'reject'\n");
    assert_eq!(publisher.publish("t", "20", 1), QUOTA_EXCEEDED);
    assert_eq!(take_numbers(&site, 19), Vec::from_iter(0..20));
}

/// The store evicts old messages only under the `drop_oldest` policy, so it must be notified of the change.
#[test]
#[ignore = "slow"]
fn full_disk_evicts_nothing_after_switch_to_reject() {
    let storage = "[storage]\ndirectory = 'data'\ndisk_limit = '36M'\n";
    let site = Site::start(storage);
    leave_session(&site);
    site.reload(&format!("{storage}[sessions]\noverflow = 'reject'\n"));
    let mut publisher = site.client("publisher");
    let accepted =
        (0..1000_u32).take_while(|number| publisher.publish("t", number.to_be_bytes().repeat(16_000), 1) == 0);
    let accepted = accepted.count();
    assert!(accepted < 1000, "64 MB must not fit");
    assert_eq!(resume(&site).recv_publishes(accepted)[0].payload[..4], [0; 4]);
}

#[test]
fn memory_limit_can_rise_but_not_fall_below_usage() {
    let config = |limit: &str| format!("[node]\nmemory_limit = '{limit}'\n[sessions]\noverflow = 'reject'\n");
    let mut site = Site::start(&config("8M"));
    leave_session(&site);
    let mut publisher = site.client("publisher");
    let mut fill = |count: usize| (0..count).take_while(|_| publisher.publish("t", vec![0; 50_000], 1) == 0).count();
    let first = fill(200);
    assert!(first < 200);
    // This address has used up its share of memory, so the command wouldn't be able to connect.
    site.write("primer.toml", &config("128M"));
    site.broker.sighup_and_wait_for("reloaded configuration");
    assert_eq!(fill(200), 200);
    site.try_reload(&config("8M")).printed(1, &["keeping current limits", "could cause message loss"]);
    assert_eq!(fill(10), 10);
    site.reload(&config("64M"));
    assert_eq!(resume(&site).recv_publishes(first + 210).len(), first + 210);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: prlimit")]
fn acks_wait_for_disk_after_sync_mode_reload() {
    for keys in ["sync = 'batch'", "sync = 'background'\ntopics_batch = ['t']"] {
        let site = Site::start("[storage]\ndirectory = 'data'\nsync = 'background'\n");
        leave_session(&site);
        let mut publisher = site.client("publisher");
        site.reload(&format!("[storage]\ndirectory = 'data'\n{keys}\n"));
        assert_eq!(publisher.publish("t", "stored", 1), 0);
        site.broker.fail_writes(true);
        assert!(publisher.publish("t", "not stored", 1) >= 0x80, "{keys}");
    }
}

#[test]
fn reload_enables_and_disables_sys_topics() {
    let site = Site::start("[sys]\ninterval = 0\n");
    let mut watcher = site.client("watcher");
    watcher.subscribe("$SYS/broker/version", 0);
    watcher.expect_no_publish_before_ping();
    site.reload("[sys]\ninterval = '1h'\n");
    assert!(watcher.recv().text().starts_with("primer version"));
    site.reload("[sys]\ninterval = 0\n");
    assert_eq!(watcher.recv().text(), "");
}
