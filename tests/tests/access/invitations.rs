//! Cluster invitations are single-use and short-lived.

use std::{
    process::{Child, Stdio},
    time::Duration,
};

use primer_harness::{
    Broker, Launch,
    cli::{self, against},
    eventually,
    port::free_port,
    program,
};

use super::{init::site_with, test_dir::TestDir};

/// Starts a site created by `primer init`. Returns the broker and its cluster address.
fn site(dir: &TestDir) -> (Broker, String) {
    let address = format!("127.0.0.1:{}", free_port());
    (site_with(dir, &format!("[cluster]\nbind = {address:?}\n")), address)
}

fn join_string(node: &Broker, command: &str) -> String {
    against(node, &format!("cluster {command} --json")).json()["join"].as_str().expect("a join string").to_owned()
}

fn spawn_init(dir: &TestDir, join: &str) -> Child {
    spawn_init_with(dir, join, &[])
}

fn spawn_init_with(dir: &TestDir, join: &str, options: &[&str]) -> Child {
    let mut command = program::command();
    command.args(["init", &dir.path("."), "--join", join]).args(options);
    command.env("PRIMER_CLUSTER__BIND", format!("127.0.0.1:{}", free_port()));
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("failed to start the binary")
}

fn launch(join: &str) -> Launch {
    let bind = format!("127.0.0.1:{}", free_port());
    Launch::new().args(&["--data", "data", "--node", "new", "--cluster-bind", &bind, "--join", join])
}

#[track_caller]
fn assert_rejected(join: &str, words: &[&str]) {
    let output = launch(join).refusal();
    assert!(words.iter().all(|word| output.contains(word)), "expected {words:?} in: {output}");
}

#[test]
#[ignore = "slow"]
fn invitation_admits_one_of_two_racing_nodes() {
    let dir = TestDir::new();
    let (first, _) = site(&dir);
    let join = join_string(&first, "invite");
    let places = [TestDir::new(), TestDir::new()];
    let mut results = places.each_ref().map(|dir| spawn_init(dir, &join)).map(cli::end);
    results.sort_by_key(|result| result.code);
    results[0].assert_stderr(0, &[]);
    results[1].failed(1, &["already used by another node", "hint: run `primer cluster invite`"]);

    let secret = join_string(&first, "secret");
    assert!(!join.contains(secret.split_once('@').expect("SECRET@HOST").0));
    let audit = against(&first, "audit");
    audit.printed(0, &["redeemed an invitation", "already used"]);
}

#[test]
#[ignore = "slow"]
fn node_restarts_with_used_invitation() {
    let dir = TestDir::new();
    let (mut first, _) = site(&dir);
    let join = join_string(&first, "invite");
    let mut second = launch(&join).start();
    let _line = second.wait_for_line("user accounts are in sync with the cluster");
    let unused = join_string(&first, "invite");

    second.kill9();
    first.kill9();
    second.start_again();
    first.start_again();
    eventually("the nodes reconnect", || against(&second, "cluster ready").code == Some(0));
    for revoked in [join, unused] {
        assert_rejected(&revoked, &["invalid or was revoked", "restarting the inviting node"]);
    }
}

#[test]
#[ignore = "slow"]
fn interrupted_init_resumes_with_same_invitation() {
    let (dir, new) = (TestDir::new(), TestDir::new());
    let (first, _) = site(&dir);
    let join = join_string(&first, "invite");
    // The cluster port is opened after the invitation has been redeemed.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut command = program::command();
    command.args(["init", &new.path("."), "--join", &join]);
    command.env("PRIMER_CLUSTER__BIND", taken.local_addr().expect("an address").to_string());
    assert!(!command.output().expect("failed to run the binary").status.success());

    assert_rejected(&join, &["already used"]);
    cli::end(spawn_init(&new, &join)).assert_stderr(0, &[]);
    assert_eq!(new.read("ca.crt"), dir.read("ca.crt"));
}

#[test]
#[ignore = "slow"]
fn invitation_is_rejected_after_expiry_or_rotation() {
    let dir = TestDir::new();
    let (first, _) = site(&dir);
    let before_rotation = join_string(&first, "invite");
    against(&first, "cluster rotate").printed(0, &["primer cluster secret"]);
    assert_rejected(&before_rotation, &["invalid or was revoked"]);

    let short_lived = join_string(&first, "invite --for 1s");
    std::thread::sleep(Duration::from_secs(1));
    assert_rejected(&short_lived, &["invitation has expired", "hint: run `primer cluster invite`"]);
    against(&first, "cluster invite --for 2d").failed(1, &["at most 1 d", "primer cluster secret"]);
}

/// An attacker who knows an invitation and controls the address in it must not be able to adopt the new node.
#[test]
#[ignore = "slow"]
fn new_node_rejects_impostor_that_knows_invitation() {
    let (dir, other) = (TestDir::new(), TestDir::new());
    let (first, _) = site(&dir);
    let join = join_string(&first, "invite");
    let token = join.split_once('@').expect("TOKEN@HOST").0;
    let (impostor, address) = site(&other);
    join_string(&impostor, "invite");
    assert_rejected(&format!("{token}@{address}"), &["key does not match the invitation"]);
    cli::end(spawn_init(&TestDir::new(), &join)).assert_stderr(0, &[]);
}

/// Regression: a node could join under the name of a running node without any error.
#[test]
#[ignore = "slow"]
fn init_rejects_name_of_running_node() {
    let (dir, new) = (TestDir::new(), TestDir::new());
    let (first, _) = site(&dir);
    let join = join_string(&first, "invite");
    let status = against(&first, "cluster status --json").json();
    let taken = status["nodes"][0]["name"].as_str().expect("a name");
    let init = |name: &str| cli::end(spawn_init_with(&new, &join, &["--node", name]));

    init(taken).failed(1, &["already used by a running node", "--node"]);
    // The second attempt finds the cluster in its data directory, and starts out disconnected.
    init(taken).failed(1, &["already used by a running node"]);
    init("second").printed(0, &["Initialized node \"second\""]);
}

/// Regression: the errors blamed the length of the secret, or the key of the inviting node.
#[test]
fn init_explains_truncated_invitation() {
    let dir = TestDir::new();
    let (first, _) = site(&dir);
    let join = join_string(&first, "invite");
    let (token, address) = join.split_once('@').expect("TOKEN@HOST");
    let truncated = &token[..token.len() - 1];
    for join in [truncated.to_owned(), format!("{truncated}@{address}")] {
        cli::end(spawn_init(&TestDir::new(), &join))
            .failed(1, &["invitation is incomplete", "hint: copy the whole line"]);
    }
}
