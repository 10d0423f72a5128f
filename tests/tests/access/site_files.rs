//! Tests file-based definitions: the configuration, `primer export`, `primer diff` and `primer apply`.

use primer_harness::{
    Broker, Client, Launch,
    cli::{CommandOutput, against},
    wire::Connect,
};
use serde_json::{Value, json};

use super::{
    init::{add_user, site_with},
    login::{WRONG, code, login, may_write, stop, write},
    test_dir::TestDir,
};
use crate::cluster::fixture::{DATA, eventually, pair};

const SENSOR: &str = "[users.sensor]\npassword = '${UNSET:-secret}'\npermissions = 'device'\n";
const SCRIPT: &str = r#"rule("copy", "raw/#", |msg| { publish(`copied/${msg.level(1)}`, msg.text); ok });"#;

/// A site created by `primer init`, with extra tables in its configuration.
pub(super) struct Site {
    pub(super) broker: Broker,
    pub(super) dir: TestDir,
    /// The configuration without the added tables.
    base: String,
}

impl Site {
    pub(super) fn start(tables: &str) -> Self {
        let dir = TestDir::new();
        let broker = site_with(&dir, tables);
        let base = dir.read("primer.toml").strip_suffix(tables).expect("added tables").to_owned();
        Self { broker, dir, base }
    }

    #[track_caller]
    pub(super) fn run(&self, words: &str) -> CommandOutput {
        against(&self.broker, words)
    }

    /// Runs `diff` or `apply`, with options, on a file with this content.
    #[track_caller]
    pub(super) fn with_file(&self, command: &str, text: &str) -> CommandOutput {
        write(&self.dir, "site.toml", text);
        self.run(&format!("{command} {}", self.dir.path("site.toml")))
    }

    fn configure(&self, tables: &str) {
        write(&self.dir, "primer.toml", &format!("{}{tables}", self.base));
    }

    #[track_caller]
    fn reload(&self, tables: &str) -> CommandOutput {
        self.configure(tables);
        self.run("reload")
    }

    fn restart(&mut self) {
        self.broker.kill9();
        self.broker.start_again();
    }

    #[track_caller]
    fn publish(&self, topic: &str, count: usize) {
        let mut client = Client::open(self.broker.addr(), &sensor());
        (0..count).for_each(|number| assert!(client.publish(topic, number.to_string(), 1) < 0x80));
        client.disconnect();
    }

    #[track_caller]
    fn queue(&self, name: &str) -> Value {
        self.run(&format!("queue show {name} --json")).json()
    }
}

fn sensor() -> Connect {
    login("sensor", "sensor", "secret")
}

/// Regression: the reload reported the new binding as applied, but the queue received nothing.
#[test]
fn reload_updates_existing_queues() {
    let tables = |topics: &str, limit: u32| {
        format!("{SENSOR}[queues.jobs]\nbind = [{topics}]\n[queues.'work/+']\nmax_messages = {limit}\n")
    };
    let mut site = Site::start(&tables("'a'", 5));
    site.publish("a", 1);
    site.run("queue put work/1 -m x").text();
    site.reload(&tables("'a', 'b'", 7)).printed(0, &["queues.jobs: changed bind", "\"work/+\": changed max_messages"]);
    site.publish("b", 10);
    for _ in 0..2 {
        assert_eq!(site.queue("jobs")["messages"], 11);
        assert_eq!(site.queue("work/1")["definition"]["max_messages"], 7);
        site.restart();
    }
    site.run("reload").printed(0, &["no settings changed"]);
}

/// Regression: queues, logs, bridges and scripts each had their own rule, and most silently overrode the file.
#[test]
fn commands_that_conflict_with_configuration_are_rejected() {
    let tables = format!(
        "{SENSOR}[groups.g]\nread = ['a']\n[devices.d]\ngroups = ['g']\n[queues.q]\nttl = '1h'\n[queues.'w/#']\n\
         [logs.l]\nmax_age = '1d'\n[bridges.b]\naddress = 'mqtt://127.0.0.1:1'\n[rules.r]\nscript = '''{SCRIPT}'''\n"
    );
    let site = Site::start(&tables);
    site.run("queue put w/1 -m x").text();
    write(&site.dir, "r.rhai", "rule(\"other\", \"x\", |msg| ok);");
    let before = site.run("export").text().to_owned();
    let file = site.dir.path("primer.toml");
    for command in [
        "user rm sensor",
        "user update sensor --permissions admin",
        "user require off",
        "acl require off",
        "acl create --user sensor deny x",
        "acl rm --group g read a",
        "device update d --group h",
        "device rm d",
        "queue create q --ttl 2h",
        "queue update q --ttl 2h",
        "queue update w/1 --ttl 2h",
        "queue rm q",
        "log update l --max-age 2d",
        "log rm l",
        "bridge update b --rate 5",
        "bridge rm b",
        "rule rm r",
        &format!("rule apply {}", site.dir.path("r.rhai")),
    ] {
        site.run(command).failed(1, &["cannot change", &file]);
    }
    site.with_file("apply", "[queues.q]\nttl = '2h'").failed(1, &["cannot change queues.q", &file]);
    site.with_file("diff", "[queues.q]\nttl = '2h'").printed(3, &[r#"ttl: "1h" -> "2h""#]);
    assert_eq!(site.run("export").text(), before);
    // The file sets no secret for the device, so a command may set one.
    site.run("device update d --new-secret").printed(0, &["pd_"]);
    site.run("reload").printed(0, &["no settings changed"]);
}

#[test]
fn script_in_rules_directory_cannot_be_changed_by_command() {
    let dir = TestDir::new();
    write(&dir, "copy.rhai", SCRIPT);
    let broker = Launch::new().args(&["--rules", &dir.path("")]).start();
    against(&broker, "rule rm copy").failed(1, &["cannot change rules.copy", "copy.rhai"]);
    std::fs::remove_file(dir.path("copy.rhai")).expect("the script");
    against(&broker, "reload").text();
    assert!(!against(&broker, "export").text().contains("[rules.copy]"));
}

#[test]
fn configuration_overrides_earlier_commands() {
    let mut site = Site::start("");
    site.run("queue create jobs --ttl 1h --priority 2").text();
    stop(&mut site.broker);
    site.configure("[queues.jobs]\nttl = '2h'");
    site.broker.start_again();
    site.run("export").printed(0, &["[queues.jobs]\nttl = \"2h\"\n"]);
    assert_eq!(site.queue("jobs")["definition"]["priority"], 4);
}

/// Regression: after `primer init`, users and permissions could not come from a file.
#[test]
fn users_follow_the_configuration() {
    let user =
        |password: &str, topic: &str| format!("[users.u]\npassword = '${{UNSET:-{password}}}'\nwrite = ['{topic}']\n");
    let mut site = Site::start(&user("one", "a"));
    let mut client = Client::open(site.broker.addr(), &login("c", "u", "one"));
    assert_eq!(may_write(&mut client, ["a", "b"]), [true, false]);
    site.reload(&user("one", "b")).printed(0, &["users.u: changed write"]);
    assert_eq!(
        may_write(&mut client, ["a", "b"]),
        [false, true],
        "the connection must stay open if the password is unchanged"
    );
    site.reload(&user("two", "b")).text();
    assert!(client.expect_closed().is_some());
    assert_eq!([code(&site.broker, &login("c", "u", "one")), code(&site.broker, &login("c", "u", "two"))], [WRONG, 0]);
    site.configure("");
    site.restart();
    assert_eq!(code(&site.broker, &login("c", "u", "two")), WRONG);
    site.run("export").printed(0, &["acl = true\nlogin = true", "[users.admin]"]);
}

#[test]
fn removal_from_configuration_keeps_messages() {
    let site = Site::start(&format!("{SENSOR}[queues.q]\nbind = ['t']\n[logs.l]\nbind = ['t']\n"));
    site.publish("t", 3);
    site.reload(SENSOR).printed(0, &["`primer queue rm q`", "`primer log rm l`"]);
    site.publish("t", 1);
    assert_eq!(site.queue("q")["messages"], 3);
    assert_eq!(site.run("log show l --json").json()["messages"], 3);
    site.run("queue rm q").text();
}

#[test]
fn invalid_file_changes_nothing() {
    let site = Site::start("");
    let before = site.run("export").text().to_owned();
    let valid = format!("{SENSOR}[queues.new]\n[logs.new]\n[devices.new]\n");
    let broken_script = "[rules.r]\nscript = 'rule('";
    let hash = "ab".repeat(32);
    for (invalid, expected) in [
        (broken_script, "r.rhai"),
        ("[queues.'rules/x']", "reserved"),
        ("[queues.x]\nbind = ['${NO_SUCH_VARIABLE}']", "NO_SUCH_VARIABLE"),
        ("[users.'a:b']\npassword = 'x'", "invalid username"),
        (&format!("[devices.a]\nsecret_hash = '{hash}'\n[devices.b]\nsecret_hash = '{hash}'"), "same secret"),
    ] {
        site.with_file("apply", &format!("{valid}{invalid}")).failed(1, &[expected]);
        site.reload(&format!("{valid}{invalid}")).failed(1, &["configuration not reloaded", expected]);
    }
    site.with_file("apply", &format!("{valid}[mqtt]\nmax_qos = 1")).failed(1, &["mqtt.max_qos", "node setting"]);
    let steals_file = "[bridges.b]\naddress = 'mqtt://127.0.0.1:1'\nusername = 'u'\npassword_file = '/etc/shadow'";
    site.with_file("apply", steals_file).failed(1, &[".password"]);
    assert_eq!(site.run("export").text(), before);
}

/// An unattended gateway must come back up, even if a queue's backlog prevents one of the changes.
#[test]
fn rejected_change_fails_reload_but_not_startup() {
    let tables =
        |key: &str| format!("{SENSOR}[queues.q]\nbind = ['t']\nby_key = true\nkey = '{key}'\n[queues.{key}]\n");
    let mut site = Site::start(&tables("topic"));
    site.publish("t", 1);
    site.reload(&tables("publisher")).failed(1, &["configuration not reloaded", "`key` cannot change"]);
    site.run("queue show publisher").failed(1, &["not found"]);
    site.restart();
    let _line = site.broker.wait_for_line("`key` cannot change");
    assert_eq!(site.queue("q")["definition"]["key"], "topic");
    assert_eq!(site.queue("publisher")["messages"], 0);
}

#[test]
fn rejected_log_change_prevents_whole_apply() {
    let site = Site::start("");
    site.with_file("apply", "[logs.l]").text();
    site.run("log group reset l workers --to earliest").text();
    site.with_file("apply", "[queues.new]\n[logs.l]\nat_most_once = true").failed(1, &["logs.l", "at_most_once"]);
    site.run("queue show new").failed(1, &["not found"]);
}

#[test]
fn prune_requires_confirmation_to_discard_messages() {
    let site = Site::start("[queues.configured]\n");
    let file = site.run("export").text().to_owned();
    site.with_file("apply", &format!("{SENSOR}[queues.full]\nbind = ['t']\n[queues.empty]\n")).text();
    site.publish("t", 2);
    site.with_file("apply", &file).printed(0, &["No changes.", "Not in the file: 3 definitions"]);
    site.with_file("diff --prune", &file).printed(3, &["- queues.empty\n", "- queues.full (discards 2 messages)"]);
    site.with_file("apply --prune", &file).failed(1, &["would discard 2 messages", "--yes"]);
    assert_eq!(site.queue("empty")["messages"], 0);
    site.with_file("apply --prune --yes", &file.replace("[queues.configured]\n", "")).printed(0, &["3 deleted"]);
    assert_eq!(site.run("export").text(), file);
    assert_eq!(code(&site.broker, &sensor()), WRONG);
}

/// Regression: `apply` lowered a limit below the backlog without asking, and the next message trimmed it.
#[test]
fn lower_limit_requires_confirmation_to_trim_backlog() {
    const DEFINITIONS: [&str; 5] = [
        "[queues.bound]\nbind = ['t']\n",
        "[queues.'implicit/#']\n",
        "[logs.history]\nbind = ['t']\n",
        "[bridges.cloud]\naddress = 'mqtt://127.0.0.1:1'\nout = [{ topic = 't' }]\n",
        "[queues.strict]\nbind = ['t']\noverflow = 'reject'\n",
    ];
    let site = Site::start("");
    let limited = |limit: &str| DEFINITIONS.map(|definition| format!("{definition}{limit}\n")).concat();
    site.with_file("apply", &format!("{SENSOR}{}", limited(""))).text();
    site.publish("t", 3);
    (0..3).for_each(|_| _ = site.run("queue put implicit/1 -m x").text());

    site.with_file("apply", &limited("max_messages = 3")).printed(0, &["5 updated"]);
    let changes = site.with_file("diff", &limited("max_messages = 1"));
    changes.printed(3, &["~ queues.bound (discards some of the 3 messages", "~ queues.strict\n"]);
    let refused = site.with_file("apply", &limited("max_messages = 1"));
    refused.failed(1, &["queue \"bound\"", "queue \"implicit/1\"", "logs.history", "bridges.cloud", "--yes"]);
    site.with_file("diff", &limited("max_messages = 3")).printed(0, &["No changes."]);
    site.with_file("apply --yes", &limited("max_messages = 1")).printed(0, &["5 updated"]);
}

#[test]
fn export_rebuilds_busy_site_on_empty_machine() {
    let old = Site::start("");
    add_user(&old.broker, &["sensor", "--permissions", "device"]).text();
    write(&old.dir, "copy.rhai", SCRIPT);
    let secret = old.run("device create pump --group pumps --json").json()["devices"][0]["secret"].clone();
    for command in [
        "acl create --group pumps write raw/%c",
        "queue create jobs --bind copied/# --max-bytes 1M",
        "queue create volatile --sync memory",
        "log create history --bind raw/#",
        "bridge create cloud mqtt://127.0.0.1:1 --out raw/# --remote-username u --remote-password hunter2",
        &format!("rule apply {}", old.dir.path("copy.rhai")),
    ] {
        old.run(command).text();
    }
    old.publish("raw/1", 20);
    let masked = old.run("export");
    masked.assert_stderr(0, &["BRIDGES_CLOUD_PASSWORD"]);
    let file = old.run(&format!("export --secrets {}", old.dir.path("secrets"))).text().to_owned();
    assert!(!format!("{file}{masked:?}").contains("hunter2"));

    let dir = TestDir::new();
    let mut new = Site { broker: super::login::start(&dir, ""), dir, base: String::new() };
    let applied = new.with_file("apply", &file);
    applied.printed(0, &["+ users.sensor", "+ rules.copy"]);
    assert!(!format!("{applied:?}{:?}{}", new.run("audit"), new.broker.stderr()).contains("hunter2"));
    new.restart();
    new.with_file("diff --prune", &file).printed(0, &["No changes."]);
    new.with_file("apply --prune", &file).printed(0, &["No changes."]);
    let mut pump = Client::open(new.broker.addr(), &login("pump", "pump", secret.as_str().expect("a secret")));
    assert_eq!(may_write(&mut pump, ["raw/pump", "raw/other"]), [true, false]);
    eventually("the rule fills the queue", || new.queue("jobs")["messages"] == 1);
}

/// Regression: `${HOSTNAME}` passed validation but was never expanded, and all sites with the same hostname shared a
/// client ID.
#[test]
fn sites_sharing_file_get_distinct_topics_and_client_ids() {
    let cloud = Broker::start();
    let mut reader = Client::v5(cloud.addr(), "reader");
    reader.subscribe("#", 1);
    let bridge = format!(
        "{SENSOR}[bridges.up]\naddress = 'mqtt://{}'\nnotify = 'state/%c'\n\
         [[bridges.up.out]]\ntopic = 't'\nto = '${{node.name}}/${{HOSTNAME}}'\n",
        cloud.addr()
    );
    let mut sites = [Site::start(""), Site::start("")];
    let mut online = |site: &Site| {
        site.publish("t", 1);
        let mut topics = [String::new(), String::new()];
        while topics.iter().any(String::is_empty) {
            let message = reader.recv();
            match message.topic.starts_with("state/") {
                true if *message.payload == *b"1" => topics[0] = message.topic.to_string(),
                true => {}
                false => topics[1] = message.topic.to_string(),
            }
        }
        topics
    };
    let [first, second] = sites.each_ref().map(|site| {
        site.with_file("apply", &bridge).text();
        online(site)
    });
    let host = gethostname::gethostname().into_string().expect("a host name");
    let host = host.trim_end_matches(".local");
    assert_eq!(first[1], format!("{host}/{host}"));
    assert_ne!(first[0], second[0]);
    sites[0].restart();
    assert_eq!(online(&sites[0]), first);
}

#[test]
fn config_file_on_one_node_applies_to_whole_cluster() {
    let dir = TestDir::new();
    let file = dir.path("primer.toml");
    write(&dir, "primer.toml", "");
    let mut pair = pair(DATA);
    let tables = |limit: u32| format!("[queues.jobs]\nbind = ['t']\n[queues.'w/#']\nmax_messages = {limit}\n");
    write(&dir, "primer.toml", &tables(5));
    pair.nodes[0].add_args(&["--config", &file]);
    pair.nodes[0].restart();
    let [first, second] = &pair.nodes;
    eventually("the definitions arrive", || against(second, "export").text().contains("max_messages = 5"));
    // Until the second node knows about the file, it accepts the command, so poll with one that changes nothing.
    eventually("the second node knows about the file", || {
        against(second, "queue update jobs --bind t").stderr.contains("on node \"node0\"")
    });
    against(second, "queue create jobs").failed(1, &["on node \"node0\""]);
    against(second, "queue rm jobs").failed(1, &[&file]);
    against(second, "queue put w/1 -m x").text();
    write(&dir, "primer.toml", &tables(7));
    against(first, "reload").text();
    let limit = || against(second, "queue show w/1 --json").json()["definition"]["max_messages"].clone();
    eventually("the pattern applies to the existing queue", || limit() == json!(7));
    write(&dir, "site.toml", "[logs.history]\nbind = ['t']\n[devices.pump]\n");
    against(second, &format!("apply {}", dir.path("site.toml"))).printed(0, &["2 created"]);
    eventually("both nodes' exports match", || against(first, "export").text() == against(second, "export").text());
}

/// Regression: the new node wrote the device without a secret, which locked it out of the whole cluster.
#[test]
fn joining_node_keeps_secret_that_file_does_not_set() {
    let dir = TestDir::new();
    write(&dir, "primer.toml", "[devices.pump]\ngroups = ['pumps']\n");
    let config = ["--config", &dir.path("primer.toml")];
    let bind = || format!("127.0.0.1:{}", primer_harness::port::free_port());
    let address = bind();
    let join = format!("{}@{address}", crate::cluster::fixture::SECRET);
    let start = |name: &str, bind: &str| {
        let own = ["--join", &join, "--cluster-bind", bind, "--node", name];
        Broker::with_args(&[&config[..], DATA, &own].concat())
    };
    let await_device = |node: &Broker| {
        eventually("the device is defined", || against(node, "export").text().contains("[devices.pump]"));
    };
    let mut first = start("first", &address);
    await_device(&first);
    let secret = against(&first, "device update pump --new-secret --json").json()["secret"].clone();
    // The second node only needs the startup reload if it applies its file before the accounts arrive.
    first.pause();
    let second = start("second", &bind());
    first.resume();
    await_device(&second);
    let _line = second.wait_for_line("configuration reload (startup)");
    for node in [&first, &second] {
        assert_eq!(code(node, &login("pump", "pump", secret.as_str().expect("a secret"))), 0);
    }
}

#[test]
fn removal_from_one_nodes_file_revokes_access_and_keeps_sessions() {
    let dir = TestDir::new();
    let secret = format!("pd_{:043}", 0);
    let tables = format!("{SENSOR}[devices.pump]\nsecret = '${{UNSET:-{secret}}}'\n[acl.everybody]\nread = ['t']\n");
    let mut pair = pair(DATA);
    for (node, file) in pair.nodes.iter_mut().zip(["first.toml", "second.toml"]) {
        write(&dir, file, &tables);
        node.add_args(&["--config", &dir.path(file)]);
        node.restart();
        crate::cluster::fixture::await_ready(node);
    }
    let [first, second] = &pair.nodes;
    let pump = login("pump", "pump", &secret).clean(false).session_expiry(3600);
    let mut client = Client::open(second.addr(), &pump);
    client.subscribe("t", 1);
    client.disconnect();
    assert_eq!(Client::open(first.addr(), &sensor()).publish("t", "kept", 1), 0);
    write(&dir, "first.toml", "[acl.everybody]\nread = ['t']\n");
    against(first, "reload").printed(0, &["users.sensor: removed", "`primer device rm pump`", "second.toml on node"]);
    eventually("both logins are revoked", || code(second, &sensor()) != 0 && code(second, &pump) != 0);
    against(second, "reload").printed(0, &["users.sensor: added"]);
    assert_eq!(Client::open(second.addr(), &pump).recv().text(), "kept");
}

#[test]
fn removing_pattern_cannot_evict_backlog() {
    let site = Site::start("");
    let small = format!("{}[queues.'#']\nmax_messages = 1\noverflow = 'drop_oldest'\n", site.run("export").text());
    site.with_file("apply", &format!("{small}[queues.'big/#']")).text();
    site.run("queue put big/1 -m x").text();
    site.with_file("apply --prune --yes", &small).failed(1, &["big/1", "lower limits"]);
    site.run("queue purge big/1").text();
    site.with_file("apply --prune", &small).printed(0, &["1 deleted"]);
}

#[test]
fn password_can_be_added_to_user_from_file() {
    let site = Site::start("[users.sensor]\npermissions = 'device'\n");
    primer_harness::cli::run(&["user", "passwd", "sensor", "-p", &site.broker.port().to_string()], b"secret").text();
    site.run("reload").printed(0, &["no settings changed"]);
    site.publish("t", 1);
}

#[test]
fn backup_does_not_replace_site_file() {
    let site = Site::start("");
    site.with_file("backup", "[queues.jobs]").failed(1, &["is not a backup"]);
}

/// Regression: the backup succeeded without the configuration, for example under cron.
#[test]
fn backup_of_stopped_site_reports_unset_variable() {
    let mut site = Site::start("");
    stop(&mut site.broker);
    site.configure("[queues.q]\nbind = ['${NO_SUCH_VARIABLE}']");
    let [data, file] = ["data", "site.jsonl"].map(|name| site.dir.path(name));
    primer_harness::cli::run(&["backup", "--data", &data, &file], b"").assert_stderr(2, &["NO_SUCH_VARIABLE"]);
}
