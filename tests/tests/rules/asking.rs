//! `primer rule` against a real broker, from applying the first script to removing it.

use primer_harness::cli::{CommandOutput, end, lines, start};
use primer_harness::{Broker, Client};
use serde_json::json;

use crate::rules::fixture::{TestDir, rules};
use crate::rules::serving::until;

const HEAT: &str = r#"rule("overheat", "sensors/+/temp", |msg| {
    let celsius = msg.json.celsius;
    state.set("last", celsius);
    if celsius > 80.0 { enqueue("alarms", msg); }
    ok
});
"#;

fn run_rule_command(broker: &Broker, words: &[&str]) -> CommandOutput {
    let port = broker.port().to_string();
    rules(&[words, &["-p", &port]].concat(), "")
}

#[test]
#[ignore = "slow"]
fn script_is_applied_traced_updated_and_removed() {
    let broker = Broker::start();
    let dir = TestDir::new();
    let first = dir.file("heat.rhai", HEAT);
    assert_eq!(run_rule_command(&broker, &["ls"]).code, Some(0));
    let applied = run_rule_command(&broker, &["apply", &first]);
    assert_eq!(applied.text(), "applied script \"heat.rhai\" as version 1 (rules: overheat)\n");
    let mut client = Client::v5(broker.addr(), "pump-7");
    for payload in [r#"{"celsius":20.5}"#, r#"{"celsius":81.5}"#, "hot"] {
        assert_eq!(client.publish("sensors/7/temp", payload, 1), 0);
    }
    until("all are done", || {
        let all = run_rule_command(&broker, &["stats", "--json"]).json_with(0);
        all["rules"]["overheat"]["calls"] == 3 && all["rules"]["overheat"]["waiting"] == 0
    });
    let listed = lines(run_rule_command(&broker, &["ls"]).text());
    assert_eq!(listed[1], "overheat queued sensors/+/temp heat.rhai:1 3 1 0", "{listed:#?}");
    let stats = lines(run_rule_command(&broker, &["stats", "overheat"]).text());
    for line in ["calls 3", "failed: error 1", "dead 1", "waiting 0"] {
        assert!(stats.iter().any(|known| known == line), "no {line:?} in {stats:#?}");
    }
    assert!(stats.iter().any(|line| line.starts_with("last failure heat.rhai:2:")), "{stats:#?}");
    let state = run_rule_command(&broker, &["state", "overheat", "--json"]).json_with(0);
    assert_eq!(state["entries"]["last"]["value"], json!(81.5));
    assert_eq!(run_rule_command(&broker, &["show", "heat"]).text(), HEAT);

    // Test the next version against messages that the rule has received, then apply it.
    let second = dir.file("next/heat.rhai", &HEAT.replace("80.0", "20.0").replace("alarms", "warnings"));
    let tried = run_rule_command(&broker, &["test", &second, "--last", "10", "--json"]);
    assert_eq!(tried.code, Some(1), "one of the messages must fail: {tried:?}");
    assert!(tried.stdout.contains("$queue/warnings"), "{tried:?}");
    assert_eq!(run_rule_command(&broker, &["apply", &second, "--check"]).code, Some(0));
    assert!(run_rule_command(&broker, &["apply", &second]).text().contains("version 2"));
    let watching = start(&["rule", "trace", "overheat", "-n", "1", "-p", &broker.port().to_string()]);
    std::thread::sleep(std::time::Duration::from_millis(300));
    until("it is seen", || {
        client.publish("sensors/8/temp", r#"{"celsius":21}"#, 1);
        let all = run_rule_command(&broker, &["stats", "--json"]).json_with(0);
        all["rules"]["overheat"]["calls"].as_u64() > Some(3)
    });
    let seen = end(watching);
    for words in ["rule overheat: ok", "sensors/8/temp", "variable celsius = 21", "to $queue/warnings", "last"] {
        assert!(lines(seen.text()).iter().any(|line| line.contains(words)), "no {words:?} in {seen:?}");
    }
    let wrong = dir.file("wrong.rhai", "rule(\"w\", \"w\", |msg| { enqeue(\"x\", msg); ok });");
    run_rule_command(&broker, &["apply", &wrong]).assert_stderr(1, &["wrong.rhai:1:", "did you mean \"enqueue\"?"]);
    assert!(run_rule_command(&broker, &["rollback", "heat"]).text().contains("version 1"));
    assert_eq!(run_rule_command(&broker, &["show", "heat"]).text(), HEAT);
    run_rule_command(&broker, &["reload"]).assert_stderr(1, &["--rules DIR"]);
    assert_eq!(run_rule_command(&broker, &["rm", "heat"]).code, Some(0));
    run_rule_command(&broker, &["rm", "heat"]).assert_stderr(1, &["script \"heat.rhai\" not found"]);
    let none = run_rule_command(&broker, &["ls", "--json"]).json_with(0);
    assert_eq!(none["rules"], json!([]));
}
