//! Tests operator-managed devices: secrets, groups, listing and removal.

use primer_harness::{
    Client, cli, eventually,
    wire::{Version, Will, connect},
};
use serde_json::json;

use super::{add, device, listed, watch};
use crate::access::{
    login::{NOT_AUTHORIZED, WRONG, code, login, may_write, start, stop, write},
    service::{Reply, Service},
    signer::{SECRET, Signer},
    test_dir::TestDir,
};

const ACL: &str =
    "topic $CONTROL/#\ntopic read #\ntopic read $device/#\ngroup pumps\npattern pumps/%c\nuser line\ntopic line\n";
const CONFIG: &str = "[access]\nallow_anonymous = true\nacl_file = 'acl'\nusers = ['van:van', 'eve:eve']\n";

fn dir_with_acl() -> TestDir {
    let dir = TestDir::new();
    write(&dir, "acl", ACL);
    dir
}

#[test]
fn secret_grants_device_identity_and_groups_after_crash() {
    let dir = dir_with_acl();
    let mut broker = start(&dir, &format!("{CONFIG}[log]\nlevel = 'trace'"));
    let added = add(&broker, "p1 --group pumps");
    let two = add(&broker, "p2 --user line");
    broker.restart();
    let by_token = |id| connect(Version::V5, id).user(&added);
    for way in [login("p1", "any", &added), login("other", "p1", &added), by_token(""), by_token(&added)] {
        let mut pump = Client::open(broker.addr(), &way);
        assert_eq!(may_write(&mut pump, ["pumps/p1", "pumps/other", "line"]), [true, false, false]);
        assert_eq!(listed(&broker, "--online"), ["p1"]);
    }
    assert_eq!(
        may_write(&mut Client::open(broker.addr(), &login("p2", "", &two)), ["pumps/p2", "line"]),
        [false, true]
    );
    let mistyped = &added[..added.len() - 1];
    for way in [login("p1", "p1", &two), login("p1", "eve", "eve"), connect(Version::V5, "p1")] {
        assert_eq!(code(&broker, &way), WRONG);
    }
    assert_eq!(code(&broker, &connect(Version::V5, mistyped).user(mistyped)), WRONG);
    assert_eq!(device(&broker, "show p1")["refusals"], 3);
    let incidents = cli::against(&broker, "top --once --json").stdout;
    assert!(incidents.contains("(secret)"), "{incidents}");
    assert!(!(broker.stderr() + &incidents).contains(mistyped));
}

#[test]
fn secret_or_group_change_disconnects_device_but_tag_does_not() {
    let dir = dir_with_acl();
    let broker = start(&dir, CONFIG);
    let mut squatter = Client::open(broker.addr(), &login("p1", "eve", "eve").clean(false).session_expiry(99));
    let old = add(&broker, "p1 --group pumps");
    assert_eq!(squatter.expect_closed(), Some(NOT_AUTHORIZED));
    let mut pump = Client::open(broker.addr(), &login("p1", "p1", &old).clean(false));
    assert!(!pump.session_present(), "another user's session must not be inherited");
    device(&broker, "update p1 --tag hall=north");
    pump.ping();
    let new = device(&broker, "update p1 --new-secret")["secret"].as_str().expect("a secret").to_owned();
    assert_eq!(pump.expect_closed(), Some(NOT_AUTHORIZED));
    assert_eq!(code(&broker, &login("p1", "p1", &old)), WRONG);
    let mut pump = Client::open(broker.addr(), &login("p1", "p1", &new));
    device(&broker, "update p1 --group others");
    assert_eq!(pump.expect_closed(), Some(NOT_AUTHORIZED));
    assert_eq!(may_write(&mut Client::open(broker.addr(), &login("p1", "p1", &new)), ["pumps/p1"]), [false]);
}

/// Regression: changing a device's secret or groups dropped its acknowledged delayed messages.
#[test]
#[ignore = "slow"]
fn delayed_messages_are_authorized_by_current_groups() {
    let dir = dir_with_acl();
    let broker = start(&dir, CONFIG);
    let ids = ["p1", "p2", "p3"];
    let secrets = ids.map(|id| add(&broker, &format!("{id} --group pumps")));
    for (id, secret) in ids.into_iter().zip(&secrets) {
        let mut pump = Client::open(broker.addr(), &login(id, id, secret));
        assert_eq!(pump.publish(&format!("$delayed/5/pumps/{id}"), "late", 1), 0);
    }
    device(&broker, "update p1 --group pumps --group others --new-secret");
    device(&broker, "update p2 --group others");
    device(&broker, "rm p3");
    add(&broker, "p3 --group pumps");
    let _lines = ["p2", "p3"].map(|id| broker.wait_for_line(&format!("dropping delayed message client={id:?}")));
    assert!(!broker.stderr().contains(r#"dropping delayed message client="p1""#));
    assert!(cli::against(&broker, "audit").stdout.contains("updateDevice p1 groups=[pumps,others] secret=true"));
}

#[test]
fn device_without_secret_gets_groups_via_authenticated_user() {
    let dir = dir_with_acl();
    let broker = start(&dir, CONFIG);
    device(&broker, "create v1 --no-secret --user van --group pumps");
    device(&broker, "create eve --no-secret --group pumps");
    assert_eq!(may_write(&mut Client::open(broker.addr(), &login("v1", "van", "van")), ["pumps/v1"]), [true]);
    assert_eq!(code(&broker, &login("v1", "eve", "eve")), NOT_AUTHORIZED);
    assert_eq!(may_write(&mut Client::v5(broker.addr(), "eve"), ["pumps/eve"]), [false]);
    assert_eq!(may_write(&mut Client::open(broker.addr(), &login("eve", "eve", "eve")), ["pumps/eve"]), [true]);
}

#[test]
#[ignore = "needs openssl"]
fn secret_takes_precedence_and_jwt_or_hook_users_get_groups() {
    let dir = dir_with_acl();
    let service = Service::start(Reply::With(200, json!({"result": "allow"}).to_string()));
    let signer = Signer::with_secret(&dir, SECRET);
    let broker = start(&dir, &format!("{CONFIG}[jwt]\nsecret = '{SECRET}'\n[hook]\nurl = '{}'", service.url()));
    let secret = add(&broker, "p1 --group pumps");
    let token = |user| signer.token(&json!({"sub": user}));
    device(&broker, "create t1 --no-secret --user tim --group pumps");
    device(&broker, "create h1 --no-secret --user hal --group pumps");
    for (id, user, password) in [("p1", "p1", &*secret), ("t1", "tim", &token("tim")), ("h1", "hal", "any")] {
        let mut client = Client::open(broker.addr(), &login(id, user, password));
        assert_eq!(may_write(&mut client, [&format!("pumps/{id}"), "line"]), [true, false], "{id}");
    }
    let wrong = secret.to_uppercase().replace("PD_", "pd_");
    for password in [&token("p1"), "any", &wrong] {
        assert_eq!(
            code(&broker, &login("p1", "p1", password)),
            WRONG,
            "the device must only be able to log in with its secret"
        );
    }
    assert_eq!(service.requests().len(), 1, "p1's logins must not reach the service");
    assert_eq!(code(&broker, &login("t1", "tim", &token("eve"))), NOT_AUTHORIZED);
    assert_eq!(code(&broker, &login("t1", "hal", "any")), NOT_AUTHORIZED);
}

/// Regression: a device was throttled by wrong guesses from its address, and its login used 300 bytes in the throttle.
#[test]
fn wrong_guesses_are_throttled_but_correct_secret_is_not() {
    const DELAY: &str = "delaying login after failed attempts";
    let dir = dir_with_acl();
    let mut broker = start(&dir, CONFIG);
    let secret = add(&broker, "p1");
    let guess = |broker: &_| assert_eq!(code(broker, &login("p1", "p1", "guess")), WRONG);
    (0..5).for_each(|_| guess(&broker));
    assert_eq!(code(&broker, &login("p1", "p1", &secret)), 0);
    stop(&mut broker);
    assert!(!broker.stderr().contains(DELAY));
    broker.start_again();
    (0..6).for_each(|_| guess(&broker));
    let _line = broker.wait_for_line(DELAY);
}

/// Regression: replacing a stolen secret published the will that the thief had set.
#[test]
fn new_secret_discards_will() {
    let dir = dir_with_acl();
    let broker = start(&dir, CONFIG);
    let mut watcher = watch(&broker, "pumps/#");
    for (id, change) in [("p1", "--new-secret"), ("p2", "--group pumps --group others")] {
        let secret = add(&broker, &format!("{id} --group pumps"));
        let will = Will::new(&format!("pumps/{id}"), id.as_bytes());
        let mut pump = Client::open(broker.addr(), &login(id, id, &secret).will(will));
        device(&broker, &format!("update {id} {change}"));
        assert_eq!(pump.expect_closed(), Some(NOT_AUTHORIZED));
    }
    assert_eq!(watcher.recv().text(), "p2");
}

#[test]
fn removing_device_discards_session_will_and_presence() {
    let dir = dir_with_acl();
    let mut broker = start(&dir, CONFIG);
    let secret = add(&broker, "p1 --group pumps");
    let resume = |secret: &str| login("p1", "p1", secret).clean(false).session_expiry(999);
    let mut pump = Client::open(broker.addr(), &resume(&secret).will(Will::new("pumps/p1", b"dead").retain()));
    let mut watcher = watch(&broker, "$device/#");
    device(&broker, "rm p1");
    pump.expect_closed();
    assert!(std::iter::repeat_with(|| watcher.recv()).take(4).any(|message| message.payload.is_empty()));
    broker.restart();
    watch(&broker, "#").expect_no_publish_before_ping();
    assert_eq!((listed(&broker, ""), code(&broker, &resume(&secret))), (vec![], WRONG));
    assert!(!Client::open(broker.addr(), &resume(&add(&broker, "p1"))).session_present());
    cli::against(&broker, "device rm p9").failed(1, &["device \"p9\" not found"]);
    cli::against(&broker, "device create p2 p1").failed(1, &["\"p1\" already exists"]);
    assert_eq!(listed(&broker, ""), ["p1"]);
}

#[test]
#[ignore = "slow"]
fn device_ls_filters_and_pages_registered_and_seen_devices() {
    let dir = TestDir::new();
    let mut broker = start(&dir, "");
    let ids: Vec<String> = (0..2_500).map(|number| format!("m{number:04}")).collect();
    write(&dir, "ids", &ids.join("\n"));
    device(&broker, &format!("create --no-secret --file {}", dir.path("ids")));
    device(&broker, "update m2400 --group late --tag hall=north");
    broker.restart();
    let mut online = Client::v311(broker.addr(), "m1000x");
    online.publish("t", "12345", 1);
    Client::v5(broker.addr(), "m2400").disconnect();
    eventually("one device has disconnected", || listed(&broker, "--online") == ["m1000x"]);
    assert_eq!(listed(&broker, "--all"), [&ids[..1_001], &["m1000x".to_owned()], &ids[1_001..]].concat());
    assert_eq!(listed(&broker, "--all --registered"), ids);
    cli::against(&broker, "device ls").assert_stderr(0, &["the first 1000 devices"]);
    for words in ["--offline --group late --since 1h", "--tag hall", "--tag hall=north", "*24*00"] {
        assert_eq!(listed(&broker, words), ["m2400"], "{words}");
    }
    assert_eq!(listed(&broker, "m0999*"), ["m0999"], "the last row of a slice must be found");
    assert_eq!(listed(&broker, "m240* --silent 1h"), ids[2_401..2_410]);
    let shown = device(&broker, "show m1000x");
    assert_eq!(
        [&shown["version"], &shown["messages"], &shown["enrolment"]],
        [&json!("3.1.1"), &json!(1), &json!("seen")]
    );
    cli::against(&broker, "device show m2400").printed(0, &["offline for", "hall=north", "1 connection,"]);
}
