//! End-to-end tests with an HTTP authentication service that is healthy, slow, misbehaving or down.

use std::{fs, thread};

use primer_harness::{Broker, Client, cli, eventually};
use serde_json::{Value, json};

use crate::access::{
    login::{NOT_AUTHORIZED, UNAVAILABLE, WRONG, code, login, may_write, reload, start, stop, write},
    service::{Reply, Service},
    signer::{SECRET, Signer, now_s},
    test_dir::TestDir,
};

const PASSWORD: &str = "correct-horse-battery";

fn answer(body: &Value) -> Reply {
    Reply::With(200, body.to_string())
}

fn allow(topic: &str) -> Reply {
    answer(&json!({"result": "allow", "acl": [{"permission": "allow", "action": "all", "topic": topic}]}))
}

fn config(service: &Service, rest: &str) -> String {
    format!("[hook]\nurl = '{}'\n{rest}", service.url())
}

fn pump(broker: &Broker) -> u8 {
    code(broker, &login("c", "pump", PASSWORD))
}

#[test]
fn hook_receives_login_and_decides_access() {
    let dir = TestDir::new();
    let service = Service::start(allow("a"));
    write(&dir, "acl", "group pumps\ntopic g\n");
    let rest = "authorization = 'Bearer key-of-the-broker'\n[access]\nacl_file = 'acl'\n[log]\nlevel = 'trace'";
    let broker = start(&dir, &config(&service, rest));
    let acl = json!({"pub": ["s/${client_attrs.site}/${username}"]});
    for (body, wanted) in [
        (json!({"result": "allow"}), [false, false, false]),
        (json!({"result": "allow", "client_attrs": {"group": "pumps"}}), [true, false, false]),
        (
            json!({"result": "allow", "groups": ["pumps"], "client_attrs": {"site": "7"}, "acl": acl}),
            [false, true, false],
        ),
        (json!({"result": "allow", "is_superuser": true}), [true, true, true]),
    ] {
        service.set(answer(&body));
        let mut client = Client::open(broker.addr(), &login("c", "pump", PASSWORD));
        assert_eq!(may_write(&mut client, ["g", "s/7/pump", "x"]), wanted, "{body}");
    }
    for (body, wanted) in [
        (json!({"result": "deny"}), WRONG),
        (json!({"result": "ignore"}), WRONG),
        (json!({"result": "allow", "acl": [{"permission": "deny"}]}), NOT_AUTHORIZED),
        (json!({"result": "allow", "expire_at": 1}), NOT_AUTHORIZED),
    ] {
        service.set(answer(&body));
        assert_eq!(pump(&broker), wanted, "{body}");
    }
    let (head, body) = service.requests().remove(0);
    assert!(head.starts_with("POST /auth?key=in-the-query ") && head.contains("Bearer key-of-the-broker"), "{head}");
    let body: Value = serde_json::from_str(&body).expect("JSON");
    assert_eq!(
        ["clientid", "username", "password", "peerhost"].map(|it| &body[it]),
        ["c", "pump", PASSWORD, "127.0.0.1"]
    );
    assert_eq!(service.connections(), 1);

    service.set(answer(&json!({"result": "allow", "expire_at": now_s() + 3})));
    assert_eq!(Client::open(broker.addr(), &login("c", "pump", PASSWORD)).expect_closed(), Some(NOT_AUTHORIZED));
    service.set(Reply::Hangup);
    assert_eq!(pump(&broker), UNAVAILABLE, "a cached response must expire too");
    let log = broker.stderr();
    assert!([PASSWORD, "key-of-the-broker", "in-the-query"].iter().all(|secret| !log.contains(secret)), "{log}");
}

#[test]
#[ignore = "needs openssl"]
fn hook_is_consulted_last() {
    let dir = TestDir::new();
    let service = Service::start(allow("a"));
    let signer = Signer::with_secret(&dir, SECRET);
    let broker = start(&dir, &config(&service, &format!("[jwt]\nsecret = '{SECRET}'\n[access]\nusers = ['root:r']")));
    let valid = signer.token(&json!({}));
    let expired = signer.token(&json!({"exp": 1}));
    let logins = [("root", "r"), ("root", "wrong"), ("pump", &valid), ("pump", &expired)];
    assert_eq!(
        logins.map(|(user, password)| code(&broker, &login("c", user, password))),
        [0, WRONG, 0, NOT_AUTHORIZED]
    );
    assert_eq!(service.requests(), []);
    let foreign = Signer::with_secret(&dir, "another issuer").token(&json!({}));
    assert_eq!((code(&broker, &login("c", "pump", &foreign)), service.requests().len()), (0, 1));
}

#[test]
fn cached_login_and_permissions_survive_service_outage() {
    let dir = TestDir::new();
    let service = Service::start(allow("wide"));
    let mut broker = start(&dir, &config(&service, ""));
    assert_eq!(pump(&broker), 0);
    service.set(allow("narrow"));
    assert_eq!(pump(&broker), 0);
    // From here on, no request has to succeed within the timeout.
    reload(&dir, &mut broker, &config(&service, "timeout = '1s'"));
    let is_remembered = |broker: &Broker| {
        let mut client = Client::open(broker.addr(), &login("c", "pump", PASSWORD));
        assert_eq!(may_write(&mut client, ["narrow", "wide"]), [true, false]);
    };
    let too_long = format!(r#"{{"result": "deny", "why": "{}"}}"#, "x".repeat(300_000));
    for reply in [Reply::Silence, Reply::Hangup, Reply::With(502, String::new()), Reply::With(200, too_long)] {
        service.set(reply);
        is_remembered(&broker);
    }
    let _line = broker.wait_for_line("request timed out after 1000ms");
    stop(&mut broker);
    drop(service);
    broker.start_again();
    assert_eq!(code(&broker, &login("c", "pump", "a guess")), WRONG);
    is_remembered(&broker);
    assert_eq!(code(&broker, &login("c", "pump", "another guess")), WRONG);
    assert_eq!(
        [("d", "pump"), ("c", "valve")].map(|(id, user)| code(&broker, &login(id, user, PASSWORD))),
        [UNAVAILABLE; 2]
    );

    stop(&mut broker);
    let files = fs::read_dir(dir.path("data")).expect("a folder").flatten();
    let stored: Vec<u8> = files.flat_map(|file| fs::read(file.path()).unwrap_or_default()).collect();
    let has = |text: &str| stored.windows(text.len()).any(|bytes| bytes == text.as_bytes());
    assert!(has("$argon2id$") && !has(PASSWORD));
}

#[test]
fn cached_login_is_dropped_on_denial_new_password_or_expiry() {
    let dir = TestDir::new();
    let service = Service::start(allow("a"));
    let mut broker = start(&dir, &config(&service, ""));
    let steps = |broker: &Broker, steps: &[(&Reply, &str, u8)]| {
        for (index, (reply, password, wanted)) in steps.iter().enumerate() {
            service.set((*reply).clone());
            assert_eq!(code(broker, &login("c", "pump", password)), *wanted, "step {index}");
        }
    };
    let yes = &allow("a");
    let no = &answer(&json!({"result": "deny"}));
    let away = &Reply::Hangup;
    steps(&broker, &[(yes, "old", 0), (no, "a guess", WRONG), (away, "old", 0)]);
    steps(&broker, &[(yes, "new", 0), (away, "old", WRONG), (away, "new", 0)]);
    steps(&broker, &[(no, "new", WRONG), (away, "new", UNAVAILABLE), (yes, "new", 0)]);
    let _line = broker.wait_for_line("authentication hook recovered");
    reload(&dir, &mut broker, &config(&service, "").replace("/auth", "/other"));
    steps(&broker, &[(away, "new", UNAVAILABLE)]);
    reload(&dir, &mut broker, &config(&service, ""));
    steps(&broker, &[(away, "new", 0)]);
    reload(&dir, &mut broker, &config(&service, "cache_ttl = '1s'"));
    assert!(!broker.stderr().contains("in-the-query"));
    eventually("the cached login expires", || code(&broker, &login("c", "pump", "new")) == UNAVAILABLE);
}

#[test]
fn hung_service_gets_bounded_requests_and_spares_local_users() {
    let dir = TestDir::new();
    let service = Service::start(Reply::Silence);
    let mut broker = start(&dir, &config(&service, "timeout = '1m'\nmax_requests = 2\n[access]\nusers = ['root:r']"));
    let address = broker.addr();
    let try_login = move |number: u8| Client::try_open(address, &login("", &number.to_string(), PASSWORD)).is_ok();
    let waiting: Vec<_> = (0..6).map(|number| thread::spawn(move || try_login(number))).collect();
    eventually("two requests are pending", || service.requests().len() >= 2);
    assert_eq!([0; 3].map(|_| code(&broker, &login("r", "root", "r"))), [0; 3]);
    assert_eq!(service.requests().len(), 2);
    broker.kill9();
    assert!(waiting.into_iter().all(|client| !client.join().expect("a refusal")));
}

#[test]
fn go_auth_style_service_is_supported() {
    let dir = TestDir::new();
    let service = Service::start(Reply::With(200, String::new()));
    let mut broker = start(&dir, &config(&service, "style = 'go-auth'"));
    assert_eq!(pump(&broker), 0);
    let body: Value = serde_json::from_str(&service.requests()[0].1).expect("JSON");
    assert_eq!(body, json!({"clientid": "c", "username": "pump", "password": PASSWORD}));
    for (response, yes, no) in [
        ("status", Reply::With(200, "welcome".to_owned()), Reply::With(403, String::new())),
        ("json", answer(&json!({"ok": true})), answer(&json!({"ok": false, "error": "no"}))),
        ("text", Reply::With(200, "ok".to_owned()), Reply::With(200, "welcome".to_owned())),
    ] {
        reload(&dir, &mut broker, &config(&service, &format!("style = 'go-auth'\nresponse = '{response}'")));
        let codes = [yes, no].map(|reply| {
            service.set(reply);
            pump(&broker)
        });
        assert_eq!(codes, [0, WRONG], "{response}");
    }
}

#[test]
fn config_check_reports_errors_and_warnings() {
    let dir = TestDir::new();
    let check = |config: &str| {
        write(&dir, "primer.toml", &format!("[hook]\n{config}"));
        cli::run(&["config", "check", "-c", &dir.path("primer.toml")], b"")
    };
    check("cache_ttl = '1d'").assert_stderr(1, &["primer.toml:2: hook.cache_ttl: requires `hook.url`"]);
    check("url = 'http://a.example'\nresponse = 'json'").assert_stderr(1, &["hook.response", "go_auth"]);
    check("url = 'https://a.example'\nservice_cafile = 'primer.toml'").assert_stderr(1, &["hook.service_cafile"]);
    let risks = ["passwords will be sent over the network", "access.acl_file", "mqtt.connect_timeout", "ok"];
    check("url = 'http://a.example'\nstyle = 'go-auth'\ntimeout = '8s'").printed(0, &risks);
}

/// Regression: the request used up its whole timeout on the dead connection, and the client was rejected.
#[test]
fn dead_idle_connection_does_not_reject_login() {
    let dir = TestDir::new();
    let service = Service::start(allow("a"));
    let broker = start(&dir, &config(&service, "cache_ttl = 0"));
    assert_eq!(pump(&broker), 0);
    service.blackhole_open_connections();
    assert_eq!(code(&broker, &login("other", "valve", PASSWORD)), 0);
}
