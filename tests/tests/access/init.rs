//! Tests sites created by `primer init`.

use primer_harness::{
    Broker, Client,
    cli::{self, against},
    peers, program,
    wire::{Connect, Will},
};

use super::{
    login::{NOT_AUTHORIZED, login, may_write, start, write},
    test_dir::TestDir,
};

/// Runs `two_boxes.sh` for one kind of installation.
fn two_boxes(kind: &str) {
    let dir = TestDir::new();
    write(&dir, "two_boxes.sh", include_str!("two_boxes.sh"));
    let mut command = peers::command("unshare");
    // All processes are killed along with their namespace.
    command.args(["--mount-proc", "--pid", "--net", "--kill-child", "timeout", "300", "bash", "two_boxes.sh", kind]);
    command.arg(program::command().get_program()).arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging"));
    let output = command.current_dir(&dir.0).output().expect("failed to run the script");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "needs root, network namespaces and mosquitto"]
fn directory_install_pair_withstands_stolen_sensor() {
    two_boxes("directory");
}

#[test]
#[ignore = "needs root, network namespaces and mosquitto"]
fn debian_install_pair_withstands_stolen_sensor() {
    two_boxes("debian");
}

#[test]
#[ignore = "needs root, network namespaces and mosquitto"]
fn image_install_pair_withstands_stolen_sensor() {
    two_boxes("image");
}

/// Starts a new site's broker, without its fixed ports.
fn site(dir: &TestDir) -> Broker {
    site_with(dir, "")
}

/// Like [`site`], with extra tables in the configuration.
pub(super) fn site_with(dir: &TestDir, tables: &str) -> Broker {
    cli::run(&["init", &dir.path(".")], b"").assert_stderr(0, &[]);
    let config = dir.read("primer.toml");
    start(dir, &format!("{}{tables}", config.split_once("[listeners").expect("listeners").0))
}

pub(super) fn add_user(broker: &Broker, words: &[&str]) -> cli::CommandOutput {
    cli::run(&[&["user", "create", "-p", &broker.port().to_string()], words].concat(), b"secret")
}

/// Regression: a load balancer sent devices to such a node, which rejected them all.
#[test]
fn node_that_lost_data_directory_is_not_ready() {
    let dir = TestDir::new();
    let mut broker = site(&dir);
    against(&broker, "health").printed(0, &["ready"]);
    broker.kill9();
    std::fs::remove_dir_all(dir.path("data")).expect("failed to remove the data directory");
    broker.start_again();
    against(&broker, "health").failed(1, &["primer cluster join"]);
}

#[test]
fn init_does_not_overwrite_existing_files() {
    let dir = TestDir::new();
    write(&dir, "server.key", "mine");
    cli::run(&["init", &dir.path(".")], b"").failed(1, &["server.key already exists"]);
    assert_eq!(dir.names(), ["server.key"]);
}

#[test]
fn certificate_renewal_keeps_ca() {
    let dir = TestDir::new();
    let init = |more: &[&str]| cli::run(&[&["init", &dir.path(".")], more].concat(), b"");
    init(&[]).assert_stderr(0, &[]);
    let authority = dir.read("ca.crt");
    init(&["--renew", "--host", "gate.local"]).printed(0, &["gate.local"]);
    init(&["--renew", "--host", "gate.example"]).assert_stderr(0, &["not valid for gate.example"]);
    assert_eq!(dir.read("ca.crt"), authority);
    init(&["--renew", "--new-ca", "--host", "gate.example"]).printed(0, &["gate.example"]);
    assert_ne!(dir.read("ca.crt"), authority);
}

/// Regression: the ACL file written by `init` allowed every user to do everything, regardless of `primer acl`.
#[test]
fn new_user_is_limited_to_its_acl_rules() {
    let dir = TestDir::new();
    let broker = site(&dir);
    let created = add_user(&broker, &["bob"]);
    let mut bob = Client::open(broker.addr(), &login("bob", "bob", "secret"));
    assert_eq!(bob.subscribe("#", 1), NOT_AUTHORIZED);
    created.assert_stderr(0, &["has no permissions yet"]);
    against(&broker, "acl create --user bob read plant/#").text();
    assert_eq!(["plant/#", "$queue/jobs"].map(|filter| bob.subscribe(filter, 1)), [1, NOT_AUTHORIZED]);
    assert_eq!(may_write(&mut bob, ["door/open", "plant/1"]), [false; 2]);
    against(&broker, "acl check bob plant/1").printed(0, &["read allowed", "bob read 'plant/#'", "write denied"]);
    against(&broker, "acl create --user bob read plant/1").assert_stderr(0, &["rule has no effect"]);
    against(&broker, "acl rm --user bob read plant/1").assert_stderr(0, &["rule has no effect"]);
    against(&broker, "acl create --user bbo read plant/1").assert_stderr(0, &["user or device \"bbo\" does not exist"]);
    against(&broker, "acl require on").assert_stderr(0, &["nothing changed"]);
    against(&broker, "user rm bob").text();
    add_user(&broker, &["bob"]).assert_stderr(0, &["has no permissions yet"]);

    against(&broker, "device create pump --group pumps").assert_stderr(0, &["has no permissions yet"]);
    against(&broker, "acl create --group pumps write pumps/%u").text();
    against(&broker, "acl check pump pumps/pump").printed(0, &["write allowed", "--group pumps"]);
    against(&broker, "acl require off").text();
    against(&broker, "audit").printed(0, &["rule is_on=true", "rule is_on=false"]);
}

#[test]
fn permission_sets_grant_expected_topics() {
    let dir = TestDir::new();
    let broker = site(&dir);
    for (allowed, set) in ["viewer", "sensor", "device", "app", "admin"].into_iter().enumerate() {
        let name = format!("a-{set}");
        add_user(&broker, &[&name, "--permissions", set]).text();
        let mut client = Client::open(broker.addr(), &login(set, &name, "secret"));
        let topics = ["devices/a-sensor/t", "door/open", "$queue/jobs", "$CONTROL/queue/v1"];
        assert_eq!(may_write(&mut client, topics), [0, 1, 2, 3].map(|topic| topic < allowed), "{set}");
    }
    add_user(&broker, &["+", "--permissions", "sensor"]).failed(1, &["is not a valid topic level"]);
}

/// Regression: `init` recommended the `sensor` set, which locked out every Tasmota plug because of its will.
#[test]
fn firmware_presets_allow_only_default_topics() {
    let dir = TestDir::new();
    let broker = site(&dir);
    // The permission set and its options, the topics that the device publishes to (will topic first), and its
    // subscriptions.
    let devices = [
        (
            "tasmota --topic tasmota_A1B2C3",
            "tele/tasmota_A1B2C3/LWT stat/tasmota_A1B2C3/RESULT cmnd/tasmota_A1B2C3/POWER \
             tasmota/discovery/C82B96A1B2C3/config",
            "cmnd/tasmota_A1B2C3/# cmnd/tasmotas/# cmnd/DVES_A1B2C3_fb/#",
        ),
        (
            "shelly --topic shellyplus1-a803",
            "shellyplus1-a803/online shellyplus1-a803/events/rpc caller/rpc shellies/announce",
            "shellyplus1-a803/rpc shellyplus1-a803/command/switch:0 shellies/command",
        ),
        ("shelly --topic shelly1-B929", "shellies/shelly1-B929/online", "shellies/shelly1-B929/relay/0/command"),
        (
            "esphome --topic porch",
            "porch/status porch/debug homeassistant/sensor/porch/temperature/config esphome/discover/porch",
            "porch/switch/lamp/command esphome/discover esphome/ping/porch",
        ),
        (
            "zigbee2mqtt",
            "zigbee2mqtt/bridge/state zigbee2mqtt/lamp homeassistant/light/0x01/light/config",
            "zigbee2mqtt/# homeassistant/# homeassistant/status",
        ),
    ];
    for (number, (set, topics, filters)) in devices.into_iter().enumerate() {
        let name = format!("device{number}");
        add_user(&broker, &Vec::from_iter([&*name, "--permissions"].into_iter().chain(set.split(' ')))).text();
        let will = Will::new(topics.split(' ').next().expect("a topic"), b"offline");
        let mut device = Client::open(broker.addr(), &Connect { will: Some(will), ..login(&name, &name, "secret") });
        topics.split(' ').for_each(|topic| assert_eq!(may_write(&mut device, [topic]), [true], "{topic}"));
        filters.split(' ').for_each(|filter| assert_eq!(device.subscribe(filter, 1), 1, "{filter}"));
        let foreign = ["door/open", "cmnd/other/POWER", "shellies/other/command", "$queue/jobs"];
        assert_eq!(may_write(&mut device, foreign), [false; 4], "{set}");
    }
    add_user(&broker, &["wide", "--permissions", "esphome", "--topic", "+"]).failed(1, &["invalid device topic"]);
}

#[test]
fn user_update_replaces_grants_and_keeps_denials() {
    let dir = TestDir::new();
    let mut broker = site(&dir);
    add_user(&broker, &["plug", "--permissions", "sensor"]).text();
    against(&broker, "acl create --user plug deny tele/plug/secret").text();
    let mut plug = Client::open(broker.addr(), &login("plug", "plug", "secret"));
    let topics = ["devices/plug/t", "tele/plug/STATE", "tele/plug/secret"];
    assert_eq!(may_write(&mut plug, topics), [true, false, false]);
    against(&broker, "user update plug --permissions tasmota")
        .assert_stderr(0, &["removed ACL rules for user \"plug\""]);
    assert_eq!(may_write(&mut plug, topics), [false, true, false]);
    against(&broker, "user update plgu --permissions tasmota").failed(1, &["user \"plgu\" not found"]);
    against(&broker, "user update plug --permissions app --topic x").failed(1, &["a topic can only be specified"]);
    broker.restart();
    let mut plug = Client::open(broker.addr(), &login("plug", "plug", "secret"));
    assert_eq!(may_write(&mut plug, topics), [false, true, false]);
}

/// Regression: `config check` printed `ok` even though the file in the working directory was invalid.
#[test]
fn config_check_reads_file_in_working_directory() {
    let dir = TestDir::new();
    let check = || program::command().args(["config", "check"]).current_dir(&dir.0).output().expect("it runs");
    write(&dir, "primer.toml", "[mqtt]\nmax_qso = 1");
    assert!(String::from_utf8_lossy(&check().stderr).contains("primer.toml:2"));
    write(&dir, "primer.toml", "");
    assert_eq!(check().stdout, b"checked ./primer.toml\nok\n");
}

#[test]
fn user_rm_discards_offline_session() {
    let dir = TestDir::new();
    let mut broker = site(&dir);
    let resumes = |broker: &Broker, name: &str| {
        let client = Client::open(broker.addr(), &login(name, name, "secret").clean(false).session_expiry(600));
        let is_present = client.session_present();
        client.disconnect();
        is_present
    };
    for name in ["ann", "bob"] {
        add_user(&broker, &[name]).assert_stderr(0, &[]);
        assert!(!resumes(&broker, name));
    }
    cli::run(&["user", "passwd", "ann", "-p", &broker.port().to_string()], b"secret").assert_stderr(0, &[]);
    let removed = against(&broker, "user rm bob");
    add_user(&broker, &["bob"]).assert_stderr(0, &[]);
    broker.restart();
    assert_eq!(["ann", "bob"].map(|name| resumes(&broker, name)), [true, false]);
    removed.printed(0, &["discarded", "queued messages"]);
}

/// Regression: the last administrator was deleted without a warning.
#[test]
fn user_rm_warns_about_last_administrator() {
    let dir = TestDir::new();
    let broker = site(&dir);
    add_user(&broker, &["ann", "--permissions", "admin"]).assert_stderr(0, &[]);
    against(&broker, "user rm admin").text();
    against(&broker, "user rm ann").assert_stderr(0, &["warning: user \"ann\" was the last administrator"]);
    against(&broker, "user rm device").text();
    add_user(&broker, &["bob", "--permissions", "admin"]).assert_stderr(0, &[]);
}
