//! Tests for rule files, which are loaded at startup, on change and on request.

use std::{fs, path::Path, time::Duration};

use primer::Node;
use primer_mapping::{Host, Mapping, ReloadOutcome};
use primer_scratch::ScratchDir;
use serde_json::json;

use super::{ask, consumer, memory, on, payloads, publish, sim::SimDisk, until, waiting};

fn start(node: &Node, folder: &Path) -> Mapping {
    Mapping::start(node, Host::new(), Some(folder.to_owned()))
}

fn script(word: &str) -> String {
    format!("rule(\"r\", \"a/+\", |msg| {{ enqueue(\"out\", `{word} ${{msg.text}}`); ok }});")
}

#[tokio::test]
async fn changed_files_are_reloaded() {
    let node = memory().await;
    let folder = ScratchDir::new("rules");
    folder.replace("r.rhai", script("one"));
    folder.replace("notes.txt", "no script");
    let rules = start(&node, &folder);
    let mut out = consumer(&node, "out");
    publish(&node, "a/1", "x").await;
    assert_eq!(payloads(&mut out, 1).await, ["one x"]);
    folder.replace("r.rhai", script("two"));
    let all = ask(&node, "listRules", json!({})).await.unwrap();
    assert_eq!(all["directory"], folder.display().to_string());
    let begun = std::time::Instant::now();
    loop {
        publish(&node, "a/1", "x").await;
        if payloads(&mut out, 1).await == ["two x"] {
            break;
        }
        assert!(begun.elapsed() < Duration::from_secs(20), "the file was never reloaded");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    fs::remove_file(folder.file("r.rhai")).unwrap();
    until("the rule is gone with its file", || node.find_queue("rules/r").is_none()).await;
    drop(rules);
}

#[tokio::test]
async fn invalid_file_keeps_old_version_and_others_load() {
    let node = memory().await;
    let folder = ScratchDir::new("rules");
    folder.replace("a.rhai", script("one"));
    folder.replace("wrong.rhai", "rule(\"w\", \"w\", |msg| {");
    let rules = start(&node, &folder);
    let mut out = consumer(&node, "out");
    publish(&node, "a/1", "x").await;
    assert_eq!(payloads(&mut out, 1).await, ["one x"]);
    folder.replace("a.rhai", "nonsense(");
    folder.replace("b.rhai", r#"rule("b", "b/+", |msg| { enqueue("out", "b"); ok });"#);
    let ReloadOutcome { loaded, removed, failed } = rules.reload().await;
    assert_eq!((&*loaded, removed.len()), (&["b.rhai".to_owned()][..], 0));
    let failed: Vec<&str> = failed.iter().map(|(name, _)| &**name).collect();
    assert_eq!(failed, ["a.rhai", "wrong.rhai"]);
    publish(&node, "a/1", "x").await;
    publish(&node, "b/1", "x").await;
    let mut both = payloads(&mut out, 2).await;
    both.sort();
    assert_eq!(both, ["b", "one x"]);
    let scripts = ask(&node, "listRules", json!({})).await.unwrap()["scripts"].clone();
    let of = |name: &str| scripts.as_array().unwrap().iter().find(|script| script["name"] == name).unwrap().clone();
    assert!(of("a.rhai")["error"].as_str().unwrap().contains("a.rhai:1:"), "{scripts}");
    assert_eq!((&of("a.rhai")["active"], &of("wrong.rhai")["active"]), (&json!(1), &json!(null)));
    // Two changes that are valid only together: a rule moves from one file to another.
    folder.replace("a.rhai", "// nothing any more");
    folder.replace("0.rhai", script("moved"));
    let ReloadOutcome { mut loaded, failed, .. } = rules.reload().await;
    loaded.sort();
    assert_eq!((&*loaded, failed.len()), (&["0.rhai".to_owned(), "a.rhai".to_owned()][..], 1), "{failed:?}");
    publish(&node, "a/1", "x").await;
    assert_eq!(payloads(&mut out, 1).await, ["moved x"]);
}

#[tokio::test]
async fn duplicate_rule_is_reported_and_others_stay_active() {
    let node = memory().await;
    let folder = ScratchDir::new("rules");
    folder.replace("a.rhai", script("one"));
    folder.replace("b.rhai", script("two"));
    let rules = start(&node, &folder);
    publish(&node, "a/1", "x").await;
    assert_eq!(payloads(&mut consumer(&node, "out"), 1).await, ["one x"]);
    let ReloadOutcome { failed, .. } = rules.reload().await;
    assert!(failed.len() == 1 && failed[0].1.contains("\"r\" is already defined at a.rhai:1"), "{failed:?}");
    fs::write(folder.file("bytes.rhai"), [0xff, 0xfe]).unwrap();
    fs::write(folder.file("sp ace.rhai"), script("x")).unwrap();
    let ReloadOutcome { failed, .. } = rules.reload().await;
    let reasons: Vec<&str> = failed.iter().map(|(_, why)| &**why).collect();
    assert!(reasons.iter().any(|why| why.contains("invalid UTF-8")), "{reasons:?}");
    assert!(reasons.iter().any(|why| why.contains("invalid script name")), "{reasons:?}");
}

/// A file must not be read while it is being written, because half of a script may be valid too, just without the
/// remaining rules.
#[tokio::test]
async fn partially_written_file_is_not_loaded() {
    let node = memory().await;
    let folder = ScratchDir::new("rules");
    fs::write(folder.file("r.rhai"), script("one")).unwrap();
    let _rules = start(&node, &folder);
    let mut out = consumer(&node, "out");
    for round in 0..15 {
        // The file never stays unchanged for two scans.
        fs::write(folder.file("r.rhai"), "/".repeat(2 + round)).unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    fs::write(folder.file("r.rhai"), script("two")).unwrap();
    publish(&node, "a/1", "x").await;
    let first = payloads(&mut out, 1).await;
    assert!(first == ["one x"] || first == ["two x"], "{first:?}");
}

#[tokio::test]
async fn missing_directory_does_not_remove_rules() {
    let node = memory().await;
    let folder = ScratchDir::new("rules");
    folder.replace("r.rhai", script("one"));
    let rules = start(&node, &folder);
    let away = folder.with_extension("away");
    fs::rename(&folder, &away).unwrap();
    let ReloadOutcome { removed, failed, .. } = rules.reload().await;
    assert_eq!((removed.len(), failed.len()), (0, 1));
    tokio::time::sleep(Duration::from_millis(1_200)).await;
    publish(&node, "a/1", "x").await;
    assert_eq!(payloads(&mut consumer(&node, "out"), 1).await, ["one x"]);
    fs::rename(&away, &folder).unwrap();
    folder.replace("r.rhai", script("two"));
    assert_eq!(rules.reload().await.loaded, ["r.rhai"]);
}

#[tokio::test]
async fn lookup_tables_load_from_rules_directory() {
    let node = memory().await;
    let folder = ScratchDir::new("rules");
    folder.replace("devices.csv", "id,room\n7,kitchen\n");
    folder.replace(
        "r.rhai",
        r#"rule("r", "a/+", |msg| { enqueue("out", lookup("devices", msg.level(1), "room", "?")); ok });"#,
    );
    let rules = start(&node, &folder);
    let mut out = consumer(&node, "out");
    publish(&node, "a/7", "x").await;
    publish(&node, "a/8", "x").await;
    assert_eq!(payloads(&mut out, 2).await, ["kitchen", "?"]);
    folder.replace("devices.csv", "id,room\n7,kitchen\n8,hall\n");
    rules.reload().await;
    publish(&node, "a/8", "x").await;
    assert_eq!(payloads(&mut out, 1).await, ["hall"]);
    // An invalid table is reported, and the previous version is kept.
    folder.replace("devices.csv", "id,room\n7\n");
    let failed = rules.reload().await.failed;
    assert!(failed.len() == 1 && failed[0].0.ends_with("devices.csv"), "{failed:?}");
    let errors = ask(&node, "listRules", json!({})).await.unwrap()["table_errors"].clone();
    assert!(errors[0].as_str().unwrap().contains("line 2"), "{errors}");
    publish(&node, "a/8", "x").await;
    assert_eq!(payloads(&mut out, 1).await, ["hall"]);
    folder.replace("devices.csv", "id,room\n8,cellar\n");
    assert_eq!(rules.reload().await.failed.len(), 0);
    assert_eq!(ask(&node, "listRules", json!({})).await.unwrap()["table_errors"], json!([]));
}

/// Regression: a rollback silently overrode the file until the file changed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_of_script_from_file_is_rejected() {
    let disk = SimDisk::new();
    let folder = ScratchDir::new("rules");
    let node = on(&disk).await;
    folder.replace("r.rhai", script("one"));
    let rules = start(&node, &folder);
    folder.replace("r.rhai", script("two"));
    rules.reload().await;
    assert!(ask(&node, "rollbackScript", json!({"name": "r"})).await.unwrap_err().contains("r.rhai"));
    node.shutdown(Duration::from_secs(5)).await;
    drop((rules, node));
    let node = on(&disk).await;
    let rules = start(&node, &folder);
    let mut out = consumer(&node, "out");
    publish(&node, "a/1", "x").await;
    assert_eq!(payloads(&mut out, 1).await, ["two x"]);
    node.shutdown(Duration::from_secs(5)).await;
    drop((rules, out, node));
    // If a file is removed while the node is stopped, its rules and their queue are removed at the next start.
    fs::remove_file(folder.file("r.rhai")).unwrap();
    let node = on(&disk).await;
    let _rules = start(&node, &folder);
    assert!(node.find_queue("rules/r").is_none());
    assert_eq!(waiting(&node, "rules/r"), 0);
    node.shutdown(Duration::from_secs(5)).await;
}
