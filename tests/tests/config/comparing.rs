//! Compares imported configurations against a real mosquitto: who can log in on each listener, who receives whose
//! messages, and what each bridge forwards. The configurations are modeled on ones from public projects.

use std::{
    collections::BTreeSet,
    fs,
    net::{SocketAddr, TcpStream},
    process::{Command, Stdio},
    thread::sleep,
    time::Duration,
};

use primer_harness::{
    Client, Launch, SILENCE, ScratchDir, eventually, peers,
    port::free_port,
    program,
    wire::{self, Version},
};
use serde_json::json;

/// Usernames and passwords. The last six are edge cases in which one of the two is empty or missing.
const LOGINS: [(Option<&str>, Option<&str>); 11] = [
    (None, None),
    (Some("alice"), Some("alice")),
    (Some("bob"), Some("bob")),
    (Some("alice"), Some("wrong")),
    (Some("eve"), Some("eve")),
    (Some("alice"), None),
    (Some("alice"), Some("")),
    (Some("eve"), None),
    (Some(""), None),
    (Some(""), Some("")),
    (None, Some("alice")),
];
const FILTERS: [&str; 5] = ["#", "sensors/#", "sensors/secret", "users/alice/#", "state/#"];
const TOPICS: [&str; 6] =
    ["sensors/t", "sensors/secret", "users/alice/x", "users/bob/x", "commands/go", "site/commands/go"];

const ACL: &str = "\
topic read sensors/t
pattern readwrite users/%u/#

user alice
topic readwrite sensors/#
topic deny sensors/secret
topic read state/#

user bob
topic write sensors/#
topic read #
";

/// Configuration templates. `{a}` and `{b}` are plain ports, `{tls}` requires client certificates, and `{far}` is
/// another broker.
const SHAPES: [&str; 13] = [
    // A development container, with a trailing comment after the port.
    "listener {a} # localhost\nallow_anonymous true\npersistence false\nlog_dest stdout",
    "port {a}\nallow_anonymous true\npassword_file {dir}/passwords",
    "listener {a} 0.0.0.0\nprotocol mqtt\npassword_file {dir}/passwords\nlistener {b} 127.0.0.1",
    "listener {a}\nallow_anonymous true\npassword_file {dir}/passwords\nacl_file {dir}/acl",
    // An open local listener alongside a public one, in both orders.
    "per_listener_settings true\nlistener {a} 127.0.0.1\nallow_anonymous true\n\
     listener {b}\npassword_file {dir}/passwords\nacl_file {dir}/acl",
    "per_listener_settings true\nlistener {a}\nallow_anonymous false\npassword_file {dir}/passwords\n\
     acl_file {dir}/acl\nlistener {b}\npassword_file {dir}/bob",
    "listener {a}\nplugin {plugin}\nplugin_opt_config_file {dir}/dynamic.json",
    "allow_anonymous true\nplugin {plugin}\nplugin_opt_config_file {dir}/dynamic.json\nlistener {a}\n{certified}",
    "password_file {dir}/passwords\nacl_file {dir}/acl\nlistener {a}\n{certified}",
    // A gateway in the style of thin-edge.io.
    "listener {a}\nallow_anonymous true\nconnection cloud\naddress 127.0.0.1:{far}\nremote_clientid gateway\n\
     notification_topic state/cloud\ntopic sensors/# out 1 \"\" site/\ntopic commands/# in 1 \"\" site/",
    "listener {a}\nallow_anonymous true\nconnection all\naddress 127.0.0.1:{far}\ntopic # both\ncleansession true",
    // The ACL does not apply to a bridge.
    "listener {a}\npassword_file {dir}/passwords\nacl_file {dir}/acl\nconnection up\naddress 127.0.0.1:{far}\n\
     bridge_protocol_version mqttv50\ntopic sensors/+ out 2\ntopic go in 0 commands/ commands/",
    // A remote broker whose certificates were generated as the manual describes.
    "listener {a}\nallow_anonymous true\nconnection up\naddress localhost:{far_tls}\nbridge_cafile {dir}/ca.crt\n\
     bridge_certfile {dir}/alice.crt\nbridge_keyfile {dir}/alice.key\ntopic users/# both 1",
];

const CERTIFIED: &str = "listener {tls}\ncafile {dir}/ca.crt\ncertfile {dir}/localhost.crt\n\
                         keyfile {dir}/localhost.key\nrequire_certificate true\nuse_identity_as_username true";

fn run(mut command: Command, files: &ScratchDir, line: &str) {
    let output = command.args(line.split_whitespace()).current_dir(files).output().expect("failed to run the command");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Writes the files that the templates refer to. The certificates have only a CN and no extensions (mosquitto-tls(7)).
fn write_files() -> ScratchDir {
    let files = ScratchDir::new("shapes");
    for line in ["-c -b passwords alice alice", "-b passwords bob bob", "-c -b bob bob bob"] {
        run(peers::command("mosquitto_passwd"), &files, line);
    }
    run(peers::command("openssl"), &files, "req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.crt");
    for name in ["localhost", "alice"] {
        let request = format!("req -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.csr");
        run(peers::command("openssl"), &files, &request);
        let signing = format!("x509 -req -in {name}.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out {name}.crt");
        run(peers::command("openssl"), &files, &signing);
    }
    files.write("acl", ACL);
    files.write("dynamic.json", dynamic_security(&fs::read_to_string(files.join("passwords")).expect("a file")));
    files
}

/// Returns a dynamic security plugin configuration for the users in a password file.
fn dynamic_security(passwords: &str) -> String {
    let client = |line: &str| {
        let parts: Vec<&str> = line.split([':', '$']).collect();
        let [name, _, _, iterations, salt, hash] = parts[..] else { panic!("{line}") };
        let roles = if name == "alice" { json!([{"rolename": "sensor"}]) } else { json!([]) };
        let iterations: u32 = iterations.parse().expect("a number");
        json!({"username": name, "password": hash, "salt": salt, "iterations": iterations, "roles": roles})
    };
    let acl = |kind: &str, topic: &str, priority: u8, allow: bool| -> serde_json::Value {
        json!({"acltype": kind, "topic": topic, "priority": priority, "allow": allow})
    };
    let sensor = [
        acl("publishClientSend", "sensors/#", 0, true),
        acl("publishClientSend", "sensors/secret", 5, false),
        acl("subscribeLiteral", "users/alice/#", 0, true),
    ];
    let watcher = [
        acl("subscribePattern", "#", 0, true),
        acl("publishClientSend", "users/#", 0, true),
        acl("publishClientReceive", "users/bob/#", 0, false),
    ];
    let all = json!({
        "defaultACLAccess": {"publishClientSend": false, "publishClientReceive": true, "subscribe": false},
        "clients": passwords.lines().map(client).collect::<Vec<_>>(),
        "groups": [
            {"groupname": "staff", "roles": [{"rolename": "watcher"}], "clients": [{"username": "bob"}]},
            {"groupname": "guests", "roles": [{"rolename": "guest"}]},
        ],
        "anonymousGroup": "guests",
        "roles": [
            {"rolename": "sensor", "acls": sensor},
            {"rolename": "watcher", "acls": watcher},
            {"rolename": "guest", "acls": [acl("subscribePattern", "sensors/#", 0, true)]},
        ],
    });
    all.to_string()
}

/// Returns the path of the dynamic security plugin that ships with Debian's mosquitto.
fn plugin() -> String {
    let folders = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let mut files = folders.map(|folder| folder.path().join("mosquitto_dynamic_security.so"));
    files.find(|file| file.is_file()).expect("the plugin").display().to_string()
}

fn local(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// One broker running a configuration template, plus the remote end of its bridge.
struct ComparisonRun<'t> {
    files: &'t ScratchDir,
    shape: String,
    /// Ports by placeholder name.
    ports: [(&'static str, u16); 5],
}

impl<'t> ComparisonRun<'t> {
    fn new(files: &'t ScratchDir, shape: &str, plugin: &str) -> Self {
        let shape = shape.replace("{certified}", CERTIFIED).replace("{plugin}", plugin);
        Self { files, shape, ports: ["{a}", "{b}", "{tls}", "{far}", "{far_tls}"].map(|name| (name, free_port())) }
    }

    /// Returns the port for a placeholder, if the template uses it.
    fn port(&self, name: &str) -> Option<u16> {
        self.ports.iter().find(|(known, _)| *known == name && self.shape.contains(name)).map(|(_, port)| *port)
    }

    /// Writes a configuration with the ports filled in. When run as root, mosquitto would otherwise switch to a user
    /// that can't read the keys.
    fn write(&self, name: &str, text: &str) -> String {
        let text = self.ports.iter().fold(text.to_owned(), |text, (name, port)| text.replace(name, &port.to_string()));
        self.files.write(name, format!("{}\nuser root\n", text.replace("{dir}", &self.files.arg("."))));
        self.files.arg(name)
    }

    fn start(&self, is_primer: bool) -> peers::Running {
        let conf = self.write("mosquitto.conf", &self.shape);
        let mut command = if is_primer { program::command() } else { peers::command("mosquitto") };
        if is_primer {
            let imported = program::command().args(["import", &conf]).output().expect("failed to run the import");
            assert!(imported.status.success(), "{}\n{}", self.shape, String::from_utf8_lossy(&imported.stderr));
            fs::write(self.files.join("primer.toml"), imported.stdout).expect("a file");
            command.args(["serve", "-c", "primer.toml"]);
        } else {
            command.args(["-c", &conf]);
        }
        let log = fs::File::create(self.files.join("log")).expect("a file");
        let running = peers::Running(
            command.current_dir(self.files).stdout(Stdio::null()).stderr(log).spawn().expect("it starts"),
        );
        for port in ["{a}", "{b}", "{tls}"].into_iter().filter_map(|name| self.port(name)) {
            eventually(&format!("the port {port} of {}", self.shape), || TcpStream::connect(local(port)).is_ok());
        }
        running
    }

    /// Returns one line for each accepted login and for each message that a client receives.
    fn observe(&self, is_primer: bool) -> BTreeSet<String> {
        let far_conf = format!("allow_anonymous true\nlistener {{far}}\n{}", CERTIFIED.replace("{tls}", "{far_tls}"));
        let far = Launch::mosquitto().port(self.ports[3].1).args(&["-c", &self.write("far.conf", &far_conf)]).start();
        let _broker = self.start(is_primer);
        let mut clients = Vec::new();
        if self.shape.contains("connection") {
            let mut watcher = Client::v5(far.addr(), "watcher");
            watcher.subscribe("$SYS/broker/connection/+/state", 0);
            watcher.subscribe("state/#", 0);
            eventually("the bridge reports its state to the remote", || watcher.recv().text() == "1");
            sleep(5 * SILENCE); // for its subscriptions
            clients.push(("the remote's client".to_owned(), Client::v5(far.addr(), "far")));
        }
        for (name, port) in ["{a}", "{b}"].into_iter().filter_map(|name| Some((name, self.port(name)?))) {
            for (number, login) in LOGINS.into_iter().enumerate() {
                let connect = wire::connect(Version::V5, &format!("client-{port}-{number}"));
                let connect = login.0.into_iter().fold(connect, |connect, user| connect.user(user));
                let connect = login.1.into_iter().fold(connect, |connect, word| connect.password(word.as_bytes()));
                clients.extend(
                    Client::try_open(local(port), &connect).ok().map(|client| (format!("{login:?} at {name}"), client)),
                );
            }
        }
        for (_, client) in &mut clients {
            for filter in FILTERS {
                client.subscribe(filter, 0);
            }
        }
        for (name, client) in &mut clients {
            for topic in TOPICS {
                client.publish(topic, &*name, 1);
            }
        }
        self.publish_with_certificate();
        sleep(5 * SILENCE);
        let mut facts = BTreeSet::new();
        for (name, client) in &mut clients {
            facts.insert(format!("{name} is logged in"));
            while let Some(message) = client.recv_publish(Duration::from_millis(20)) {
                facts.insert(format!("{name} hears {} from {}", message.topic, message.text()));
            }
        }
        facts
    }

    fn publish_with_certificate(&self) {
        for (port, topic) in self.port("{tls}").into_iter().flat_map(|port| TOPICS.map(|topic| (port, topic))) {
            let tls = "--cafile ca.crt --cert alice.crt --key alice.key";
            run(
                peers::command("mosquitto_pub"),
                self.files,
                &format!("-h localhost -p {port} {tls} -q 1 -t {topic} -m certificate"),
            );
        }
    }
}

#[test]
#[ignore = "needs mosquitto"]
fn imported_config_matches_mosquitto_behavior() {
    let files = write_files();
    let plugin = plugin();
    let mut differences = Vec::new();
    for shape in SHAPES {
        let observe = |is_primer| ComparisonRun::new(&files, shape, &plugin).observe(is_primer);
        let original = observe(false);
        let imported = observe(true);
        assert!(original.iter().any(|fact| fact.contains(" hears ")), "{shape}: no messages observed");
        let side = |fact| if original.contains(fact) { "mosquitto" } else { "Primer" };
        let facts = original.symmetric_difference(&imported);
        let lines: Vec<String> = facts.map(|fact| format!("  only {}: {fact}", side(fact))).collect();
        differences.extend((!lines.is_empty()).then(|| format!("{shape}\n{}", lines.join("\n"))));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

#[test]
#[ignore = "needs mosquitto"]
fn cn_only_certificate_is_verified_by_ca_and_common_name() {
    let files = write_files();
    let others = write_files();
    let trial = ComparisonRun::new(&files, "listener {a}\n{certified}", "");
    let _remote = trial.start(false);
    let port = trial.port("{tls}").expect("a port");
    let connects = |host: &str, authority: &ScratchDir| {
        let line = format!("pub -h {host} -p {port} --cert alice.crt --key alice.key -t a -m 1 -q 1 --cafile");
        let mut command = program::command();
        command.args(line.split(' ')).arg(authority.join("ca.crt")).current_dir(&files).stderr(Stdio::null());
        command.status().expect("failed to run the command").success()
    };
    assert!(connects("localhost", &files) && !connects("127.0.0.1", &files) && !connects("localhost", &others));
}
