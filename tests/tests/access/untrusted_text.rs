//! Tests device-controlled text that ends up in an operator's terminal, log or shell.

// The terminal is provided by `script`, using util-linux options.
#![cfg(target_os = "linux")]

use std::process::Stdio;

use primer_harness::{
    Broker, Client,
    cli::{self, against},
    eventually, peers, program,
};

use super::{
    init::{add_user, site_with},
    login::login,
    test_dir::TestDir,
};

/// Overwrites the clipboard (OSC 52), returns to the start of the line and reverses the text that follows.
const HOSTILE: &str = "\x1b]52;c;aWQ=\x07\r\u{9b}\u{202e}";
const ESCAPED: &str = r"\u001b]52;c;aWQ=\u0007\r\u009b\u202e";

fn site_with_device(dir: &TestDir, client_id: &str) -> (Broker, Client) {
    let broker = site_with(dir, "");
    add_user(&broker, &["app", "--permissions", "app"]).text();
    let device = Client::open(broker.addr(), &login(client_id, "app", "secret"));
    (broker, device)
}

fn on_terminal(broker: &Broker, words: &str) -> String {
    let line = format!("{:?} {words} -p {}", program::command().get_program().to_string_lossy(), broker.port());
    let mut script = peers::command("script");
    script.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = script.spawn().expect("`script` must be installed");
    let _keyboard = child.stdin.take();
    cli::end(child).stdout
}

#[test]
#[ignore = "slow"]
fn payloads_are_escaped_on_terminal_only() {
    let dir = TestDir::new();
    let (broker, mut device) = site_with_device(&dir, "device");
    against(&broker, "queue create jobs --bind a").text();
    let port = broker.port().to_string();
    cli::run(&["pub", "-p", &port, "-u", "app", "-P", "secret", "-t", "a", "-q1", "-r", "-m", HOSTILE], b"").text();
    assert_eq!(device.publish("a", HOSTILE, 1), 0);
    for command in ["sub -u app -P secret -t a -C 1", "queue get jobs"] {
        assert_eq!(on_terminal(&broker, command).trim_end(), ESCAPED, "{command}");
        assert_eq!(against(&broker, command).text(), format!("{HOSTILE}\n"), "{command}");
    }
}

/// Regression: an operator who pasted the hint ran a command that the device had chosen.
#[test]
#[ignore = "slow"]
fn hints_quote_device_chosen_names() {
    let dir = TestDir::new();
    let (broker, mut device) = site_with_device(&dir, "a;id");
    against(&broker, "device update a;id --new-secret").failed(1, &["`primer device create 'a;id'`"]);

    assert_eq!(device.publish("$queue/b';id;'", "job", 1), 0);
    against(&broker, "queue get b';id;' --reject").text();
    against(&broker, "queue pause b';id;'").printed(0, &[r"`primer queue resume 'b'\'';id;'\'''`"]);
    let browse = format!(r"`primer queue browse -p {} '$dead/b'\'';id;'\'''`", broker.port());
    eventually("the alarm quotes the queue name", || against(&broker, "status").stdout.contains(&browse));
}
