//! Tests for concurrent calls to one rule.

use super::{call, load, message};
use crate::RuleVerdict;

#[test]
fn rule_can_be_called_concurrently() {
    let rules = load("rule(\"r\", \"#\", |msg| { msg.topic = `${msg.topic}/${msg.text}`; ok });");
    let rule = &rules.rules()[0];
    std::thread::scope(|scope| {
        for thread in 0..4 {
            scope.spawn(move || {
                for n in 0..200 {
                    let called = call(rule, &message(&format!("{thread}"), &format!("{n}")));
                    assert_eq!(called.result, Ok(RuleVerdict::Ok));
                    assert_eq!(called.message.content().topic, format!("{thread}/{n}"));
                }
            });
        }
    });
}
