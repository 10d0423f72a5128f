//! Tests contexts and the syntax that all commands share.

use std::{fs, os::unix::fs::PermissionsExt, process::Stdio};

use primer_harness::{
    Broker, Client, ScratchDir,
    cli::{self, CommandOutput, against},
    program,
};
use serde_json::{Value, json};

/// Runs a command as a user whose configuration directory is `home`.
fn run(home: &ScratchDir, line: &str) -> CommandOutput {
    let mut command = program::command();
    command.args(line.split(' ')).env("XDG_CONFIG_HOME", home.path()).stdout(Stdio::piped()).stderr(Stdio::piped());
    cli::end(command.spawn().expect("failed to start the binary"))
}

#[test]
fn commands_use_current_context_without_leaking_its_login() {
    let home = ScratchDir::new("contexts");
    let [van, hall] = ["van", "hall"].map(|name| Broker::with_args(&["--user", &format!("{name}:SEKRET")]));
    for (name, broker) in [("van", &van), ("hall", &hall)] {
        run(&home, &format!("context create {name} -h 127.0.0.1 -p {} -u {name} -P SEKRET", broker.port())).text();
    }
    run(&home, "pub room/lamp on -q 1 -r").text();
    assert_eq!(run(&home, "sub room/# -n 1 --json").json()["payload"], "on");
    run(&home, "sub room/# -W 0.3 --context hall").failed(27, &["timed out"]);
    run(&home, &format!("pub a b -h 127.0.0.1 -p {}", van.port())).failed(135, &["not authorized"]);
    run(&home, &format!("pub -L mqtt://127.0.0.1:{}/a -m b", van.port())).failed(135, &["not authorized"]);

    run(&home, "context use hall").text();
    run(&home, "queue put jobs one two").printed(0, &["2 messages"]);
    assert_eq!(against(&hall, "queue show jobs --json").json()["messages"], 2);
    run(&home, "context update hall -P wrong").text();
    run(&home, "queue ls").failed(1, &["using context \"hall\""]);

    let shown = ["context ls", "context ls --json", "context show van"].map(|line| run(&home, line).text().to_owned());
    assert!(shown.iter().all(|text| text.contains("van") && !text.contains("SEKRET")), "{shown:?}");
    let mode = fs::metadata(home.join("primer/contexts.toml")).expect("the file").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    run(&home, "context rm hall").text();
    run(&home, "context use hall").failed(1, &["context \"hall\" not found"]);
}

#[test]
fn json_flag_formats_all_errors_as_json() {
    let broker = Broker::start();
    for (line, exit_code, code) in [
        ("queue show nothing", 1, "NOT_FOUND"),
        ("queue create jobs --ttl soon", 2, "USAGE"),
        ("queue info jobs", 2, "USAGE"),
        ("rule apply /no/such.rhai", 1, "FAILED"),
    ] {
        let output = against(&broker, &format!("{line} --json"));
        let error: Value = serde_json::from_str(&output.stderr).unwrap_or_else(|_| panic!("{output:?}"));
        assert_eq!(
            (output.code, &error["code"], error["error"].is_string()),
            (Some(exit_code), &json!(code), true),
            "{line}"
        );
        assert!(error.get("hint").is_some(), "{error}");
    }
    let guessed: Value = serde_json::from_str(&against(&broker, "queue info jobs --json").stderr).expect("JSON");
    assert_eq!(guessed["hint"], "use `primer queue show`");
}

#[test]
fn clients_are_listed_shown_and_disconnected() {
    let broker = Broker::start();
    let mut pump = Client::v5(broker.addr(), "pump");
    assert_eq!(against(&broker, "client ls --json").json()["clients"][0]["id"], "pump");
    against(&broker, "client show pump").printed(0, &["connected"]);
    against(&broker, "client disconnect pump").text();
    pump.expect_closed();
}

#[test]
fn rejected_publish_exits_with_error() {
    let broker = Broker::start();
    against(&broker, "queue create small --max-messages 1").text();
    against(&broker, "pub $queue/small one -q 1 -V 5").text();
    against(&broker, "pub $queue/small two -q 1 -V 5").failed(1, &["rejected 1 message:"]);
}

#[test]
fn named_context_overrides_environment_variables() {
    let home = ScratchDir::new("contexts");
    let [van, hall] = [Broker::start(), Broker::start()];
    run(&home, &format!("context create van -h 127.0.0.1 -p {}", van.port())).text();
    let mut command = program::command();
    command.args(["queue", "create", "jobs", "--context", "van"]).env("XDG_CONFIG_HOME", home.path());
    assert!(
        command
            .env("PRIMER_PORT", hall.port().to_string())
            .output()
            .expect("failed to run the binary")
            .status
            .success()
    );
    against(&van, "queue show jobs").text();
}

#[test]
fn second_init_does_not_overwrite_first_context() {
    let home = ScratchDir::new("contexts");
    for (site, context) in [("a", "Saved context \"box\""), ("b", "Saved context \"box-2\"")] {
        run(&home, &format!("init {} --node box", home.arg(site))).printed(0, &[context]);
    }
}

#[test]
fn misleading_arguments_are_rejected_or_handled_as_intended() {
    let broker = Broker::start();
    against(&broker, "user create alice --password secret").failed(1, &["requires `--username`"]);
    against(&broker, "bridge create up mqtt://127.0.0.1:1 --password secret").failed(1, &["--remote-password"]);
    against(&broker, "backup ls").failed(1, &["no subcommands"]);
    against(&broker, "ban create 10.1.0.0/16").printed(0, &["banned network"]);
}
