//! Restoring into a non-empty directory: entries with the same name are replaced, and everything else is kept.

use primer_harness::{Client, ScratchDir, cli::against};

use crate::dump::fixture::{durable, primer, primer_with, serve, small_store, stop};

#[test]
#[ignore = "slow"]
fn merge_replaces_only_same_name_sessions_and_retained() {
    let dir = ScratchDir::new("dump");
    let from = dir.arg("from");
    let into = dir.arg("into");
    small_store(&from, "both", 3);
    let dump = primer(&["backup", "--data", &from]).assert_success().stdout;
    let broker = serve(&into);
    let mut both = durable(&broker, "both");
    both.subscribe("replaced/#", 1);
    both.disconnect();
    let mut there = durable(&broker, "there");
    there.subscribe("replaced/#", 1);
    there.subscribe("there/#", 2);
    there.disconnect();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    publisher.publish("replaced/t", "for both sessions", 1);
    publisher.publish("there/t", "for one", 1);
    publisher.publish_retained("small/retained", "older", 1);
    publisher.publish_retained("there/retained", "kept", 1);
    publisher.publish("$delayed/2/there/delayed", "later", 1);
    stop(broker);
    primer_with(&["restore", "--data", &into, "-"], &dump).failed_with(&["not empty", "2 sessions"]);
    primer_with(&["restore", "--merge", "--data", &into, "-"], &dump).assert_success();
    primer(&["store", "check", "--data", &into]).assert_success();
    // Merging again gives the same result, because sessions and retained messages are keyed by name.
    primer_with(&["restore", "--merge", "--data", &into, "-"], &dump).assert_success();
    let broker = serve(&into);
    let mut both = durable(&broker, "both");
    assert!(both.session_present());
    let payloads: Vec<String> = both.recv_publishes(4).iter().map(|message| message.text()).collect();
    assert_eq!(payloads, ["message 0 for both", "message 1 for both", "message 2 for both", "retained of both"]);
    both.expect_no_publish_before_ping();
    let mut there = durable(&broker, "there");
    let payloads: Vec<String> = there.recv_publishes(4).iter().map(|message| message.text()).collect();
    assert_eq!(payloads, ["for both sessions", "for one", "kept", "later"]);
    let mut reader = Client::v5(broker.addr(), "reader");
    reader.subscribe("#", 1);
    let mut retained: Vec<String> = reader.recv_publishes(3).iter().map(|message| message.text()).collect();
    retained.sort();
    assert_eq!(retained, ["kept", "retained", "retained of both"]);
    stop(broker);
}

/// Regression: a merge dropped the target directory's users.
#[test]
#[ignore = "slow"]
fn merge_keeps_users_and_acl_rules_from_both() {
    let dir = ScratchDir::new("dump");
    for site in ["from", "into"] {
        let broker = serve(&dir.arg(site));
        for name in [site, "both"] {
            primer_with(&["user", "create", name, "-p", &broker.port().to_string()], site.as_bytes()).assert_success();
        }
        against(&broker, &format!("acl create --user {site} read {site}/#")).assert_stderr(0, &[]);
        stop(broker);
    }
    let dump = primer(&["backup", "--data", &dir.arg("from")]).assert_success().stdout;
    primer_with(&["restore", "--merge", "--data", &dir.arg("into"), "-"], &dump).assert_success();
    let broker = serve(&dir.arg("into"));
    against(&broker, "pub -t a -n -q 0 -u both -P from").text();
    against(&broker, "user ls").printed(0, &["both", "from", "into"]);
    against(&broker, "acl ls").printed(0, &["from/#", "into/#"]);
}
