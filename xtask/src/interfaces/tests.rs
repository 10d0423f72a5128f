//! Each test freezes the names in a sample, edits the sample, and checks what is reported.

use super::*;

fn find(add: impl Fn(&mut Names, &str), text: &str) -> Names {
    let mut names = Names::default();
    add(&mut names, text);
    names
}

/// Asserts that each edit is reported with the expected line, or is accepted if that line is empty.
#[track_caller]
fn assert_edits(add: impl Fn(&mut Names, &str), sample: &str, edits: &[(&str, &str, &str)]) {
    let frozen = find(&add, sample);
    for (old, new, expected) in edits {
        assert!(sample.contains(old), "{old}");
        match compare(&frozen, &find(&add, &sample.replace(old, new)), "") {
            Ok(()) => assert!(expected.is_empty(), "accepted {old} -> {new}"),
            Err(error) => assert!(error.to_string().lines().any(|line| line.trim() == *expected), "{old}: {error}"),
        }
    }
}

#[test]
fn removal_requires_upgrade_step_with_owner_and_member() {
    let frozen = Names::parse("# Comment\nGET /a\n\tcount\t200\n\trows\t200\n\trows.id\t200\n");
    let current = Names::parse("GET /a\n\tcount\t200\n");
    let check = |heading, row| compare(&frozen, &current, &format!("### {heading}\n\n{row}\n"));

    assert!(check(UPGRADE_HEADING, "| `rows` in `GET /a` | Use `data`. |").is_ok());
    assert!(check("Upgrading from commit 8ca582d3", "| `rows` in `GET /a` | Use `data`. |").is_err());
    for row in [
        "",
        "| `rows` in `GET /a` | |",
        "| `rows` in `GET /b` | Use `data`. |",
        "| `GET /a` | Use `data`. |",
        "| `rows.id` in `GET /a` | Use `data`. |",
        "| `data` | Use `rows` in `GET /a`. |",
        "### Other\n| `rows` in `GET /a` | Use `data`. |",
    ] {
        assert!(check(UPGRADE_HEADING, row).is_err(), "{row}");
    }
}

#[test]
fn upgrade_step_for_removed_owner_covers_its_members() {
    let changelog = format!("### {UPGRADE_HEADING}\n| `primer a` | Use `primer b`. |");
    assert!(compare(&Names::parse("primer a\n\t--all\n"), &Names::default(), &changelog).is_ok());
    assert!(compare(&Names::parse("primer a\nprimer a b\n"), &Names::default(), &changelog).is_err());
}

#[test]
fn changes_to_reference_pages_are_reported() {
    assert_edits(
        pages::add_commands,
        "## primer pub\n| `-q, --qos <QOS>` | QoS |\n| `<FILE>` | File |",
        &[
            ("-q, ", "", "primer pub -q"),
            ("--qos", "--level", "primer pub --qos"),
            ("pub", "send", "primer pub"),
            ("<FILE>", "--file <FILE>", "primer pub argument 1"),
            ("<FILE>", "[PATH]", ""),
        ],
    );
    assert_edits(pages::add_settings, "## `[node]`\n| `name` | | |", &[("node", "host", "[node] name")]);
    assert_edits(pages::add_metrics, "| `primer_ready` | Ready. |", &[("_ready", "_up", "primer_ready")]);
    assert_edits(pages::add_topics, "Publish to `$queue/NAME`.", &[("$queue", "$q", "$queue/NAME")]);
    assert_edits(
        pages::add_rule_functions,
        "| `stage` | |\n- `round(x, digits)`: Rounds.\n- `msg.qos`: QoS.",
        &[
            ("stage", "phase", "rule() stage"),
            (", digits", "", "round() round arity 2"),
            ("digits", "places", ""),
            ("msg.qos", "msg.level", "msg.qos"),
        ],
    );
}

#[test]
fn changes_to_rest_api_are_reported() {
    let document = r##"{
        "paths": {"/a": {"get": {
            "parameters": [{"name": "limit", "in": "query"}],
            "responses": {"200": {"content": {"application/json": {"schema": {"$ref": "#/Tree"}}}}}
        }}},
        "Tree": {"properties": {"rows": {"items": {"oneOf": [{"$ref": "#/Tree"}, {"properties": {"id": {}}}]}}}}
    }"##;
    assert_edits(
        |names, text| rest::add(names, &serde_json::from_str(text).unwrap()),
        document,
        &[
            ("get", "post", "GET /a"),
            ("limit", "max", "GET /a limit parameter"),
            ("\"id\"", "\"key\"", "GET /a rows.id 200"),
            ("Tree", "Node", ""),
        ],
    );
}

#[test]
fn changes_to_mqtt_commands_are_reported() {
    let source = r#"
        const HANDLER: &str = "lamp";
        commands! {
            handler HANDLER;
            Reads "list": List => Page<Lamp>;
        }
        requests! {
            List { limit: Option<u64> }
        }
        #[derive(Serialize)]
        pub struct Page<T> {
            pub rows: Vec<T>,
        }
        #[derive(Serialize)]
        pub struct Lamp {
            #[serde(default, rename = "on")]
            pub is_on: bool,
        }"#;
    assert_edits(
        |names, text| commands::add(names, &[Source::new("a.rs", text)]),
        source,
        &[
            ("\"lamp\"", "\"light\"", "$CONTROL/lamp/v1"),
            ("\"list\"", "\"all\"", "$CONTROL/lamp/v1 list"),
            ("limit", "max", "$CONTROL/lamp/v1 list.limit request"),
            ("\"on\"", "\"lit\"", "$CONTROL/lamp/v1 list.rows.on response"),
            ("default", "skip", "$CONTROL/lamp/v1 list.rows.on response"),
            ("is_on", "is_lit", ""),
            ("Lamp", "Light", ""),
        ],
    );
}

#[test]
fn literals_in_comments_and_tests_do_not_count() {
    assert_edits(
        |names, text| add_literals(names, &Source::new("a.rs", text).code),
        r#"const LOG: &str = "PRIMER_LOG";"#,
        &[("const", "// const", "PRIMER_LOG"), ("const", "#[cfg(test)]\nconst", "PRIMER_LOG")],
    );
}

#[test]
fn changes_to_library_are_reported() {
    let listing = "// Public API\n\n// primer::Queue\npub struct Queue { /* private fields */ }\n    \
                   pub fn get(&self, max: usize) -> Page\n    impl Clone, Send\n";
    assert_edits(
        library::add,
        listing,
        &[
            ("usize", "u32", "primer::Queue get fn get(&self, usize) -> Page"),
            (", Send", "", "primer::Queue Send impl"),
            ("max", "limit", ""),
            ("pub fn", "pub const fn", ""),
            ("Clone", "Clone, Debug", ""),
        ],
    );
}

#[test]
fn changes_to_pytest_plugin_are_reported() {
    let source = "@pytest.fixture\ndef mqtt_broker() -> Broker:\n\nclass Broker:\n    port: int\n    \
                  def cut(self, client: str, *, wait: bool) -> None:\n";
    assert_edits(
        pytest::add,
        source,
        &[
            ("@pytest.fixture", "", "pytest_primer mqtt_broker fixture"),
            ("port", "number", "pytest_primer.Broker port attribute"),
            ("wait", "block", "pytest_primer.Broker cut.wait parameter"),
            ("client: str, *", "*, client: str", "pytest_primer.Broker cut.client position 1"),
            ("wait: bool", "force: bool = False, wait: bool", ""),
        ],
    );
}
