//! Tests the dashboard in Chromium, and the OpenAPI document with third-party tools.

use primer_harness::{certificates::write, cli::against, peers};

use crate::http::fixture::{bridge_to_nowhere, fill, start, start_with_twin, succeed};

fn run_script(script: &str) {
    succeed(peers::node_with_browser().arg(format!("tests/browser/{script}.js")));
}

#[test]
#[ignore = "needs Chromium and Playwright"]
fn dashboard_answers_twelve_questions_from_unaffected_node() {
    run_script("questions");
}

#[test]
#[ignore = "needs Chromium and Playwright"]
fn all_screens_fit_and_are_accessible() {
    run_script("screens");
}

#[test]
#[ignore = "needs Chromium and Playwright"]
fn dashboard_monitors_three_nodes_from_one() {
    run_script("cluster");
}

#[test]
#[ignore = "needs Chromium and Playwright"]
fn dashboard_interactions_work() {
    run_script("handling");
}

#[test]
#[ignore = "needs Chromium and Playwright"]
fn dashboard_monitors_and_controls_bridge() {
    run_script("bridges");
}

#[test]
#[ignore = "needs Chromium and Playwright"]
fn dashboard_manages_device_lifecycle() {
    run_script("devices");
}

#[test]
#[ignore = "needs openapi-typescript"]
fn dashboard_type_checks_against_openapi_document() {
    let mut generator = peers::tool("openapi-typescript");
    let mut checker = peers::tool("tsc");
    let (broker, http) = start();
    succeed(
        generator
            .arg(write(broker.dir(), "api.json", &http.get("/api-docs").to_string()))
            .args(["-o", "target/interop/openapi.d.ts"]),
    );
    succeed(checker.args(["-p", "tests/browser/jsconfig.json"]));
}

/// `PRIMER_EXAMPLES=N` sets the number of random requests for each operation and role.
#[test]
#[ignore = "nightly, needs schemathesis"]
fn schemathesis_finds_no_undocumented_responses() {
    let examples = std::env::var("PRIMER_EXAMPLES").unwrap_or_else(|_| "5".to_owned());
    let checks = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance";
    let existing =
        "[parameters]\nname = 'x'\nid = 'x'\nclientid = 'x'\nclient = 'x'\ntopic = 'x'\nthing = 'x'\nnode = 'primer'";
    for (role, config) in [("viewer", ""), ("administrator", ""), ("administrator", existing)] {
        let mut tool = peers::tool("schemathesis");
        let (broker, http) = start_with_twin();
        bridge_to_nowhere(&http);
        let _client = fill(&broker, &http);
        let key = against(&broker, &format!("key create fuzzer --role {role}"));
        tool.current_dir(broker.dir()).arg("--config-file").arg(write(broker.dir(), "fuzz.toml", config));
        tool.args([
            "run",
            &format!("http://{}/api-docs", http.address),
            "--auth",
            key.text().trim_end(),
            "--checks",
            checks,
            "-n",
            &examples,
        ]);
        // Streams never end, traces block, and login attempts are deliberately throttled.
        tool.args(
            "--seed 1 --phases fuzzing --suppress-health-check all --exclude-path-regex /(live|trace|login)$"
                .split(' '),
        );
        succeed(tool.args((!config.is_empty()).then_some("--exclude-method=DELETE")));
        assert!(!broker.stderr().contains("panicked"));
    }
}
