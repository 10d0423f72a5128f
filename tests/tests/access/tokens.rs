//! End-to-end tests with tokens signed by OpenSSL.

use primer_harness::{
    Broker, Client, Launch, cli, eventually,
    port::free_port,
    wire::{Version, Will, connect},
};
use serde_json::{Value, json};

use crate::access::{
    login::{NOT_AUTHORIZED, UNAVAILABLE, WRONG, code, login, may_write, reload, start, stop, write},
    service::{Reply, Service},
    signer::{SECRET, Signer, now_s},
    test_dir::TestDir,
};

const ROOT: &str = "[access]\nusers = ['root:root']\n";

fn with_secret(before: &str) -> String {
    format!("{before}[jwt]\nsecret = '{SECRET}'\n")
}

fn root(broker: &Broker) -> Client {
    Client::open(broker.addr(), &login("", "root", "root"))
}

/// Returns the CONNACK reason code for a token. Each token gets its own username, so the login throttle adds no delay.
fn code_of(broker: &Broker, token: &str) -> u8 {
    code(broker, &login("c", &format!("u{}", token.bytes().map(u32::from).sum::<u32>()), token))
}

fn key_set(keys: &[Value]) -> Reply {
    Reply::With(200, json!({"keys": keys}).to_string())
}

#[test]
#[ignore = "needs openssl"]
fn all_algorithms_verify_with_pem_and_jwks_keys() {
    let dir = TestDir::new();
    let shared = Signer::with_secret(&dir, SECRET);
    let signers = ["RS256", "ES256", "ES384", "EdDSA"].map(|algorithm| Signer::generate(&dir, algorithm, algorithm));
    let with_rsa_key = ["RS384", "RS512", "PS256", "PS384", "PS512"].map(|algorithm| signers[0].using(algorithm));
    write(&dir, "keys.pem", &signers.each_ref().map(Signer::public_pem).concat());
    write(&dir, "certificates.pem", &signers.each_ref().map(Signer::certificate).concat());
    write(&dir, "keys.json", &json!({"keys": signers.each_ref().map(|signer| signer.jwk("k"))}).to_string());
    let claims = json!({"sub": "pump"});
    let mut broker = start(&dir, &with_secret(""));
    for algorithm in ["HS256", "HS384", "HS512"] {
        assert_eq!(code_of(&broker, &shared.using(algorithm).token(&claims)), 0, "{algorithm}");
    }
    assert_eq!(code(&broker, &connect(Version::V5, "c").password(shared.token(&claims).as_bytes())), 0);
    assert_eq!(code(&broker, &connect(Version::V5, "c")), NOT_AUTHORIZED, "anonymous access must be off by default");
    assert_eq!(code(&broker, &login("c", "pump", "no token")), WRONG);
    for source in ["public_key = 'keys.pem'", "public_key = 'certificates.pem'", "jwks_file = 'keys.json'"] {
        reload(&dir, &mut broker, &format!("[jwt]\n{source}"));
        assert_eq!(code_of(&broker, &shared.token(&claims)), WRONG, "the removed secret must no longer work");
        for signer in signers.iter().chain(&with_rsa_key) {
            let token = signer.token(&claims);
            let other = signer.token(&json!({"sub": source}));
            assert_eq!(code_of(&broker, &token), 0, "{source}");
            let parts = token.rsplit_once('.').zip(other.rsplit_once('.')).expect("tokens");
            assert_eq!(code_of(&broker, &format!("{}.{}", parts.0.0, parts.1.1)), WRONG, "{source}");
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn token_cannot_choose_algorithm_or_key() {
    let dir = TestDir::new();
    let [issuer, mallory] = ["issuer", "mallory"].map(|name| Signer::generate(&dir, name, "ES256"));
    write(&dir, "issuer.pem", &issuer.public_pem());
    let broker = start(&dir, "[jwt]\npublic_key = 'issuer.pem'");
    let claims = json!({"sub": "pump"});
    assert_eq!(code_of(&broker, &issuer.token(&claims)), 0);
    let none = issuer.token_with(json!({"alg": "none"}), &claims);
    for token in [
        none[..=none.rfind('.').expect("a dot")].to_owned(),
        none,
        Signer::with_secret(&dir, &issuer.public_pem()).token(&claims),
        mallory.token_with(json!({"jwk": mallory.jwk("k")}), &claims),
        issuer.token_with(json!({"crit": ["x"], "x": 1}), &claims),
        issuer.token_with(json!({"b64": false}), &claims),
    ] {
        assert_eq!(code_of(&broker, &token), WRONG, "{token}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn claims_determine_user_groups_and_topics() {
    let dir = TestDir::new();
    let signer = Signer::with_secret(&dir, SECRET);
    write(&dir, "acl", "user admin\ntopic admin\ngroup pumps\npattern pumps/%u\ntopic deny site/7/vault\n");
    let config = with_secret(&format!("{ROOT}acl_file = 'acl'\n")) + "verify_claims = ['id=%c']";
    let broker = start(&dir, &format!("{config}\n[log]\nlevel = 'trace'"));
    let token = signer.token(&json!({
        "sub": "p1", "id": "c", "groups": ["pumps"], "client_attrs": {"site": "7"},
        "acl": [
            {"permission": "deny", "action": "all", "topic": "site/7/off"},
            {"permission": "allow", "action": "all", "topic": "site/${client_attrs.site}/+", "retain": false},
        ],
    }));
    assert_eq!(code(&broker, &login("other", "admin", &token)), NOT_AUTHORIZED);
    assert_eq!(code(&broker, &login("c", "root", &token)), WRONG, "the listed user must take precedence");
    assert_eq!(code_of(&broker, &signer.token(&json!({"sub": "root", "id": "c"}))), NOT_AUTHORIZED);
    assert_eq!(code_of(&broker, &signer.token(&json!({"id": "c", "nbf": now_s() + 3600}))), NOT_AUTHORIZED);
    assert_eq!(code_of(&broker, &signer.token(&json!({"id": "c", "acl": [{"topic": "a"}]}))), NOT_AUTHORIZED);
    let mut nameless = Client::open(broker.addr(), &login("c", "admin", &signer.token(&json!({"id": "c"}))));
    assert_eq!(
        may_write(&mut nameless, ["admin"]),
        [false],
        "a token without a user must not authenticate the username"
    );
    nameless.disconnect();
    let will = Will::new("site/8/state", b"");
    assert_eq!(code(&broker, &login("c", "admin", &token).will(will)), NOT_AUTHORIZED);

    let mut pump = Client::open(broker.addr(), &login("c", "admin", &token));
    let topics = ["pumps/p1", "site/7/a", "admin", "pumps/admin", "site/8/a", "site/7/off", "site/7/vault"];
    assert_eq!(may_write(&mut pump, topics), [true, true, false, false, false, false, false]);
    assert_eq!(pump.publish_retained("site/7/a", "x", 1), NOT_AUTHORIZED);
    assert_eq!([pump.subscribe("site/7/+", 1), pump.subscribe("site/8/+", 1)], [1, NOT_AUTHORIZED]);
    let operator = signer.token(&json!({"sub": "operator", "id": "why", "is_superuser": true}));
    let mut superuser = Client::open(broker.addr(), &login("why", "", &operator));
    assert_eq!(
        may_write(&mut superuser, ["site/7/off", "site/7/vault", "site/7/b", "$SYS/x"]),
        [true, true, true, false]
    );
    assert_eq!(pump.recv().topic, "site/7/b");
    let log = broker.stderr();
    assert!(!log.contains(SECRET) && !log.contains(token.rsplit('.').next().expect("a signature")), "{log}");
    let is_spoofed = |line: &str| line.contains("New client connected") && line.contains("u'admin'");
    assert!(!log.lines().any(is_spoofed), "an unverified username must be dropped: {log}");
}

#[test]
#[ignore = "needs openssl"]
fn username_as_client_id_uses_only_verified_name() {
    let dir = TestDir::new();
    let signer = Signer::with_secret(&dir, SECRET);
    let broker = start(&dir, &with_secret("[listeners.tcp.default]\nuse_username_as_clientid = true\n"));
    let token = signer.token(&json!({"sub": "pump", "acl": {"pub": ["of/${clientid}"]}}));
    let mut pump = Client::open(broker.addr(), &login("valve", "valve", &token));
    assert_eq!(may_write(&mut pump, ["of/pump", "of/valve"]), [true, false]);
    assert_eq!(code(&broker, &login("valve", "valve", &signer.token(&json!({})))), NOT_AUTHORIZED);
}

#[test]
#[ignore = "needs openssl"]
fn why_command_shows_token_rule() {
    let dir = TestDir::new();
    let signer = Signer::with_secret(&dir, SECRET);
    let broker = start(&dir, &with_secret("[access]\nallow_anonymous = true\n"));
    let acl = [("deny", "a/b"), ("allow", "#")].map(|(is, it)| json!({"permission": is, "action": "all", "topic": it}));
    let token = signer.token(&json!({"sub": "pump", "exp": now_s() + 7200, "acl": acl}));
    let mut pump = Client::open(broker.addr(), &login("c", "", &token));
    pump.subscribe("#", 1);
    let words = ["as user \"pump\", authenticated by the token for another", "rule from the token: deny all a/b"];
    cli::against(&broker, "why c a/b").printed(1, &words);
}

#[test]
#[ignore = "needs openssl"]
fn clock_skew_is_tolerated_within_leeway() {
    let dir = TestDir::new();
    let signer = Signer::with_secret(&dir, SECRET);
    let broker = start(&dir, &format!("{}leeway = '10m'", with_secret("")));
    let now_s = now_s();
    let is_accepted =
        |claim: &str, time_s: u64| code_of(&broker, &signer.token(&json!({"sub": "pump", claim: time_s}))) == 0;
    assert!(is_accepted("nbf", now_s + 300) && is_accepted("exp", now_s - 300));
    assert!(!is_accepted("nbf", now_s + 900) && !is_accepted("exp", now_s - 900));
}

#[test]
#[ignore = "needs openssl"]
fn token_expiry_closes_connection_but_keeps_session() {
    let dir = TestDir::new();
    let signer = Signer::with_secret(&dir, SECRET);
    let broker = start(&dir, &format!("{}leeway = 0", with_secret(ROOT)));
    let mut root = root(&broker);
    root.subscribe("state", 1);
    let connect_packet = |user: &str, lasts_s: u64| {
        let token = signer.token(&json!({"sub": user, "exp": now_s() + lasts_s, "acl": {"all": ["state", "do"]}}));
        login("c", "", &token).clean(false).session_expiry(600)
    };
    Client::open(broker.addr(), &connect_packet("pump", 3600)).subscribe("do", 1);
    let short = connect_packet("pump", 3).will(Will::new("state", b"gone"));
    assert_eq!(Client::open(broker.addr(), &short).expect_closed(), Some(NOT_AUTHORIZED));
    assert_eq!(root.recv().text(), "gone");
    assert_eq!(root.publish("do", "stop", 1), 0);
    assert_eq!(code(&broker, &short), NOT_AUTHORIZED);
    assert_eq!(code(&broker, &connect_packet("mallory", 3600)), 0x85);
    assert_eq!(Client::open(broker.addr(), &connect_packet("pump", 3600)).recv().text(), "stop");
}

/// There is no ACL file, so only the stored grant keeps messages out of the session.
#[test]
#[ignore = "needs openssl"]
fn token_acl_binds_offline_session_after_restart_and_restore() {
    let dir = TestDir::new();
    let signer = Signer::with_secret(&dir, SECRET);
    let mut broker = start(&dir, &with_secret(ROOT));
    let connect_packet = |topics: &[&str]| {
        login("c", "", &signer.token(&json!({"sub": "pump", "acl": {"sub": topics}}))).clean(false).session_expiry(600)
    };
    let mut pump = Client::open(broker.addr(), &connect_packet(&["t/own"]));
    assert_eq!(pump.subscribe("t/+", 1), 1);
    pump.disconnect();
    let publish = |broker: &Broker, text: &str| {
        let mut root = root(broker);
        root.publish("t/other", "forbidden", 1);
        assert_eq!(root.publish("t/own", text, 1), 0);
    };
    publish(&broker, "offline");
    broker.restart();
    publish(&broker, "restarted");
    stop(&mut broker);
    let dump = dir.path("dump");
    let restored = dir.path("restored");
    cli::run(&["backup", "--data", &dir.path("data"), &dump], b"").printed(0, &[]);
    cli::run(&["restore", "--data", &restored, &dump], b"").printed(0, &[]);
    let broker = Launch::new().args(&["--config", &dir.path("primer.toml"), "--data", &restored]).start();
    publish(&broker, "restored");

    // The broader token would receive the other messages if they had been queued.
    let mut pump = Client::open(broker.addr(), &connect_packet(&["t/#"]));
    let payloads: Vec<String> = pump.recv_publishes(3).iter().map(|message| message.text().to_string()).collect();
    assert_eq!(payloads, ["offline", "restarted", "restored"]);
    pump.unsubscribe("t/+");
    pump.subscribe("t/other", 1);
    pump.subscribe("t/own", 1);
    pump.disconnect();
    publish(&broker, "narrowed");
    assert_eq!(Client::open(broker.addr(), &connect_packet(&["t/own"])).recv().text(), "narrowed");
}

#[test]
#[ignore = "needs openssl"]
fn token_acl_applies_to_replica_on_other_node() {
    let dir = TestDir::new();
    let signer = Signer::with_secret(&dir, SECRET);
    write(&dir, "primer.toml", &with_secret(ROOT));
    let binds = [0; 2].map(|_| format!("127.0.0.1:{}", free_port()));
    let config = dir.path("primer.toml");
    let join = format!("a secret for the tests@{}", binds.join(","));
    let [mut first, second] = [0, 1].map(|at| {
        Broker::with_args(&["-c", &config, "--join", &join, "--cluster-bind", &binds[at], "--node", &format!("n{at}")])
    });
    let _lines =
        (first.wait_for_line("connected to peer node=\"n1\""), second.wait_for_line("connected to peer node=\"n0\""));
    let connect_packet = |topic: &str| {
        login("c", "", &signer.token(&json!({"sub": "pump", "acl": {"sub": [topic]}}))).clean(false).session_expiry(600)
    };
    let mut pump = Client::open(first.addr(), &connect_packet("t/own"));
    assert_eq!(pump.subscribe("t/+", 1), 1);
    pump.disconnect();
    let mut root = root(&second);
    let mut publish = |text: &str| {
        root.publish("t/other", "forbidden", 1);
        assert_eq!(root.publish("t/own", text, 1), 0);
    };
    publish("both nodes");
    first.kill9();
    publish("survivor");
    // The broader token would receive the other messages if they had been queued.
    let mut pump = Client::open(second.addr(), &connect_packet("t/#"));
    assert_eq!([0; 2].map(|_| pump.recv().text().to_string()), ["both nodes", "survivor"]);
}

#[test]
#[ignore = "needs openssl"]
fn reload_disconnects_token_clients_only_if_key_is_removed() {
    let dir = TestDir::new();
    let signer = Signer::with_secret(&dir, SECRET);
    let mut broker = start(&dir, &with_secret(""));
    let mut pump = Client::open(broker.addr(), &login("c", "", &signer.token(&json!({"sub": "pump"}))));
    write(&dir, "primer.toml", "");
    broker.sighup_and_wait_for("would allow anonymous access");
    write(&dir, "primer.toml", "[jwt]\npublic_key = 'primer.toml'");
    broker.sighup_and_wait_for("reloaded configuration with errors");
    assert_eq!(code(&broker, &login("other", "", &signer.token(&json!({"sub": "pump"})))), 0);
    reload(&dir, &mut broker, &with_secret(""));
    pump.ping();
    reload(&dir, &mut broker, &with_secret("").replace(SECRET, "another-secret"));
    assert_eq!(pump.expect_closed(), Some(NOT_AUTHORIZED));
    assert!(!broker.stderr().contains("another-secret"));
}

#[test]
#[ignore = "needs openssl"]
fn jwks_url_keys_follow_rotation_and_survive_outage() {
    let dir = TestDir::new();
    let [old, new] = ["old", "new"].map(|name| Signer::generate(&dir, name, "EdDSA"));
    let token = |signer: &Signer, kid: &str| signer.token_with(json!({"kid": kid}), &json!({"sub": "pump"}));
    let old_token = token(&old, "old");
    let new_token = token(&new, "new");
    let service = Service::start(Reply::With(503, String::new()));
    let config = format!("[jwt]\njwks_url = '{}'\n", service.url());
    let mut broker = start(&dir, &config);
    assert_eq!(code_of(&broker, &old_token), UNAVAILABLE);
    service.set(key_set(&[old.jwk("old")]));
    reload(&dir, &mut broker, &config);
    assert_eq!([0; 3].map(|_| code_of(&broker, &old_token)), [0; 3]);
    assert_eq!((service.requests().len(), service.connections()), (2, 2), "a known key must not trigger a request");

    service.set(key_set(&[new.jwk("new")]));
    let mut attempts = 0;
    eventually("an unknown key triggers a fetch", || {
        attempts += 1;
        code(&broker, &login("c", &attempts.to_string(), &new_token)) == 0
    });
    assert_eq!(service.requests().len(), 3, "{attempts} attempts must trigger only one request");
    assert_eq!(code_of(&broker, &old_token), WRONG);

    service.set(Reply::With(200, "<html>".to_owned()));
    reload(&dir, &mut broker, &format!("{config}jwks_refresh = '1s'"));
    assert_eq!(code_of(&broker, &new_token), 0);
    service.set(key_set(&[old.jwk("old")]));
    eventually("a refresh removes the key", || code_of(&broker, &new_token) == WRONG);
    stop(&mut broker);
    drop(service);
    broker.start_again();
    assert_eq!([&old_token, &new_token].map(|token| code_of(&broker, token)), [0, UNAVAILABLE]);
    let line = broker.wait_for_line(r#"error="connection refused" count=1"#);
    assert!(line.contains("failed to fetch JWT signing keys; using cached keys"), "{line}");
    assert!(!line.contains("in-the-query"), "{line}");
}

#[test]
#[ignore = "needs openssl"]
fn config_check_reports_errors_without_leaking_secrets() {
    let dir = TestDir::new();
    Signer::generate(&dir, "private.pem", "EdDSA");
    let run = |command: &str, config: &str| {
        write(&dir, "primer.toml", &format!("[jwt]\n{config}"));
        cli::run(&["config", command, "-c", &dir.path("primer.toml")], b"")
    };
    run("check", "public_key = 'private.pem'").assert_stderr(1, &["jwt.public_key", "got a private key"]);
    run("check", "verify_claims = ['aud=mqtt']")
        .assert_stderr(1, &["primer.toml:2: jwt.verify_claims: requires one of `jwt.secret`"]);
    run("check", "secret = 'x'\nverify_claims = ['aud']").assert_stderr(1, &["primer.toml:3", "CLAIM=VALUE"]);
    run("check", "jwks_url = 'id.example'").assert_stderr(1, &["jwt.jwks_url", "must start with http:// or https://"]);
    run("check", "secret = 'hunter2'").printed(0, &["secret is shorter than 32 bytes", "ok"]);
    assert!(!run("show", "secret = 'hunter2'").text().contains("hunter2"));
}
