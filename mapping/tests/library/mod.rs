//! Tests for the bundled rules in `config/rules`: each behaves as described in its comment and does not fail on other
//! messages.

mod any;
mod devices;
mod factory;
mod player;
mod queues;
mod shapes;
mod values;

use std::{fs, path::PathBuf};

use primer_mapping::{Host, Ruleset};

fn directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../config/rules")
}

fn text_of(file: &str) -> String {
    fs::read_to_string(directory().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// Returns the file names of all bundled rules.
fn files() -> Vec<String> {
    let entries = fs::read_dir(directory()).expect("is there");
    let names =
        entries.map(|entry| entry.expect("failed to read directory entry").file_name().to_string_lossy().into_owned());
    let mut names: Vec<String> = names.filter(|name| name.ends_with(".rhai")).collect();
    names.sort();
    names
}

#[test]
fn bundled_rules_load_together_without_loops() {
    let sources: Vec<(String, String)> = files().into_iter().map(|name| (name.clone(), text_of(&name))).collect();
    let rules = Ruleset::load(&Host::new(), &sources).unwrap_or_else(|errors| panic!("{errors}"));
    assert_eq!(rules.warnings(), []);
    for name in files() {
        assert!(rules.rules().iter().any(|rule| rule.file() == name), "{name} defines no rules");
    }
}

#[test]
fn readme_lists_exactly_the_bundled_rules() {
    let list = text_of("README.md");
    let listed: Vec<&str> =
        list.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`').map(|(name, _)| name)).collect();
    assert_eq!(listed.len(), files().len(), "{listed:?}");
    for name in files() {
        assert!(listed.contains(&name.as_str()), "{name} is not in README.md");
    }
}

#[test]
fn bundled_rules_have_standard_header_comment() {
    for name in files() {
        let text = text_of(&name);
        for part in ["\n// Change: ", "\n// In:  ", "\n// Out: "] {
            assert!(text.starts_with("// ") && text.contains(part), "{name} lacks {part:?}");
        }
        assert!(text.lines().all(|line| line.chars().count() <= 120), "{name} has long lines");
    }
}
