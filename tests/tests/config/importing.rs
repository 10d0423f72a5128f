//! Tests of `primer import mosquitto.conf`.

use crate::config::fixture::Folder;

const CONF: &str = "\
listener 1883 127.0.0.1
allow_anonymous true
autosave_interval 60
max_inflight_messages 40
connection other
address 192.0.2.1
bridge_psk 00ff
";

#[test]
fn import_converts_mosquitto_conf_to_toml() {
    let folder = Folder::new(&[("mosquitto.conf", CONF)]);
    let output = folder.run("import mosquitto.conf", &[]);
    assert_eq!(output.code, Some(3), "the disabled bridge must count as a behavior change");
    output.assert_stdout(&[
        "[listeners.tcp.1883]\nbind = \"127.0.0.1:1883\"",
        "max_inflight = 40",
        "[bridges.other]\nenabled = false\naddress = \"mqtts://192.0.2.1:1883\"",
        "# mosquitto.conf:3: autosave",
    ]);
    let (lost, needless) = output.stderr.split_once("Options that are no longer needed:\n").expect("two groups");
    assert!(lost.starts_with("Differences from mosquitto:\nmosquitto.conf:7: bridge_psk: "), "{}", output.stderr);
    assert!(needless.starts_with("mosquitto.conf:3: autosave_interval: "), "{}", output.stderr);
    assert_eq!(folder.run("import mosquitto.conf --output primer.toml", &[]).code, Some(3));
    assert_eq!(folder.read("primer.toml"), output.stdout);
    folder.run("config check -c primer.toml", &[]).assert_success(&["ok\n"]);
    folder.run("import mosquitto.conf -o primer.toml", &[]).assert_failure(&["primer.toml already exists"]);
    // An existing output file is reported before the input file is read.
    folder.run("import none.conf -o primer.toml", &[]).assert_failure(&["primer.toml already exists\nhint: "]);
    assert_eq!(folder.read("primer.toml"), output.stdout);
}

#[test]
fn import_errors_include_line_numbers() {
    let folder = Folder::new(&[("mosquitto.conf", "\nlistener x\nmax_qos 9\n")]);
    let output = folder.run("import mosquitto.conf", &[]);
    output.assert_failure(&[
        "mosquitto.conf:2: listener: must be a port number",
        "mosquitto.conf:3: max_qos: must be an integer from 0 to 2, got 9",
    ]);
    assert!(output.stdout.is_empty(), "{}", output.stdout);
    folder.run("import none.conf", &[]).assert_failure(&["none.conf: failed to read file"]);
}

#[test]
fn unknown_mosquitto_option_fails_import() {
    let folder = Folder::new(&[("m.conf", "listener 1883\nalow_anonymous true\n")]);
    let output = folder.run("import m.conf", &[]);
    output
        .assert_failure(&["m.conf:2: alow_anonymous: unknown mosquitto option\nhint: did you mean `allow_anonymous`?"]);
    assert_eq!((output.code, &*output.stdout), (Some(1), ""));
}

#[test]
fn serving_mosquitto_conf_suggests_import() {
    let folder = Folder::new(&[("mosquitto.conf", CONF)]);
    let output = folder.run("serve -c mosquitto.conf", &[]);
    let expected = "error: mosquitto.conf:1: this looks like a mosquitto.conf, not a TOML file\n\
                hint: convert it with `primer import mosquitto.conf`\n";
    assert_eq!((output.code, &*output.stderr), (Some(1), expected));
}

#[test]
fn unsupported_access_rules_are_reported_first_with_exit_code_3() {
    for (lines, words, is_off) in [
        ("plugin /usr/lib/ldap.so", "cannot load this plugin", true),
        ("auth_plugin go-auth.so\nauth_opt_backends postgres", "backend \"postgres\"", true),
        ("auth_plugin go-auth.so\nauth_opt_backends http\nauth_opt_http_host auth", "for authentication only", true),
        ("allow_anonymous true\nacl_file acl", "usernames are not authenticated", false),
    ] {
        let conf = format!("autosave_interval 60\nlistener 1883\n{lines}\n");
        let folder = Folder::new(&[("m.conf", &conf), ("acl", "user admin\ntopic #\n")]);
        let output = folder.run("import m.conf", &[]);
        assert_eq!((output.code, output.stdout.contains("enabled = false")), (Some(3), is_off), "{lines}");
        let first = output.stderr.split("Options that are no longer needed:").next().expect("a text");
        assert!(first.starts_with("Differences from mosquitto:") && first.contains(words), "{}", output.stderr);
    }
}

#[test]
fn plugin_files_become_listener_password_and_acl_files() {
    for lines in [
        "global_plugin /usr/lib/mosquitto_password_file.so\nplugin_opt_password_file users\n\
         global_plugin /usr/lib/mosquitto_acl_file.so\nplugin_opt_acl_file acl\nlistener 1883",
        "plugin_load p /usr/lib/mosquitto_password_file.so\nplugin_opt_password_file users\n\
         plugin_load a /usr/lib/mosquitto_acl_file.so\nplugin_opt_acl_file acl\n\
         listener 1884 127.0.0.1\nlistener_allow_anonymous true\nlistener 1883\nplugin_use p\nplugin_use a",
        "listener 1883\nauth_plugin /mosquitto/go-auth.so\nauth_opt_backends files\n\
         auth_opt_files_password_path users\nauth_opt_files_acl_path acl",
    ] {
        let folder = Folder::new(&[("m.conf", lines), ("users", ""), ("acl", "user admin\ntopic #\n")]);
        folder.run("import m.conf -o primer.toml", &[]).assert_success(&[]);
        let toml = folder.read("primer.toml");
        let is_named = |key: &str, file: &str| toml.lines().any(|line| line.starts_with(key) && line.contains(file));
        assert!(is_named("password_file", "users") && is_named("acl_file", "acl"), "{toml}");
        assert_eq!(toml.contains("separate_access = true"), lines.contains("plugin_use"), "{toml}");
        folder.run("config check -c primer.toml", &[]).assert_success(&["ok\n"]);
    }
}
