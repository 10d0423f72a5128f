//! Tests the client, retained message and ban commands over MQTT, sent to a node that does not serve the client.

use primer_harness::{Broker, Client, ScratchDir, cli::against};
use serde_json::{Value, json};

use crate::cluster::{
    accounts::{log_in, with_password},
    fixture::{Cluster, DATA, eventually},
};

const NOT_AUTHORIZED: u8 = 0x87;
const BANNED: u8 = 0x8A;
const ADMINISTRATIVE_ACTION: u8 = 0x98;

/// Sends one command and returns its response.
#[track_caller]
fn send(client: &mut Client, handler: &str, command: &str, mut fields: Value) -> Value {
    fields["command"] = command.into();
    let request = json!({"commands": [fields]}).to_string();
    assert_eq!(client.publish(&format!("$CONTROL/{handler}/v1"), request, 1), 0);
    let mut response: Value = serde_json::from_slice(&client.recv().payload).expect("JSON");
    response["responses"][0].take()
}

/// Sends one command that must succeed, and returns its data.
#[track_caller]
fn run(client: &mut Client, handler: &str, command: &str, fields: Value) -> Value {
    let mut response = send(client, handler, command, fields);
    assert!(response["error"].is_null(), "{response}");
    response["data"].take()
}

/// Returns one field from every row.
fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().expect("rows").iter().map(|row| row[field].clone()).collect()
}

/// Starts two nodes that enforce ACL rules. `ann` may run all commands but may only read `open/#`, and `van` may use
/// all ordinary topics. Returns `ann` connected to the first node and `van` connected to the second.
fn start() -> (Cluster, Client, Client) {
    let cluster = Cluster::start_with(2, DATA);
    for name in ["ann", "van"] {
        with_password(&cluster.nodes[0], "create", name, "secret").assert_stderr(0, &[]);
    }
    for rule in ["ann write $CONTROL/#", "ann read open/#", "van readwrite #"] {
        against(&cluster.nodes[0], &format!("acl create --user {rule}")).assert_stderr(0, &[]);
    }
    against(&cluster.nodes[0], "acl require on").printed(0, &[]);
    let ann = log_in(&cluster.nodes[0], "ann", "secret").expect("a user");
    let van = log_in(&cluster.nodes[1], "van", "secret").expect("a user");
    (cluster, ann, van)
}

#[test]
fn commands_manage_client_on_another_node() {
    let (cluster, mut ann, mut van) = start();
    assert_eq!(run(&mut ann, "client", "getClient", json!({"client": "van"}))["node"], "node1");
    let clients = run(&mut ann, "client", "listClients", json!({"user_contains": "an", "skip": 1}));
    assert_eq!((column(&clients["rows"], "client"), &clients["count"]), (json!(["van"]), &json!(2)));

    run(&mut ann, "client", "subscribe", json!({"client": "van", "topic": "open/+", "qos": 1}));
    van.publish("open/door", "hello", 1);
    assert_eq!(van.recv().text(), "hello");
    let topics = run(&mut ann, "client", "listTopics", json!({"topic": "open/+"}));
    assert_eq!(topics["rows"], json!([{"topic": "open/+", "node": "node1"}]));
    run(&mut ann, "client", "unsubscribe", json!({"client": "van", "topic": "open/+"}));
    assert_eq!(run(&mut ann, "client", "listSubscriptions", json!({"client": "van"}))["count"], 0);
    let denied = send(&mut ann, "client", "subscribe", json!({"client": "ann", "topic": "secret/+"}));
    assert_eq!(denied["code"], "BAD_REQUEST");

    run(&mut ann, "client", "disconnectClient", json!({"client": "van"}));
    assert_eq!(van.expect_closed(), Some(ADMINISTRATIVE_ACTION));
    assert_eq!(send(&mut ann, "client", "getClient", json!({"client": "nobody"}))["code"], "NOT_FOUND");

    let ban = json!({"as": "clientid", "who": "van"});
    run(&mut ann, "ban", "createBan", ban.clone());
    assert_eq!(send(&mut ann, "ban", "createBan", ban.clone())["code"], "ALREADY_EXISTS");
    assert_eq!(column(&run(&mut ann, "ban", "listBans", json!({}))["rows"], "who"), json!(["van"]));
    eventually("the ban takes effect", || log_in(&cluster.nodes[1], "van", "secret").err() == Some(Some(BANNED)));
    run(&mut ann, "ban", "deleteBan", ban);
    eventually("the ban is lifted", || log_in(&cluster.nodes[1], "van", "secret").is_ok());
    against(&cluster.nodes[0], "audit").printed(0, &["disconnectClient van", "createBan clientid van"]);
}

#[test]
fn commands_hide_messages_that_caller_may_not_read() {
    let (_cluster, mut ann, mut van) = start();
    van.manual_ack();
    van.subscribe("+/door", 1);
    for topic in ["secret/door", "open/door"] {
        van.publish_retained(topic, "x", 1);
        van.recv();
    }
    let open = json!({"topic": "open/door"});
    eventually("the message is replicated", || {
        send(&mut ann, "retained", "getRetained", open.clone())["error"].is_null()
    });

    let page = run(&mut ann, "client", "listClientMessages", json!({"client": "van", "in_flight": true}));
    assert_eq!((column(&page["messages"], "topic"), &page["count"]), (json!(["open/door"]), &json!(2)));
    let retained = run(&mut ann, "retained", "listRetained", json!({}));
    assert_eq!((column(&retained["rows"], "topic"), &retained["count"]), (json!(["open/door"]), &json!(1)));
    assert_eq!(retained["rows"][0]["publisher"], "van");
    assert_eq!(run(&mut ann, "retained", "listRetainedLevel", json!({}))["prefixes"], json!(["open/"]));
    for command in ["getRetained", "deleteRetained"] {
        assert_eq!(send(&mut ann, "retained", command, json!({"topic": "secret/door"}))["code"], "NOT_FOUND");
    }
    run(&mut ann, "retained", "deleteRetained", open.clone());
    assert_eq!(send(&mut ann, "retained", "getRetained", open)["code"], "NOT_FOUND");
}

/// Regression: dynamic security usually restricts subscribing but not receiving, and only the latter was checked.
#[test]
fn retained_commands_apply_subscribe_rules() {
    let acls = [("publishClientSend", "$CONTROL/#"), ("publishClientSend", "#"), ("subscribePattern", "open/#")]
        .map(|(kind, topic)| json!({"acltype": kind, "topic": topic, "allow": true}));
    let security = json!({
        "defaultACLAccess": {"publishClientSend": false, "publishClientReceive": true, "subscribe": false},
        "clients": [],
        "groups": [{"groupname": "guests", "roles": [{"rolename": "guest"}]}],
        "anonymousGroup": "guests",
        "roles": [{"rolename": "guest", "acls": acls}],
    });
    let site = ScratchDir::new("dynamic-security");
    site.write("security.json", security.to_string());
    site.write("primer.toml", "[access]\nallow_anonymous = true\ndynamic_security_file = 'security.json'\n");
    let broker = Broker::with_args(&["--config", &site.arg("primer.toml")]);
    let mut guest = Client::v5(broker.addr(), "guest");
    for topic in ["secret/door", "open/door"] {
        guest.publish_retained(topic, "x", 1);
    }
    let retained = run(&mut guest, "retained", "listRetained", json!({}));
    assert_eq!(column(&retained["rows"], "topic"), json!(["open/door"]));
}

/// A delivery's topic does not always name its queue, so the caller's permission for that queue cannot be checked.
#[test]
fn client_messages_omit_queue_deliveries() {
    let (cluster, mut ann, mut van) = start();
    against(&cluster.nodes[0], "acl create --user ann read $queue/#").assert_stderr(0, &[]);
    against(&cluster.nodes[1], "acl create --user van readwrite $queue/#").assert_stderr(0, &[]);
    van.manual_ack();
    van.subscribe("$queue/jobs", 1);
    van.publish("$queue/jobs", "x", 1);
    van.recv();
    let page = run(&mut ann, "client", "listClientMessages", json!({"client": "van", "in_flight": true}));
    assert_eq!((&page["messages"], &page["count"]), (&json!([]), &json!(1)));
}

#[test]
fn commands_require_permission_for_their_own_handler() {
    let (cluster, mut ann, mut van) = start();
    for handler in ["broker", "device"] {
        against(&cluster.nodes[0], &format!("acl create --user van write $CONTROL/{handler}/v1")).assert_stderr(0, &[]);
    }
    for (handler, command) in [
        ("client", json!({"command": "disconnectClient", "client": "ann"})),
        ("retained", json!({"command": "listRetained"})),
        ("ban", json!({"command": "createBan", "as": "clientid", "who": "ann"})),
    ] {
        let request = json!({"commands": [command]}).to_string();
        assert_eq!(van.publish(&format!("$CONTROL/{handler}/v1"), request, 1), NOT_AUTHORIZED);
    }
    van.expect_no_publish_before_ping();
    ann.ping();

    // The `broker` handler's command delegates to the `client` handler, but needs no permission for it.
    run(&mut van, "broker", "disconnect", json!({"client": "ann"}));
    assert_eq!(ann.expect_closed(), Some(ADMINISTRATIVE_ACTION));
}
