//! `primer demo`, run the way a visitor would run it.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
};

use primer_harness::{Client, ScratchDir, cli, program};

use crate::cluster::fixture::eventually;

struct Demo {
    process: Child,
    output: BufReader<ChildStdout>,
    transcript: String,
    temporary: ScratchDir,
}

impl Demo {
    fn start(arguments: &[&str]) -> Self {
        let temporary = ScratchDir::new("demo");
        let mut command = program::command();
        command.arg("demo").args(arguments).env("TMPDIR", temporary.path()).env("PRIMER_HOST", "not.this.one");
        let mut process =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("failed to start the demo");
        let output = BufReader::new(process.stdout.take().expect("a pipe"));
        let mut demo = Self { process, output, transcript: String::new(), temporary };
        demo.poll_until_body_contains("Dashboard  http://");
        demo
    }

    fn poll_until_body_contains(&mut self, words: &str) {
        while !self.transcript.contains(words) {
            assert!(
                self.output.read_line(&mut self.transcript).expect("text") > 0,
                "{words:?} not found in output: {}",
                self.transcript
            );
        }
    }

    /// Returns the text that follows each occurrence of `label`.
    fn after(&self, label: &str) -> Vec<&str> {
        self.transcript.split(label).skip(1).filter_map(|rest| rest.trim_start().split([',', '\n']).next()).collect()
    }

    fn client(&self, broker: usize) -> Client {
        Client::v5(format!("127.0.0.1:{}", self.after("port ")[broker]).parse().expect("an address"), "")
    }

    fn command(&self, words: &[&str]) -> serde_json::Value {
        cli::run(&[words, &["--json", "-p", self.after("port ")[0]]].concat(), b"").json()
    }

    /// Waits for the demo to exit, asserts that it left nothing behind, and returns the exit code.
    fn end(&mut self) -> Option<i32> {
        self.output.read_to_string(&mut self.transcript).expect("text");
        let status = self.process.wait().expect("its end");
        eventually("all files are removed", || self.temporary.path().read_dir().expect("a directory").next().is_none());
        assert!(self.after("pid ").iter().all(|pid| !Path::new(&format!("/proc/{pid}/cwd")).exists()));
        status.code()
    }

    /// Returns a route's latest counts: acknowledged, delivered, repeated, waiting and lost.
    fn counts(&self, route: &str) -> Vec<u64> {
        let row = self.after(route).pop().expect("a ledger");
        row.split_whitespace().map(|count| count.parse().expect("a number")).collect()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        // The demo has usually exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
        println!("{}", self.transcript);
    }
}

#[test]
fn demo_loses_nothing_when_node_and_uplink_are_killed() {
    let mut demo = Demo::start(&["--for", "15s"]);
    assert_eq!(demo.end(), Some(0));
    assert!(demo.transcript.contains("kill -9 gate-2") && demo.transcript.contains("kill -9 cloud"));
    for route in ["> worker", "> historian", "> cloud"] {
        assert!(
            matches!(demo.counts(route)[..], [acknowledged @ (1..), delivered, _, 0, 0] if delivered >= acknowledged)
        );
    }
}

/// Regression: the demo printed "Your rule is active" for any rule that compiled.
#[test]
fn edited_rule_is_reported_as_failing_until_fixed() {
    let mut demo = Demo::start(&["--for", "60s", "--manual"]);
    let rule = demo.after("Edit")[0].to_owned();
    let edit = |body: &str| {
        // Rename the file into place, so that the demo never reads a partial write.
        let draft = Path::new(&rule).with_file_name("../draft");
        std::fs::write(&draft, format!(r#"rule("overheat", "plant/+/temp", |msg| {{ {body} }});"#)).expect("the file");
        std::fs::rename(&draft, &rule).expect("the rename");
    };
    edit("msg.json.missing.field");
    demo.poll_until_body_contains("Your rule \"overheat\" is failing: heat.rhai:1");
    assert!(!demo.transcript.contains("Your rule is active"));
    edit("ok");
    demo.poll_until_body_contains("Your rule is active");
    assert_eq!(demo.transcript.matches("is failing").count(), 1);
    Command::new("kill").args(["-INT", &demo.process.id().to_string()]).status().expect("kill runs");
    demo.end();
}

/// Regression: the only dashboard link led to the first node, so killing that node locked the visitor out.
#[test]
#[ignore = "slow"]
fn killing_first_node_prints_sign_in_link_for_second() {
    let mut demo = Demo::start(&["--for", "30s", "--manual"]);
    Command::new("kill").args(["-KILL", demo.after("pid ")[0]]).status().expect("kill runs");
    demo.poll_until_body_contains("continue on gate-2:\nDashboard  http://");
    let link = demo.after("Dashboard  http://")[1];
    let (address, path) = link.split_once('/').expect("the link must have a path");
    let mut stream = TcpStream::connect(address).expect("the second node must serve HTTP");
    write!(stream, "GET /{path} HTTP/1.0\r\n\r\n").expect("failed to send the request");
    let response = std::io::read_to_string(stream).expect("failed to read the response");
    assert!(response.contains("set-cookie: primer_"), "{response}");
}

#[test]
#[ignore = "slow"]
fn ledger_detects_lost_messages() {
    let mut demo = Demo::start(&["--for", "20s", "--manual"]);
    demo.command(&["queue", "pause", "alarms"]);
    eventually("jobs wait", || demo.command(&["queue", "show", "alarms"])["messages"].as_u64() > Some(2));
    let purged = demo.command(&["queue", "purge", "alarms"])["messages"].as_u64();
    demo.command(&["queue", "resume", "alarms"]);
    assert_eq!(demo.end(), Some(1));
    assert_eq!((demo.counts("> worker").pop(), demo.counts("> cloud").pop()), (purged, Some(0)));
}

#[test]
#[ignore = "slow"]
fn replay_picks_up_rule_edit_and_cleans_up_on_signal() {
    let folder = ScratchDir::new("demo");
    folder.write("capture", "zigbee/Living room {\"on\":true}\n");
    for signal in ["-INT", "-KILL"] {
        let mut demo = Demo::start(&["--for", "3m", "--manual", "--replay", &folder.arg("capture")]);
        let rule = demo.after("Edit")[0].to_owned();
        std::fs::write(&rule, "rule(").expect("the file");
        demo.poll_until_body_contains("replay.rhai:1");
        std::fs::write(&rule, r#"rule("mine", "zigbee/+", |msg| { publish("room", msg.level(1)); ok });"#)
            .expect("the file");
        let mut at_cloud = demo.client(2);
        at_cloud.subscribe("room", 0);
        assert_eq!(at_cloud.recv().text(), "Living room");
        Command::new("kill").args([signal, &demo.process.id().to_string()]).status().expect("kill runs");
        demo.end();
    }
}
