//! Human-readable dry-run statistics.

use std::fmt::Write as _;

use primer_mapping::{Rule, dry_run::DryRunStats};

use crate::{
    rules::{check, micros},
    table::plain,
    units,
};

/// Maximum number of destinations to show, ordered by output count, highest first.
const DESTINATIONS_SHOWN: usize = 20;

/// Formats a rule's statistics.
pub(super) fn to_text(rule: &Rule, stats: &DryRunStats) -> String {
    let stage = check::stage(rule.stage());
    let source = plain(&rule.source().to_string());
    let mut shown =
        format!("rule {}: stage {stage}, on {source}, {}:{}\n", plain(rule.id()), plain(rule.file()), rule.line());
    let mut line = |name: &str, value: &str| {
        let _ = writeln!(shown, "  {name:<11} {value}");
    };
    let seen = units::count(stats.messages);
    let calls = units::count(stats.calls);
    let changed = units::count(stats.changed);
    line("messages", &format!("{seen} seen, {calls} matched, {changed} changed"));
    if stats.calls == 0 {
        return shown;
    }
    if !stats.verdicts.is_empty() {
        let verdicts = stats.verdicts.iter().map(|(name, count)| format!("{} {name}", units::count(*count)));
        line("verdicts", &verdicts.collect::<Vec<String>>().join(", "));
    }
    for (reason, (count, first, topic)) in &stats.failures {
        let reason = reason.replace('_', " ");
        line(
            "failed",
            &format!("{} {reason}; first: {}", units::count(*count), plain(&format!("{first} (topic {topic})"))),
        );
    }
    for field in rule.missing_fields() {
        line("warning", &field.to_string());
    }
    line("outputs", &units::count(stats.outputs));
    let mut destinations: Vec<(&String, &u64)> = stats.destinations.iter().collect();
    destinations.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    for (to, count) in destinations.iter().take(DESTINATIONS_SHOWN) {
        line("", &format!("{} to {}", units::count(**count), plain(to)));
    }
    let more = destinations.iter().skip(DESTINATIONS_SHOWN).map(|(_, count)| **count).sum::<u64>();
    if more + stats.to_other_destinations > 0 {
        line("", &format!("{} to other destinations", units::count(more + stats.to_other_destinations)));
    }
    let [mean, p99, max] = stats.micros();
    line("time", &format!("mean {}, p99 {}, max {}", micros(mean), micros(p99), micros(max)));
    let mean = units::count(stats.operations_mean().round() as u64);
    line("operations", &format!("mean {mean}, max {}", units::count(stats.operations_max)));
    shown
}

#[cfg(test)]
mod tests {
    use primer_mapping::{
        Host, MessageContent, Msg, Ruleset,
        dry_run::{DryRun, DryRunInput, DryRunTarget},
    };
    use serde_json::json;

    use super::*;

    #[test]
    fn calls_are_counted_by_outcome() {
        let script = r#"rule("r", "a/+", |msg| {
            if msg.text == "bad" { throw "bad"; }
            if msg.text == "gone" { return drop; }
            msg.text = msg.text;
            if msg.text == "new" { msg.text = "newer"; }
            for n in 0..30 { publish("t/" + n, n); }
            publish("t/0", 0);
        });"#;
        let set = Ruleset::load(&Host::new(), &[("f", script)]).unwrap();
        let mut run = DryRun::new(&set, None);
        let shown = |run: &DryRun<'_>| run.stats().map(|(rule, stats)| to_text(rule, stats)).collect::<String>();
        let take = |run: &mut DryRun<'_>, topic: &str, text: &str| {
            let content =
                MessageContent { topic: topic.into(), payload: text.as_bytes().into(), ..MessageContent::default() };
            run.take(&DryRunInput { message: Msg::new(content), to: DryRunTarget::All }, &mut |_, _, _| ());
        };
        take(&mut run, "other", "");
        assert!(shown(&run).ends_with("1 seen, 0 matched, 0 changed\n"));
        for text in ["bad", "gone", "same", "new"] {
            take(&mut run, "a/1", text);
        }
        let text = shown(&run);
        for line in [
            "rule r: stage queued, on a/+, f:1\n",
            "  messages    5 seen, 4 matched, 1 changed\n",
            "  verdicts    1 drop, 2 ok\n",
            "  failed      1 error; first: 2:36: error: bad (topic a/1)\n",
            "  outputs     62\n              4 to t/0\n              2 to t/1\n",
            "              20 to other destinations\n",
            "  time        mean ",
        ] {
            assert!(text.contains(line), "missing {line:?} in {text}");
        }
        let json = run.stats().map(|(rule, stats)| stats.to_json(rule)).next().unwrap();
        assert_eq!((&json["outputs"], &json["destinations"]["t/0"]), (&json!(62), &json!(4)));
        assert_eq!((&json["verdicts"], &json["failures"]["error"]["count"]), (&json!({"drop": 1, "ok": 2}), &json!(1)));
    }
}
