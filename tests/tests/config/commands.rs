//! Tests of `primer config check | explain | show` and `primer serve --test-config`.

use crate::config::fixture::Folder;

const GOOD: &str = "[mqtt]\nmax_qos = 1\n[listeners.tcp.lan]\nbind = ':18830'\n";

#[test]
fn valid_config_passes_with_warnings() {
    let folder = Folder::new(&[("primer.toml", GOOD)]);
    for line in ["config check -c primer.toml", "serve --config primer.toml --test-config"] {
        let output = folder.run(line, &[]);
        output.assert_success(&["warning: primer.toml:4: listeners.tcp.lan.bind: anyone who can reach", "\nok\n"]);
    }
    let output = folder.run("config check", &[("PRIMER_CONFIG", "primer.toml"), ("PRIMER_USER", "a:b")]);
    output.assert_success(&["ok\n"]);
    assert_eq!(output.stdout, "checked primer.toml\nok\n", "there must be no warning when users are configured");
}

#[test]
fn invalid_config_reports_all_errors_and_does_not_start() {
    let text = "[mqtt]\nmax_qos = 7\n[listeners.ssl.a]\nkeyfile = 'none.key'\n[acess]\n";
    let folder = Folder::new(&[("etc/primer.toml", text)]);
    for line in
        ["config check -c etc/primer.toml", "serve -c etc/primer.toml", "serve -c etc/primer.toml --test-config"]
    {
        let output = folder.run(line, &[("PRIMER_MQTT__MAX_QOSS", "1")]);
        assert_eq!(output.code, Some(1), "{}", output.stderr);
        output.assert_failure(&[
            "PRIMER_MQTT__MAX_QOSS: unknown environment variable\nhint: did you mean `PRIMER_MQTT__MAX_QOS`?",
            "etc/primer.toml:2: mqtt.max_qos: must be an integer from 0 to 2, got 7",
            "etc/primer.toml:3: listeners.ssl.a.certfile: missing required setting",
            "etc/primer.toml:4: listeners.ssl.a.keyfile: file etc/none.key not found",
            "etc/primer.toml:5: acess: unknown table\nhint: did you mean `access`?",
        ]);
        assert_eq!(output.stderr.lines().filter(|line| !line.starts_with("hint: ")).count(), 5, "{}", output.stderr);
    }
}

#[test]
fn unreadable_config_file_is_named_in_error() {
    let folder = Folder::new(&[("folder/x", ""), ("bad.toml", "a = [1,\n")]);
    std::fs::write(folder.path("binary.toml"), [0xff, 0xfe, 0]).expect("a file");
    folder.run("config check -c none.toml", &[]).assert_failure(&["--config: failed to read none.toml: No such file"]);
    folder.run("config check -c folder", &[]).assert_failure(&["--config: failed to read folder: Is a directory"]);
    folder.run("config check -c binary.toml", &[]).assert_failure(&["failed to read binary.toml: ", "UTF-8"]);
    folder.run("config check -c bad.toml", &[]).assert_failure(&["bad.toml:", "column "]);
    // Reading stops at the size limit, even if the file is endless.
    folder
        .run("config check -c /dev/zero", &[])
        .assert_failure(&["failed to read /dev/zero: file is larger than 4 MiB"]);
}

#[test]
fn explain_shows_value_and_source() {
    let folder = Folder::new(&[("primer.toml", GOOD)]);
    let explain = |line: &str, environment: &[(&str, &str)]| folder.run(&format!("config explain {line}"), environment);
    explain("-c primer.toml mqtt.max_qos", &[]).assert_success(&["mqtt.max_qos = 1\n", "from      primer.toml:2"]);
    let environment = [("PRIMER_CONFIG", "primer.toml"), ("PRIMER_MQTT__MAX_QOS", "0")];
    explain("mqtt.max_qos", &environment).assert_success(&["mqtt.max_qos = 0\n", "from      PRIMER_MQTT__MAX_QOS\n"]);
    explain("mqtt.max_qos --set mqtt.max_qos=2", &environment)
        .assert_success(&["mqtt.max_qos = 2\n", "from      --set\n"]);
    let output = explain("-c primer.toml --set storage.commit_delay=20ms", &[]);
    output.assert_success(&["mqtt.max_qos = 1  # primer.toml:2\n", "storage.commit_delay = \"20ms\"  # --set\n"]);
    assert!(!output.stdout.contains("default"), "{}", output.stdout);
    Folder::new(&[])
        .run("config explain --all", &[])
        .assert_success(&["listeners.tcp.default.bind = \"localhost:1883\"  # default\n"]);
    explain("max_inflight_messages", &[])
        .assert_success(&["mosquitto's max_inflight_messages corresponds to mqtt.max_inflight and "]);
    explain("mqtt.max_qoss", &[])
        .assert_failure(&["mqtt.max_qoss: unknown setting\nhint: did you mean `mqtt.max_qos`?"]);
}

#[test]
fn show_round_trips_and_redacts_passwords() {
    let folder = Folder::new(&[("primer.toml", GOOD), ("q.toml", "[queues.'a/+']\npriority = 7\n")]);
    let output = folder.run("config show -c primer.toml --queues q.toml --data d --set mqtt.max_inflight=9", &[]);
    output.assert_success(&[
        "max_qos = 1\n",
        "[listeners.tcp.lan]\n",
        "[queues.\"a/+\"]\n",
        "priority = 7\n",
        "max_inflight = 9\n",
    ]);
    folder.write("again.toml", &output.stdout);
    folder.run("config check -c again.toml", &[]).assert_success(&["ok\n"]);
    assert_eq!(folder.run("config show -c again.toml", &[]).stdout, output.stdout);
    let output = folder.run("config show --user ann:swordfish", &[]);
    output.assert_success(&["users = [\"ann:***\"]"]);
    assert!(!output.stdout.contains("swordfish"));
    let output = folder.run("config check --user :swordfish", &[]);
    output.assert_failure(&["--user: access.users: must be a list of \"NAME:PASSWORD\" strings"]);
    assert!(!output.stderr.contains("swordfish"), "{}", output.stderr);
}

#[test]
fn sample_configs_are_valid() {
    let folder = Folder::new(&[]);
    let sample = |name: &str| format!("{}/../config/{name}", env!("CARGO_MANIFEST_DIR"));
    let line = format!("config check -c {} --queues {}", sample("primer.toml"), sample("queues.toml"));
    assert_eq!(folder.run(&line, &[]).stdout, format!("checked {}\nok\n", sample("primer.toml")));
}

#[test]
fn invalid_option_is_named_in_error() {
    let folder = Folder::new(&[]);
    for (line, text) in [
        ("serve --set mqtt.max_qos=3", "--set: mqtt.max_qos"),
        ("serve --set mqtt.max_packet_size=15", "mqtt.max_packet_size"),
        ("serve --set mqtt.max_packet_size=257M", "mqtt.max_packet_size"),
        ("serve --node a/b", "--node"),
        ("serve --set sessions.overflow=burn", "drop_oldest"),
        ("serve --set mqtt.max_qoss=1", "did you mean `mqtt.max_qos`?"),
        ("serve --max-qos 1", "--set mqtt.max_qos=VALUE"),
        ("serve --bind example.org", "--bind"),
        ("serve --port 70000", "--port"),
        ("serve --rules none", "--rules: rules.directory: directory none not found"),
        ("serve --user nobody", "--user: access.users"),
        ("serve --queues none", "--queues: failed to read none"),
        ("serve --disk-limit 1G", "--data"),
    ] {
        folder.run(line, &[]).assert_failure(&[text]);
    }
}
