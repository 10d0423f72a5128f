//! Tests device self-registration.

use std::time::Duration;

use primer_harness::{
    Broker, Client, cli, peers,
    port::free_port,
    wire::{Connect, Version, Will, connect},
};
use serde_json::{Value, json};

use super::{body, device, listed, watch};
use crate::access::{
    login::{NOT_AUTHORIZED, WRONG, code, may_write, start, write},
    test_dir::TestDir,
};

const SECRET: &str = "0123456789abcdefghij";
const ACL: &str = "topic $CONTROL/#\ntopic /provision/#\ngroup meters\npattern meters/%c\nuser m-admin\ntopic #\n";

fn broker(dir: &TestDir, config: &str, claim: &str) -> Broker {
    write(dir, "acl", ACL);
    let broker = start(dir, &format!("[access]\nacl_file = 'acl'\n{config}"));
    device(&broker, &format!("claim create --key k --secret {SECRET} --names m-* --group meters {claim}"));
    broker
}

/// Connects like the ThingsBoard firmware library, which uses the same client ID on every device.
fn provisioning_client(broker: &Broker) -> Client {
    let mut client = Client::v5_with(broker.addr(), "provision", |connect| connect.user("provision"));
    assert_eq!(client.subscribe("/provision/response", 0), 0);
    client
}

fn provision(client: &mut Client, mut request: Value) -> Value {
    request["provisionDeviceKey"] = json!("k");
    request.as_object_mut().expect("an object").entry("provisionDeviceSecret").or_insert(json!(SECRET));
    assert_eq!(client.publish("/provision/request", request.to_string(), 1), 0);
    body(&client.recv())
}

fn with_token(answer: &Value) -> Connect {
    connect(Version::V5, "").user(answer["credentialsValue"].as_str().unwrap_or_else(|| panic!("{answer}")))
}

#[track_caller]
fn assert_refused(answer: &Value, words: &str) {
    assert!(
        answer["status"] != "SUCCESS" && answer["errorMsg"].as_str().is_some_and(|text| text.contains(words)),
        "{answer}"
    );
}

#[test]
fn claim_issues_token_and_allows_retry_until_first_use() {
    let dir = TestDir::new();
    let mut broker = broker(&dir, "", "--count 2");
    let mut client = provisioning_client(&broker);
    let mut other = provisioning_client(&broker);
    let mut spy = watch(&broker, "/provision/#");
    let [lost, answer] = [(); 2].map(|()| provision(&mut client, json!({"deviceName": "m-1"})));
    other.expect_no_publish_before_ping();
    spy.expect_no_publish_before_ping();
    assert_eq!(spy.publish("/provision/response", "forged", 1), NOT_AUTHORIZED);
    broker.restart();
    assert_eq!(code(&broker, &with_token(&lost)), WRONG);
    assert_eq!(may_write(&mut Client::open(broker.addr(), &with_token(&answer)), ["meters/m-1", "x"]), [true, false]);
    let mut client = provisioning_client(&broker);
    assert_refused(&provision(&mut client, json!({"deviceName": "m-1"})), "already in use");
    let unnamed = provision(&mut client, json!({}));
    assert_eq!(listed(&broker, "--registered --group meters").len(), 2);
    assert_eq!(device(&broker, &format!("show {}", unnamed["deviceName"].as_str().expect("a name")))["claim"], "k");
    assert_refused(&provision(&mut client, json!({"deviceName": "m-3"})), "its device limit");
    assert_eq!(device(&broker, "claim ls")["claims"][0]["used"], 2);
    assert!(!broker.stderr().contains("pd_"));
}

#[test]
fn unprovisioned_client_is_limited_to_claim() {
    let dir = TestDir::new();
    let broker = broker(&dir, "users = ['u:u']\nallow_anonymous = true", "--count 9");
    let mut known = Client::v5(broker.addr(), "m-known");
    let taking = connect(Version::V5, "m-known").user("provision").clean(false).session_expiry(999);
    let mut client = Client::open(broker.addr(), &taking);
    known.ping();
    assert_eq!(may_write(&mut client, ["meters/m-known", "$CONTROL/device/v1"]), [false, false]);
    assert_eq!(client.subscribe("meters/#", 0), NOT_AUTHORIZED);
    assert_eq!(client.publish_retained("$delayed/0//provision/request", "litter", 1), NOT_AUTHORIZED);
    Client::open(broker.addr(), &taking.clone().will(Will::new("/provision/request", b"litter").retain())).abort();
    watch(&broker, "/provision/#").expect_no_publish(Duration::from_millis(200));
    device(&broker, "create van --user m-van");
    assert_eq!(provision(&mut client, json!({"provisionDeviceSecret": "guess"}))["status"], "NOT_FOUND");
    for (request, words) in [
        (json!({"deviceName": "pump"}), "must match \"m-*\""),
        (json!({"deviceName": "m-/#"}), "must match"),
        (json!({"deviceName": "m-admin"}), "already in use"),
        (json!({"deviceName": "m-known"}), "already in use"),
        (json!({"deviceName": "m-van"}), "already in use"),
        (json!({"credentialsType": "ACCESS_TOKEN", "token": "1234"}), "device-supplied credentials are not supported"),
        (json!({"csr": "x"}), "certificate signing is not enabled"),
        (json!({"deviceName": 7}), "must be a JSON object"),
    ] {
        assert_refused(&provision(&mut client, request), words);
    }
    assert_eq!(listed(&broker, ""), ["m-known", "van"]);
    cli::against(&broker, "ban create --user provision --json").json();
    assert_eq!((client.expect_closed(), code(&broker, &taking)), (Some(0x98), 0x8A));
    device(&broker, "claim rm k");
    assert_eq!(code(&broker, &taking), WRONG);
}

#[test]
fn manual_approval_holds_device_until_approved() {
    let dir = TestDir::new();
    let broker = broker(&dir, "", "--count 9 --approve manual");
    let mut client = provisioning_client(&broker);
    for _ in 0..2 {
        assert_refused(&provision(&mut client, json!({"deviceName": "m-1"})), "is pending approval");
    }
    assert_refused(&provision(&mut client, json!({})), "`deviceName` is required");
    assert_eq!(listed(&broker, "--pending --tag claim_address=127.0.0.1"), ["m-1"]);
    device(&broker, "approve m-1");
    assert_eq!(code(&broker, &with_token(&provision(&mut client, json!({"deviceName": "m-1"})))), 0);
    cli::against(&broker, "device approve m-1").failed(1, &["is not pending approval"]);
}

#[test]
#[ignore = "needs openssl"]
fn csr_yields_certificate_for_claimed_name_only() {
    let dir = TestDir::new();
    let port = free_port();
    let request = |name: &str, key: &str, words: &str| {
        let words = format!("req -nodes -newkey {key} -keyout {name}.key -out {name}.pem {words}");
        let output = peers::command("openssl").current_dir(&dir.0).args(words.split(' ')).output();
        assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    };
    let curve = "ec -pkeyopt ec_paramgen_curve:P-256";
    request("ca", curve, "-x509 -subj /CN=devices");
    let server = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    request("server", curve, &format!("-x509 -subj /CN=server -CA ca.pem -CAkey ca.key {server}"));
    let config = format!(
        "[devices]\nca_certfile = 'ca.pem'\nca_keyfile = 'ca.key'\n[listeners.tcp.default]\n[listeners.ssl.devices]\n\
         bind = '127.0.0.1:{port}'\ncertfile = 'server.pem'\nkeyfile = 'server.key'\ncafile = 'ca.pem'\n\
         require_certificate = true\nuse_identity_as_username = true"
    );
    let broker = broker(&dir, &config, "--count 9");
    for (name, key) in [("m-1", curve), ("m-2", "rsa:2048"), ("m-3", "ed25519")] {
        request(name, key, "-subj /CN=m-admin -addext basicConstraints=CA:TRUE");
        let answer = provision(
            &mut provisioning_client(&broker),
            json!({"deviceName": name, "csr": dir.read(&format!("{name}.pem"))}),
        );
        assert_eq!(answer["credentialsType"], "X509_CERTIFICATE", "{answer}");
        // Regression: a second request received a token while the certificate holder could still authenticate as the
        // device.
        assert_refused(&provision(&mut provisioning_client(&broker), json!({"deviceName": name})), "already in use");
        write(&dir, "own.crt", answer["credentialsValue"].as_str().expect("a certificate"));
        let [ca, crt, key] = ["ca.pem", "own.crt", &format!("{name}.key")].map(|file| dir.path(file));
        let publish = |topic: &str| {
            let words = format!(
                "pub -h 127.0.0.1 -p {port} --cafile {ca} --cert {crt} --key {key} -V 5 -q 1 -n -i {name} -t {topic}"
            );
            cli::run(&words.split(' ').collect::<Vec<_>>(), b"").stderr
        };
        assert_eq!(publish(&format!("meters/{name}")), "");
        assert!(publish("vault").to_lowercase().contains("not authorized"));
    }
}

/// Regression: anyone could join the site's share groups as the `provision` user.
#[test]
fn provision_user_can_only_subscribe_to_response_topic() {
    let dir = TestDir::new();
    let broker = broker(&dir, "", "--count 1");
    let mut client = provisioning_client(&broker);
    for filter in ["$share/workers/#", "$share/g//provision/response", "#", "/provision/+", "$queue/jobs"] {
        assert_eq!(client.subscribe(filter, 0), NOT_AUTHORIZED, "{filter}");
    }
}

#[test]
fn example_secret_from_guide_is_rejected() {
    let guide = include_str!("../../../../docs/guides/devices.md");
    let secret = guide.lines().find_map(|line| line.strip_prefix("provisionDeviceSecret")).expect("an example").trim();
    let words = format!("device claim create --secret {secret} --names m-* --count 1");
    cli::against(&Broker::start(), &words).failed(1, &["must not be the example value"]);
}
