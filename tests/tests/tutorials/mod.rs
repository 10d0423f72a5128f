//! Runs the commands in the README and the tutorials. `examples/tests/examples/run.rs` covers the embedding tutorial.

use primer_harness::{program, tutorial};

#[track_caller]
fn follow(page: &str) {
    tutorial::follow(page, program::command().get_program());
}

#[test]
#[ignore = "needs namespaces, mosquitto and paho-mqtt"]
fn readme_works_as_written() {
    follow("README.md");
}

#[test]
#[ignore = "needs namespaces, mosquitto and paho-mqtt"]
fn home_assistant_tutorial_works_as_written() {
    follow("docs/tutorials/home-assistant.md");
}

#[test]
#[ignore = "needs namespaces, mosquitto and paho-mqtt"]
fn factory_tutorial_works_as_written() {
    follow("docs/tutorials/factory.md");
}

#[test]
#[ignore = "needs namespaces, mosquitto and paho-mqtt"]
fn van_tutorial_works_as_written() {
    follow("docs/tutorials/van.md");
}

#[test]
#[ignore = "needs namespaces, mosquitto and paho-mqtt"]
fn fleet_tutorial_works_as_written() {
    follow("docs/tutorials/fleet.md");
}

#[test]
#[ignore = "needs namespaces, mosquitto and paho-mqtt"]
fn python_jobs_tutorial_works_as_written() {
    follow("docs/tutorials/python-jobs.md");
}

/// Regression: the HTTP guide's `curl` commands and Prometheus job failed on a site created by `primer init`, because
/// it uses TLS.
#[test]
#[ignore = "needs namespaces, curl, jq, mosquitto and Prometheus"]
fn guide_examples_work_on_init_site() {
    let guides = std::fs::read_dir(program::workspace().join("docs/guides")).expect("the guides");
    for guide in guides.map(|entry| entry.expect("an entry").path()) {
        let text = std::fs::read_to_string(&guide).expect("a page");
        if text.contains("\ncurl ") || text.contains("\nmosquitto_") {
            follow(&guide.to_string_lossy());
        }
    }
}
