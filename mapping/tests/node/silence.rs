//! Tests for silence rules on a node, in real time and across a restart. The silences are short, and no test expects an
//! event within a specific time.

use primer::Node;
use serde_json::json;

use super::*;

const RULE: &str = r#"silence("quiet", "t/+", "300ms", |msg| { enqueue("alarms", msg); ok });"#;

async fn wait_for_calls(node: &Node, rule: &str, messages: u64) {
    let begun = tokio::time::Instant::now();
    while stats(node, rule).await["stats"]["calls"].as_u64().is_none_or(|calls| calls < messages) {
        assert!(begun.elapsed() < LONG, "the rule did not receive {messages} messages");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_device_is_reported_with_last_message() {
    let node = memory().await;
    let mapping = with_script(&node, RULE).await;
    let mut alarms = consumer(&node, "alarms");
    // The topic is not silent while a message is waiting, however long the pause between these two is.
    let own = node.queue("rules/quiet").unwrap();
    own.pause();
    publish(&node, "t/fridge", "4.5").await;
    publish(&node, "t/fridge", "4.6").await;
    own.resume();
    let alarm = next(&mut alarms).await;
    assert_eq!((alarm.topic(), alarm.text()), ("t/fridge", Some("4.6")));
    alarm.ack().unwrap();
    publish(&node, "t/fridge", "4.7").await;
    assert_eq!(payloads(&mut alarms, 1).await, ["4.7"], "each silence must be reported once");
    let listed = ask(&node, "listRules", json!({})).await.unwrap();
    assert_eq!(listed["rules"][0]["silence_ms"], 300);
    mapping.stop().await;
}

/// A topic is not silent while its message is waiting for the rule. Many messages may be waiting after startup or
/// behind a slow rule.
#[tokio::test(flavor = "multi_thread")]
async fn topic_with_queued_message_is_not_silent() {
    // The second message must be queued before the silence is over, so retry with a longer one on a busy machine.
    for silence in [300, 2_000, 10_000].map(Duration::from_millis) {
        let node = memory().await;
        let mapping = with_script(&node, &RULE.replace("300ms", &format!("{}ms", silence.as_millis()))).await;
        let mut alarms = consumer(&node, "alarms");
        let begun = tokio::time::Instant::now();
        publish(&node, "t/fridge", "first").await;
        let own = node.queue("rules/quiet").unwrap();
        wait_for_calls(&node, "quiet", 1).await;
        own.pause();
        publish(&node, "t/fridge", "second").await;
        if begun.elapsed() > silence / 2 {
            mapping.stop().await;
            continue;
        }
        tokio::time::sleep(3 * silence).await;
        own.resume();
        assert_eq!(payloads(&mut alarms, 1).await, ["second"]);
        mapping.stop().await;
        return;
    }
    panic!("the second message was never queued in time");
}

/// A fridge that fails shortly before the gateway restarts is still reported.
#[tokio::test(flavor = "multi_thread")]
async fn silence_tracking_survives_restart() {
    let disk = sim::SimDisk::new();
    let node = on(&disk).await;
    let mapping = with_script(&node, &RULE.replace("300ms", "1h")).await;
    publish(&node, "t/fridge", "4.5").await;
    wait_for_calls(&node, "quiet", 1).await;
    mapping.stop().await;
    node.shutdown(LONG).await;

    let node = on(&disk).await;
    let mapping = Mapping::start(&node, Host::new(), None);
    mapping.apply("test", RULE).await.unwrap(); // an hour is too long for a test
    assert_eq!(payloads(&mut consumer(&node, "alarms"), 1).await, ["4.5"]);
    mapping.stop().await;
    node.shutdown(LONG).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn timer_closes_windows_beyond_per_call_limit() {
    const WINDOWS: &str = r#"rule("windows", "t/+", #{ every: "200ms" }, |msg| {
        if msg.tick {
            for window in state.closed() { enqueue("sums", window.key); }
        } else {
            for key in 1000..1250 { state.collect(`${key}`, 1, "200ms"); }
        }
        ok
    });"#;
    let node = memory().await;
    let mapping = with_script(&node, WINDOWS).await;
    let mut sums = consumer(&node, "sums");
    publish(&node, "t/1", "").await;
    assert_eq!(payloads(&mut sums, 250).await, (1000..1250).map(|key| key.to_string()).collect::<Vec<_>>());
    mapping.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn timer_rule_runs_once_per_period() {
    let node = memory().await;
    let mut ticks = consumer(&node, "ticks");
    let mapping = with_script(&node, r#"every("clock", "100ms", |msg| { enqueue("ticks", msg.time); ok });"#).await;
    let times: Vec<u64> = payloads(&mut ticks, 5).await.iter().map(|text| text.parse().unwrap()).collect();
    assert!(times.is_sorted_by(|a, b| a < b) && times.iter().all(|time| time % 100 == 0), "{times:?}");
    mapping.stop().await;
}

/// Regression: ticks did not wait for the records that were still in the log, and closed half-filled windows.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn tick_waits_for_backlog_in_log() {
    const RECORDS: usize = 20_000;
    let node = memory().await;
    let log = node.create_log("history", primer::LogDefinition::default()).await.unwrap();
    assert!(log.append_all(&vec![Message::new("1"); RECORDS]).await.iter().all(Result::is_ok));
    tokio::time::sleep(Duration::from_secs(1)).await; // all windows have ended
    let script = r#"rule("r", "log history", #{ every: "100ms" }, |msg| {
        if !msg.tick { state.collect("all", 1, "1s"); }
        for window in state.closed() { enqueue("windows", [window.count, window.late]); }
        ok
    });"#;
    let mut windows = consumer(&node, "windows");
    let mapping = with_script(&node, script).await;
    // No window closes until the whole backlog is processed, which can take longer than one timeout on a busy machine.
    for calls in (0..=RECORDS as u64).step_by(1_000) {
        wait_for_calls(&node, "r", calls).await;
    }
    let mut counted = 0;
    while counted < RECORDS {
        let (count, late): (usize, usize) = serde_json::from_str(&payloads(&mut windows, 1).await[0]).unwrap();
        assert_eq!(late, 0);
        counted += count;
    }
    mapping.stop().await;
}
