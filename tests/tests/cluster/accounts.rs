//! Tests users and ACL rules managed at runtime: created on one node and enforced on all of them.

use std::{fs::Permissions, os::unix::fs::PermissionsExt, time::Duration};

use primer_harness::{
    Broker, Client, ScratchDir, TIMEOUT,
    cli::{self, CommandOutput, against},
    http::Http,
    program,
    wire::{self, Version},
};
use serde_json::json;

use crate::{
    cluster::fixture::{Cluster, DATA, eventually, json, status_of},
    durable::fixture::wait_for_condition,
};

const WITH_ACL_FILE: &str = "[access]\nacl_file = 'acl'\n";

const BAD_PASSWORD: u8 = 0x86;
const NOT_AUTHORIZED: u8 = 0x87;

/// Runs `primer user create` or `primer user passwd`.
pub(super) fn with_password(node: &Broker, command: &str, name: &str, password: &str) -> CommandOutput {
    cli::run(&["user", command, name, "-p", &node.port().to_string()], password.as_bytes())
}

/// Connects with a persistent session named after the user. Returns the reason code if rejected.
pub(super) fn log_in(node: &Broker, name: &str, password: &str) -> Result<Client, Option<u8>> {
    let connect = wire::connect(Version::V5, name).user(name).password(password.as_bytes());
    Client::try_open(node.addr(), &connect.clean(false).session_expiry(600)).map_err(|refused| refused.code)
}

fn connect_anonymously(node: &Broker) -> Result<Client, Option<u8>> {
    Client::try_open(node.addr(), &wire::connect(Version::V5, "")).map_err(|refused| refused.code)
}

#[test]
#[ignore = "slow"]
fn open_cluster_can_be_locked_down_step_by_step() {
    let cluster = Cluster::start_with(3, DATA);
    let [first, second, third] = &cluster.nodes[..] else { unreachable!() };
    let mut legacy = log_in(third, "legacy", "anything").expect("an open broker must accept any login");
    against(first, "user require on").failed(1, &["because no users exist"]);

    with_password(first, "create", "ann", "secret").assert_stderr(0, &["anonymous clients can still connect"]);
    legacy.ping();
    assert_eq!(log_in(second, "ann", "wrong").err(), Some(Some(BAD_PASSWORD)));
    let mut ann = log_in(third, "ann", "secret").expect("the user must exist on all nodes when the command returns");
    with_password(second, "create", "ann", "other").failed(1, &["exists"]);

    against(second, "user require on").printed(0, &["enabled mandatory authentication"]);
    assert_eq!(legacy.expect_closed(), Some(NOT_AUTHORIZED));
    assert_eq!(connect_anonymously(first).err(), Some(Some(NOT_AUTHORIZED)));

    let as_ann = |node, words: &str| against(node, &format!("{words} -u ann -P secret"));
    against(first, "acl require on").failed(1, &["add a rule first"]);
    against(first, "acl create --user ann readwrite home/#").assert_stderr(0, &["ACL rules are not enforced yet"]);
    assert_eq!(ann.subscribe("shop/#", 1), 1);
    as_ann(first, "acl require on").failed(1, &["permission denied to manage"]);
    against(first, "acl create --user ann write $CONTROL/#").assert_stderr(0, &[]);
    as_ann(first, "acl require on").printed(0, &["enabled ACL enforcement"]);
    assert_eq!(ann.publish("shop/door", "open", 1), NOT_AUTHORIZED);
    assert_eq!(ann.subscribe("home/#", 1), 1);

    as_ann(second, "acl create --everybody deny home/%u/safe").printed(0, &["added"]);
    assert_eq!(ann.publish("home/ann/safe", "open", 1), NOT_AUTHORIZED);
    as_ann(first, "why ann home/ann/safe").printed(1, &["ACL rule: --everybody deny 'home/%u/safe'"]);
    as_ann(third, "acl ls").printed(0, &["everybody", "user ann"]);
    as_ann(first, "acl rm --everybody deny home/%u/safe").printed(0, &["removed"]);
    assert_eq!(ann.publish("home/ann/safe", "open", 1), 0);

    as_ann(first, "user rm ann").printed(0, &["deleted"]);
    assert_eq!(log_in(second, "ann", "secret").err(), Some(Some(BAD_PASSWORD)));
}

#[test]
#[ignore = "slow"]
fn user_deletion_reaches_node_that_was_down() {
    let mut cluster = Cluster::start_with(2, DATA);
    for name in ["ann", "bob"] {
        with_password(&cluster.nodes[0], "create", name, "secret").assert_stderr(0, &[]);
    }
    against(&cluster.nodes[0], "user require on").assert_stderr(0, &[]);
    cluster.nodes[1].kill9();
    against(&cluster.nodes[0], "user rm bob").assert_stderr(0, &["(waiting for node1)"]);
    cluster.nodes[0].kill9();
    cluster.nodes[1].start_again();
    let _line = cluster.nodes[1].wait_for_line("allows=\"authenticated users\"");
    let mut bob = log_in(&cluster.nodes[1], "bob", "secret").expect("the node cannot know about the deletion yet");
    cluster.nodes[0].start_again();
    assert_eq!(bob.expect_closed(), Some(NOT_AUTHORIZED));
    for node in &cluster.nodes {
        assert_eq!(json(node, &["user", "ls"])["users"], json!(["ann"]));
    }
}

#[test]
fn access_files_are_authoritative_until_acl_import() {
    let folder = ScratchDir::new("accounts");
    folder.write("acl", "user van\ntopic read orders\nuser office\ntopic write #\npattern deny %u/safe\n");
    folder.write("passwd", "van:secret\noffice:secret\n");
    cli::run(&["user", "hash", "--file", &folder.arg("passwd")], b"").assert_stderr(0, &[]);
    folder.write("primer.toml", format!("{WITH_ACL_FILE}password_file = 'passwd'\n"));
    let mut broker = Broker::with_args(&[DATA, &["--config", &folder.arg("primer.toml")]].concat());
    with_password(&broker, "create", "bob", "secret").failed(1, &["cannot change users", "primer acl import"]);
    against(&broker, "acl create --user van read news").failed(1, &["cannot change ACL rules"]);
    against(&broker, "acl check van orders").printed(0, &["line 2: topic read orders", "write denied"]);
    let mut van = log_in(&broker, "van", "secret").expect("a user");
    assert_eq!(van.subscribe("orders", 1), 1);
    van.disconnect();
    let mut office = log_in(&broker, "office", "secret").expect("a user");
    assert_eq!(office.publish("orders", "seven", 1), 0);

    against(&broker, "acl import").assert_stderr(0, &[]);
    against(&broker, "acl import").assert_stderr(0, &["kept the passwords", "van"]);
    folder.write("acl", "pattern readwrite #\n");
    broker.sighup_and_wait_for("acl is ignored");
    assert_eq!(office.publish("office/safe", "open", 1), NOT_AUTHORIZED);
    assert_eq!(office.subscribe("orders", 1), NOT_AUTHORIZED);
    folder.write("primer.toml", "");
    against(&broker, "reload").assert_stderr(0, &[]);
    broker.restart();
    with_password(&broker, "passwd", "van", "new").printed(0, &["changed"]);
    assert_eq!(log_in(&broker, "van", "secret").err(), Some(Some(BAD_PASSWORD)));
    assert_eq!(log_in(&broker, "van", "new").expect("the new password must be accepted").recv().text(), "seven");
}

/// Regression: a removed or banned administrator kept their `primer dashboard` session.
#[test]
fn revoking_password_ends_its_sessions_on_all_nodes() {
    let cluster = Cluster::start_with(2, DATA);
    let [here, there] = &cluster.nodes[..] else { unreachable!() };
    let stranger = Http::of(there);
    for (name, end) in [("removed", "user rm"), ("banned", "ban create --user"), ("changed", "user passwd")] {
        with_password(here, "create", name, "secret").assert_stderr(0, &[]);
        against(here, &format!("acl create --user {name} write $CONTROL/#")).assert_stderr(0, &[]);
        let [used, unused] = [(); 2].map(|()| against(there, &format!("dashboard -u {name} -P secret")).stdout);
        let open = |link: &str| stranger.send(&format!("GET /{}", link.trim().rsplit('/').next().expect("a path")));
        let signed_in = stranger.send(&format!(r#"POST login {{"username":"{name}","password":"secret"}}"#));
        let sessions =
            [open(&used), signed_in].map(|reply| stranger.with(&format!("Cookie: {}", reply.header("set-cookie"))));
        let statuses = || sessions.each_ref().map(|session| session.send("GET keys").status);
        assert_eq!(statuses(), [200; 2]);
        let mut client = log_in(there, name, "secret").expect("a user");

        let words = format!("{end} {name} -p {}", here.port());
        cli::run(&words.split(' ').collect::<Vec<_>>(), b"new").assert_stderr(0, &[]);
        assert!(client.expect_closed().is_some());
        assert_eq!(statuses(), [401; 2], "{name}");
        assert!(!open(&unused).head.contains("set-cookie"), "{name}");
    }
}

#[test]
fn rest_manages_users_and_rules_and_rejects_invalid_ones() {
    let cluster = Cluster::start_with(2, DATA);
    let http = Http::as_role(&cluster.nodes[0], "administrator");
    http.expect(r#"POST access/users {"name":"ann","password":"hunter2"}"#, 200, &[r#""missing":[]"#]);
    let mut ann = log_in(&cluster.nodes[1], "ann", "hunter2").expect("a user");
    http.expect(r#"POST access/users {"name":"a:b","password":"x"}"#, 400, &["must not contain colons"]);
    http.expect(r#"POST access/users {"name":"bob"}"#, 400, &["`password`"]);
    http.expect(r#"PUT access/users/bob {"password":"x"}"#, 404, &["primer user ls"]);
    http.expect(r#"POST access/rules {"who":"user","access":"read","topic":"a"}"#, 400, &["`name` is required"]);
    http.expect(r#"POST access/rules {"who":"everybody","access":"read","topic":"a/#/b"}"#, 400, &["topic"]);
    http.expect(r#"POST access/rules {"who":"user","name":"ann","access":"read","topic":"a/+"}"#, 200, &[]);
    http.expect("DELETE access/rules?who=user&name=ann&access=read&topic=a/%2B", 200, &[]);
    assert_eq!(http.get("access")["rules"], json!([]));
    http.expect("DELETE access/users/ann", 200, &[]);
    assert_eq!(ann.expect_closed(), Some(NOT_AUTHORIZED));
    let audit = json(&cluster.nodes[0], &["audit"]).to_string();
    assert!(audit.contains("access/users") && !audit.contains("hunter2"), "{audit}");
}

#[test]
#[ignore = "slow"]
fn differing_acl_files_raise_one_alarm() {
    let folder = ScratchDir::new("accounts");
    let rules = "topic #\ntopic $CONTROL/#\n";
    folder.write("acl", rules);
    folder.write("primer.toml", WITH_ACL_FILE);
    let mut cluster = Cluster::start_with(2, &["--config", &folder.arg("primer.toml")]);
    let alarms = |cluster: &Cluster| {
        let mut all = json(&cluster.nodes[0], &["top"])["alarms"].as_array().expect("a list").clone();
        all.retain(|alarm| alarm["name"] == "access_files");
        all
    };
    folder.write("acl", format!("{rules}topic deny safe\n"));
    cluster.nodes[1].sighup_and_wait_for("reloaded configuration");
    eventually(
        "both nodes raise the alarm",
        || matches!(&alarms(&cluster)[..], [alarm] if alarm["nodes"] == json!(["node0", "node1"])),
    );
    let text = "ACL file differs between nodes: one version on node0, one version on node1";
    assert_eq!(alarms(&cluster)[0]["text"], text);
    folder.write("acl", format!("# a comment is no difference\n{rules}topic deny safe\n"));
    cluster.nodes[0].sighup_and_wait_for("reloaded configuration");
    eventually("the alarm clears", || alarms(&cluster).is_empty());
}

/// Regression: one corrupt byte wiped out the login requirement, and the broker admitted everyone.
#[test]
fn login_requirement_survives_loss_of_store() {
    let mut broker = Broker::with_args(DATA);
    with_password(&broker, "create", "ann", "secret").assert_stderr(0, &[]);
    against(&broker, "user require on").assert_stderr(0, &[]);
    against(&broker, "user require off").assert_stderr(0, &[]);
    broker.restart();
    against(&broker, "user require on").assert_stderr(0, &[]);
    broker.kill9();
    for file in std::fs::read_dir(broker.dir().join("data")).expect("the directory").flatten() {
        if !file.file_name().to_string_lossy().starts_with("REQUIRE_") {
            std::fs::remove_file(file.path()).expect("a file");
        }
    }
    broker.start_again();
    assert_eq!(connect_anonymously(&broker).err(), Some(Some(NOT_AUTHORIZED)));
    let _line = broker.wait_for_line("re-enabling it from its marker file");
}

/// Regression: a deleted user's token worked again for a new user with the same name.
#[test]
fn sign_in_token_is_revoked_with_user() {
    let folder = ScratchDir::new("accounts");
    folder.write("primer.toml", "[http]\noperators = ['bob']\n");
    let broker = Broker::with_args(&["--config", &folder.arg("primer.toml")]);
    with_password(&broker, "create", "bob", "old").assert_stderr(0, &[]);
    let http = Http::of(&broker);
    let signed_in = http.expect(r#"POST login {"username":"bob","password":"old"}"#, 200, &["token"]).json();
    let bob = http.with(&format!("Authorization: Bearer {}", signed_in["token"].as_str().expect("a token")));
    bob.expect("GET clients", 200, &[]);
    against(&broker, "user rm bob").assert_stderr(0, &[]);
    with_password(&broker, "create", "bob", "new").assert_stderr(0, &[]);
    bob.expect("GET clients", 401, &[]);
}

/// Regression: anyone who had signed in with a leaked password stayed signed in after the file was changed.
#[test]
fn sign_in_token_is_revoked_by_password_file_change() {
    let folder = ScratchDir::new("accounts");
    let access = "[access]\nallow_anonymous = true\npassword_file = 'passwd'\n";
    folder.write("primer.toml", format!("{access}[http]\noperators = ['ann', 'bob']\n"));
    let file = folder.arg("passwd");
    folder.write("passwd", "ann:x\nbob:x\n");
    let set = |name, password: &str| {
        cli::run(&["user", "passwd", name, "--file", &file], password.as_bytes()).assert_stderr(0, &[]);
    };
    set("ann", "old");
    set("bob", "old");
    let mut broker = Broker::with_args(&["--config", &folder.arg("primer.toml")]);
    let [ann, bob] = ["ann", "bob"].map(|name| {
        let http = Http::of(&broker);
        let answer = http.expect(&format!(r#"POST login {{"username":"{name}","password":"old"}}"#), 200, &[]).json();
        http.with(&format!("Authorization: Bearer {}", answer["token"].as_str().expect("a token")))
    });
    set("bob", "new");
    broker.sighup_and_wait_for("reloaded configuration");
    ann.expect("GET clients", 200, &[]);
    bob.expect("GET clients", 401, &[]);
}

/// Regression: the housekeeper or a CONNECT blocked on the fsync of the file that records a requirement.
#[test]
#[ignore = "needs strace"]
fn hung_marker_file_sync_blocks_no_clients_or_timers() {
    let mut cluster = Cluster::start_with(2, DATA);
    let [first, second] = &mut cluster.nodes[..] else { unreachable!() };
    with_password(first, "create", "ann", "secret").assert_stderr(0, &[]);
    second.kill9();
    // The node must learn of the change from the table alone, not from the command.
    eventually("the node is reported as lost", || status_of(first, 1)["state"] == "lost");
    against(first, "user require on").assert_stderr(0, &[]);

    let marker = second.dir().join("data/REQUIRE_LOGIN");
    // The sync outlasts a client's wait, so the client fails if anything that it needs waits for the sync.
    let hang_s = TIMEOUT.as_secs() + 5;
    let hang = format!("strace -D -f -o /dev/null -e trace=fsync -e inject=fsync:delay_enter={hang_s}s");
    let primer = program::command().get_program().display().to_string();
    let script = second.dir().join("hanging");
    std::fs::write(&script, format!("#!/bin/sh\nexec {hang} -P '{}' '{primer}' \"$@\"\n", marker.display()))
        .expect("the script is writable");
    std::fs::set_permissions(&script, Permissions::from_mode(0o755)).expect("the script is writable");
    second.set_program(Some(&script));
    second.add_args(&["--set", "sys.interval=1"]);
    second.start_again();
    eventually("the node writes the file", || marker.exists());

    let mut ann = log_in(second, "ann", "secret").expect("a user");
    ann.subscribe("$SYS/broker/uptime", 0);
    assert_eq!(ann.recv_publishes(3).len(), 3);
}

/// Regression: a certificate with a removed user's name gained access that a rule had denied to that name.
#[test]
fn removing_user_keeps_its_deny_rules() {
    let broker = Broker::with_args(DATA);
    with_password(&broker, "create", "van", "secret").assert_stderr(0, &[]);
    against(&broker, "acl create --user van deny safe").assert_stderr(0, &[]);
    against(&broker, "user rm van").assert_stderr(0, &[]);
    against(&broker, "acl ls").printed(0, &["deny", "safe"]);
}

/// Regression: a test broker's logins silently worked on every node of the site that it joined.
#[test]
fn join_imports_local_users_only_on_request() {
    let cluster = Cluster::start_with(1, DATA);
    let line = json(&cluster.nodes[0], &["cluster", "invite"])["join"].as_str().expect("a line").to_owned();
    let other = Broker::with_args(&["--cluster-bind", "127.0.0.1:0"]);
    with_password(&other, "create", "test", "test").assert_stderr(0, &[]);
    cli::run(&["cluster", "join", &line, "-p", &other.port().to_string()], b"").failed(1, &["--with-accounts"]);
    json(&other, &["cluster", "join", &line, "--with-accounts"]);
}

#[test]
fn password_change_discards_will() {
    let broker = Broker::start();
    let mut door = Client::v5(broker.addr(), "door");
    door.subscribe("door", 1);
    with_password(&broker, "create", "eve", "stolen").assert_stderr(0, &[]);
    let connect = wire::connect(Version::V5, "eve").user("eve").password(b"stolen");
    let mut eve = Client::open(broker.addr(), &connect.will(wire::Will::new("door", b"open").qos(1)));
    with_password(&broker, "passwd", "eve", "new").assert_stderr(0, &[]);
    assert_eq!(eve.expect_closed(), Some(NOT_AUTHORIZED));
    log_in(&broker, "eve", "new").expect("a user").publish("door", "shut", 1);
    assert_eq!(door.recv().text(), "shut");
}

#[test]
fn control_request_stops_after_deleting_own_login() {
    let broker = Broker::start();
    with_password(&broker, "create", "eve", "secret").assert_stderr(0, &[]);
    against(&broker, "acl create --user eve write $CONTROL/#").assert_stderr(0, &[]);
    let remove = json!({"command": "deleteUser", "name": "eve"});
    let create = json!({"command": "createUser", "name": "heir", "password": "x"});
    let request = json!({"commands": [remove, create]}).to_string();
    log_in(&broker, "eve", "secret").expect("a user").publish("$CONTROL/access/v1", request, 0);
    eventually("the request has finished", || against(&broker, "audit").stdout.contains("deleteUser"));
    assert_eq!(json(&broker, &["user", "ls"])["users"], json!([]));
}

#[test]
#[ignore = "slow"]
fn user_rm_discards_sessions_on_all_nodes() {
    let mut cluster = Cluster::start_with(2, DATA);
    for name in ["ann", "bob", "eve"] {
        with_password(&cluster.nodes[0], "create", name, "secret").assert_stderr(0, &[]);
        let mut client = log_in(&cluster.nodes[1], name, "secret").expect("a user");
        assert_eq!(client.subscribe("news", 1), 1);
        client.disconnect();
    }
    let has_session =
        |node: &Broker, name: &str| against(node, "client ls --json").stdout.contains(&format!("{name:?}"));
    assert!(has_session(&cluster.nodes[1], "bob") && has_session(&cluster.nodes[1], "eve"));
    against(&cluster.nodes[0], "user rm bob").assert_stderr(0, &[]);
    eventually("bob's session is discarded", || cluster.nodes.iter().all(|node| !has_session(node, "bob")));

    cluster.nodes[1].kill9();
    against(&cluster.nodes[0], "user rm eve").assert_stderr(0, &[]);
    cluster.nodes[1].start_again();
    wait_for_condition("eve's session is discarded", Duration::from_secs(30), || {
        cluster.nodes.iter().all(|node| has_session(node, "ann") && !has_session(node, "eve"))
    });
    assert!(log_in(&cluster.nodes[1], "ann", "secret").expect("a user").session_present());
}
