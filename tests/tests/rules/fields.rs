//! Reporting of misspelled field names.

use primer_harness::{Broker, Client, cli::against, eventually};

use super::fixture::{TestDir, rules};

const SCRIPT: &str = r#"rule("hot", "t", |msg| { if msg.json.celcius > 80 { publish("alarm", msg); } ok });"#;
const REPORT: &str = r#"field "celcius" not found in any payload; did you mean "celsius"?"#;

/// Regression: the comparison was silently false forever.
#[test]
fn misspelled_field_raises_alarm_until_script_is_fixed() {
    let dir = TestDir::with("hot.rhai", SCRIPT);
    rules(&["test", &dir.arg("hot.rhai"), "--stdin", "--topic", "t"], r#"{"celsius":90}"#).printed(0, &[REPORT]);

    let broker = Broker::with_args(&["--rules", dir.path()]);
    let mut sensor = Client::v5(broker.addr(), "sensor");
    (0..10).for_each(|_| assert_eq!(sensor.publish("t", r#"{"celsius":90}"#, 1), 0));
    eventually("the alarm is raised", || against(&broker, "status").stdout.contains(REPORT));
    against(&broker, "rule stats").printed(0, &[REPORT]);
    dir.put("hot.rhai", &SCRIPT.replace("celcius", "celsius"));
    eventually("the alarm is cleared", || !against(&broker, "status").stdout.contains(REPORT));
}
