//! Migration from mosquitto to Primer, as described in `docs/guides/from-mosquitto.md`. mosquitto runs with TLS,
//! passwords and an ACL. Primer then replaces it, using a configuration imported from mosquitto's. The same clients
//! with the same arguments must get the same results.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod database;
mod service;

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use primer_harness::certificates::{Authority, write};
use primer_harness::{ScratchDir, TIMEOUT, cli, peers, port::free_port, program};

/// An installation directory with certificates, passwords, an ACL and mosquitto's configuration.
struct MosquittoSite {
    folder: ScratchDir,
    plain: u16,
    secure: u16,
    certified: u16,
    web: u16,
}

const PASSWORDS: [(&str, &str); 3] =
    [("boiler", "hot"), ("reader", "all of it"), ("Ärger", "pässword:mit:doppelpunkt")];

const ACL_RULES: &str = "# Everybody, with or without a name\n\
    topic read public/#\n\
    \n\
    user boiler\n\
    topic write plant/boiler/#\n\
    topic readwrite plant/commands/boiler\n\
    topic deny plant/boiler/secret\n\
    \n\
    user reader\n\
    topic read #\n\
    topic read $SYS/#\n\
    \n\
    user van7\n\
    topic vans/van7/#\n\
    \n\
    pattern readwrite clients/%c/#\n\
    pattern write users/%u/state\n";

impl MosquittoSite {
    fn new() -> Self {
        let folder = ScratchDir::new("migration");
        let mut authority = Authority::new("plant");
        let _path = write(&folder, "ca.crt", &authority.certificate_pem);
        let _paths = authority.server(&["localhost", "127.0.0.1"]).write(&folder, "server");
        let _paths = authority.client("van7", None).write(&folder, "van7");
        let mut foreign = Authority::new("somebody else");
        let _paths = foreign.client("van7", None).write(&folder, "forged");
        let _path = write(&folder, "acl", ACL_RULES);
        let file = folder.file("passwords");
        for (index, (name, password)) in PASSWORDS.iter().enumerate() {
            let mut command = peers::command("mosquitto_passwd");
            if index == 0 {
                command.arg("-c");
            }
            let status = command.arg("-b").arg(&file).args([name, password]).stdout(Stdio::null()).status().unwrap();
            assert!(status.success());
        }
        make_world_readable(&folder);
        let [plain, secure, certified, web] = [(); 4].map(|()| free_port());
        let site = Self { folder, plain, secure, certified, web };
        let _path = write(&site.folder, "mosquitto.conf", &site.mosquitto_conf());
        site
    }

    /// Returns a typical mosquitto 2 configuration.
    fn mosquitto_conf(&self) -> String {
        let path = self.folder.display();
        let Self { plain, secure, certified, web, .. } = self;
        format!(
            "# The broker of the plant\n\
             per_listener_settings false\n\
             allow_anonymous true\n\
             password_file {path}/passwords\n\
             acl_file {path}/acl\n\
             persistence true\n\
             persistence_location {path}/kept/\n\
             autosave_interval 60\n\
             max_inflight_messages 40\n\
             max_queued_messages 5000\n\
             sys_interval 10\n\
             log_dest stderr\n\
             \n\
             listener {plain} 127.0.0.1\n\
             \n\
             listener {secure} 127.0.0.1\n\
             cafile {path}/ca.crt\n\
             certfile {path}/server.pem\n\
             keyfile {path}/server.key\n\
             \n\
             listener {certified} 127.0.0.1\n\
             cafile {path}/ca.crt\n\
             certfile {path}/server.pem\n\
             keyfile {path}/server.key\n\
             require_certificate true\n\
             use_identity_as_username true\n\
             \n\
             listener {web} 127.0.0.1\n\
             protocol websockets\n"
        )
    }

    fn arg(&self, name: &str) -> String {
        self.folder.arg(name)
    }
}

/// Makes the files world-readable, because mosquitto drops root privileges before reading them.
fn make_world_readable(path: &Path) {
    use std::os::unix::fs::PermissionsExt;
    fs::create_dir_all(path.join("kept")).unwrap();
    fs::set_permissions(path.join("kept"), fs::Permissions::from_mode(0o777)).unwrap();
    for entry in fs::read_dir(path).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_file() {
            fs::set_permissions(entry.path(), fs::Permissions::from_mode(0o644)).unwrap();
        }
    }
}

/// A running broker that is killed on drop.
struct Running(Child);

impl Running {
    fn start(mut command: Command, site: &MosquittoSite, log: &str) -> Self {
        let log = fs::File::create(site.folder.file(log)).unwrap();
        let copy = log.try_clone().unwrap();
        let child = command.stdin(Stdio::null()).stdout(log).stderr(copy).spawn().unwrap();
        let running = Self(child);
        let deadline = Instant::now() + TIMEOUT;
        for port in [site.plain, site.secure, site.certified, site.web] {
            while TcpStream::connect(("127.0.0.1", port)).is_err() {
                assert!(Instant::now() < deadline, "nothing is listening on {port}: {command:?}");
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        running
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The result of a mosquitto client run: description, exit code and output.
type Answer = (String, Option<i32>, String);

/// Runs a mosquitto client.
fn client(program: &str, words: &[&str]) -> Answer {
    let mut command = peers::command(program);
    let output = command.args(words).stdin(Stdio::null()).output().unwrap();
    let name = format!("{program} {}", words.join(" "));
    // Primer rejects a wrong password with 0x86, as MQTT 5.0 specifies. mosquitto uses 0x87, the same as for a missing
    // password.
    let code = output.status.code().map(|code| if code == 0x86 { 0x87 } else { code });
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    // The line is `Warning: Publish 1 failed: Not authorized.`
    let refused = String::from_utf8_lossy(&output.stderr).lines().any(|line| line.contains("Publish"));
    (name, code, if refused { format!("{printed}REFUSED") } else { printed })
}

/// Publishes with one client and subscribes with another. The result shows whether the message arrives.
fn try_delivery(publish: &[&str], subscribe: &[&str], filter: &str, topic: &str) -> Answer {
    let mut command = peers::command("mosquitto_sub");
    let sub = command
        .args(subscribe)
        .args(["-V", "5", "-t", filter, "-t", "public/mark", "-q", "1", "-C", "1", "-W", "10", "-F", "%t %p", "-d"])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    std::thread::sleep(Duration::from_millis(700)); // its output is buffered, so there is nothing to wait for
    let (_, code, _) = client("mosquitto_pub", &[publish, &["-V", "5", "-q", "1", "-t", topic, "-m", "x"]].concat());
    // A subscriber that isn't allowed to read the message receives this one instead.
    let mark = ["-p", publish[1], "-u", "marker", "-P", "marks"];
    // The subscriber ends when this is dropped.
    let _subscriber = client("mosquitto_pub", &[&mark[..], &["-q", "1", "-t", "public/mark", "-m", ""]].concat());
    let output = sub.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let got = text.lines().filter(|line| !line.starts_with("Client ") && !line.starts_with("Subscribed"));
    let name = format!("{} -> {filter}: {topic}", publish.join(" "));
    (name, code, got.collect::<Vec<_>>().join("\n"))
}

/// Runs all of the plant's clients and returns their results.
fn run_plant_clients(site: &MosquittoSite) -> Vec<Answer> {
    let [plain, secure, certified] = [site.plain, site.secure, site.certified].map(|port| port.to_string());
    let ca = site.arg("ca.crt");
    let van = site.arg("van7.pem");
    let key = site.arg("van7.key");
    let forged = site.arg("forged.pem");
    let forged_key = site.arg("forged.key");
    let plain = ["-p", &*plain];
    let boiler = [&plain[..], &["-i", "b1", "-u", "boiler", "-P", "hot"]].concat();
    let reader = [&plain[..], &["-i", "r1", "-u", "reader", "-P", "all of it"]].concat();
    let umlaut = [&plain[..], &["-i", "u1", "-u", PASSWORDS[2].0, "-P", PASSWORDS[2].1]].concat();
    let nobody = [&plain[..], &["-i", "n1"]].concat();
    let by_tls = ["-h", "localhost", "-p", &*secure, "--cafile", &*ca, "-i", "t1", "-u", "boiler", "-P", "hot"];
    let certified = ["-h", "localhost", "-p", &*certified, "--cafile", &*ca, "-i", "v1"];
    let van7 = [&certified[..], &["--cert", &*van, "--key", &*key]].concat();
    let forger = [&certified[..], &["--cert", &*forged, "--key", &*forged_key]].concat();
    let send = |who: &[&str], topic: &str| {
        client("mosquitto_pub", &[who, &["-V", "5", "-q", "1", "-t", topic, "-m", "x"]].concat())
    };
    let mut answers = vec![
        send(&boiler, "plant/boiler/temperature"),
        send(&boiler, "plant/boiler/secret"),
        send(&boiler, "plant/other"),
        send(&boiler, "clients/b1/x"),
        send(&boiler, "clients/r1/x"),
        send(&boiler, "users/boiler/state"),
        send(&boiler, "users/reader/state"),
        send(&umlaut, "users/Ärger/state"),
        send(&nobody, "plant/boiler/temperature"),
        send(&nobody, "clients/n1/x"),
        send(&[&plain[..], &["-u", "boiler", "-P", "cold"]].concat(), "plant/boiler/temperature"),
        send(&[&plain[..], &["-u", "unknown", "-P", "hot"]].concat(), "plant/boiler/temperature"),
        send(&[&plain[..], &["-u", "boiler"]].concat(), "plant/boiler/temperature"),
        send(&by_tls, "plant/boiler/temperature"),
        send(&van7, "vans/van7/position"),
        send(&van7, "vans/van8/position"),
    ];
    // Only compare whether these clients are accepted: the exit codes of TLS libraries differ.
    for (name, who) in [("forged", &forger), ("no certificate", &certified.to_vec())] {
        let (_, code, _) = send(who, "vans/van7/position");
        answers.push((name.to_owned(), code.map(|code| i32::from(code != 0)), String::new()));
    }
    answers.extend([
        try_delivery(&boiler, &reader, "plant/#", "plant/boiler/temperature"),
        try_delivery(&boiler, &reader, "#", "plant/boiler/temperature"),
        try_delivery(
            &boiler,
            &[&plain[..], &["-i", "r2", "-u", "boiler", "-P", "hot"]].concat(),
            "#",
            "plant/commands/boiler",
        ),
        try_delivery(&boiler, &[&plain[..], &["-i", "n2"]].concat(), "#", "plant/boiler/temperature"),
        try_delivery(&by_tls, &reader, "plant/+/temperature", "plant/boiler/temperature"),
    ]);
    answers
}

/// Runs the clients that rely on retained messages and on messages queued for an offline session.
fn run_persistent_clients(site: &MosquittoSite) -> Vec<Answer> {
    let port = site.plain.to_string();
    let reader = ["-p", &*port, "-i", "keeper", "-u", "reader", "-P", "all of it", "-c", "-q", "1"];
    let boiler = ["-p", &*port, "-u", "boiler", "-P", "hot", "-q", "1"];
    let first = client("mosquitto_sub", &[&reader[..], &["-t", "plant/boiler/n", "-E"]].concat());
    let mut answers = vec![first];
    for number in ["1", "2", "3"] {
        answers.push(client("mosquitto_pub", &[&boiler[..], &["-t", "plant/boiler/n", "-m", number]].concat()));
    }
    answers.push(client("mosquitto_sub", &[&reader[..], &["-t", "plant/boiler/n", "-C", "3", "-W", "10"]].concat()));
    answers.push(client("mosquitto_pub", &[&boiler[..], &["-r", "-t", "plant/boiler/state", "-m", "on"]].concat()));
    let words = ["-t", "plant/boiler/state", "-C", "1", "-W", "10", "-F", "%t %p %r"];
    answers.push(client("mosquitto_sub", &[&["-p", &*port, "-u", "reader", "-P", "all of it"][..], &words].concat()));
    answers
}

/// Adds the user that publishes marker messages for [`try_delivery`], so the ACL under test doesn't block them.
fn add_marker(site: &MosquittoSite) {
    let mut command = peers::command("mosquitto_passwd");
    let status = command.arg("-b").arg(site.arg("passwords")).args(["marker", "marks"]).stdout(Stdio::null()).status();
    assert!(status.unwrap().success());
    let mut acl = fs::OpenOptions::new().append(true).open(site.folder.file("acl")).unwrap();
    acl.write_all(b"user marker\ntopic write public/mark\n").unwrap();
    make_world_readable(&site.folder);
}

#[test]
#[ignore = "needs mosquitto"]
fn primer_is_drop_in_replacement_for_mosquitto() {
    let site = MosquittoSite::new();
    add_marker(&site);
    let mut mosquitto = peers::command("mosquitto");
    mosquitto.args(["-c", &site.arg("mosquitto.conf")]);
    let broker = Running::start(mosquitto, &site, "mosquitto.log");
    let before = (run_plant_clients(&site), run_persistent_clients(&site));
    drop(broker);

    // The guide's five-minute migration: one command creates the configuration, one checks it, and one starts the
    // broker.
    let imported = cli::run(&["import", &site.arg("mosquitto.conf")], b"");
    assert_eq!(imported.code, Some(0), "{imported:?}");
    let _path = write(&site.folder, "primer.toml", &imported.stdout);
    let config = site.arg("primer.toml");
    let checked = cli::run(&["config", "check", "--config", &config], b"");
    assert_eq!(checked.code, Some(0), "{checked:?}\n{}", imported.stdout);
    let mut primer = program::command();
    primer.args(["serve", "--config", &config]);
    let broker = Running::start(primer, &site, "primer.log");
    let after = (run_plant_clients(&site), run_persistent_clients(&site));
    drop(broker);

    let log = fs::read_to_string(site.folder.file("primer.log")).unwrap();
    for (expected, other) in before.0.iter().chain(&before.1).zip(after.0.iter().chain(&after.1)) {
        assert_eq!(expected, other, "mosquitto (left) and Primer (right) differ; Primer's log:\n{log}");
    }
    assert_eq!((before.0.len(), before.1.len()), (after.0.len(), after.1.len()));
    // The comparison is meaningful only if some actions succeed and some are rejected.
    let (through, refused): (Vec<&Answer>, Vec<&Answer>) =
        before.0.iter().partition(|(_, code, text)| *code == Some(0) && text != "REFUSED");
    assert!(through.len() >= 8 && refused.len() >= 8, "{through:?}\n{refused:?}");
}
