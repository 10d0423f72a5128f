//! Both nodes of a pair created by `primer init` agree on whether a session has ended.

use std::{thread, time::Duration};

use primer_harness::{
    Client,
    wire::{Connect, Version, connect},
};

use super::site::Site;

fn login(id: &str, expiry_s: u32) -> Connect {
    connect(Version::V5, id).user("app").password(b"secret").clean(false).session_expiry(expiry_s)
}

/// Regression: a restarted node reset the expiry interval of the clients that were connected when it was killed.
#[test]
#[ignore = "slow"]
fn returning_node_reports_ended_sessions_as_absent() {
    let mut site = Site::start();
    let [first, second] = &mut site.nodes;
    let sessions = [("expired", 4), ("cleaned", 3600), ("kept", 3600)];
    let _clients = sessions.map(|(id, expiry_s)| Client::open(first.addr(), &login(id, expiry_s)));
    first.kill9();
    let _line = second.wait_for_line("failing over its sessions");
    Client::open(second.addr(), &login("cleaned", 0).clean(true)).disconnect();
    // There is no expiry event to wait for, because the second node keeps the session in case the first is merely
    // partitioned.
    thread::sleep(Duration::from_secs(8));

    first.start_again();
    let is_present = sessions.map(|(id, expiry_s)| Client::open(first.addr(), &login(id, expiry_s)).session_present());
    assert_eq!(is_present, [false, false, true]);
}
