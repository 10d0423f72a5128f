//! Tests the Kubernetes manifest, and pairs whose addresses change. The scenarios are in `addresses.py`.

use std::process::Command;

use primer_harness::{peers, program};

#[track_caller]
fn assert_succeeds(command: &mut Command) {
    let output = command.output().expect("failed to run the command");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{stdout}{stderr}");
}

#[track_caller]
fn run_scenario(name: &str) {
    assert_succeeds(
        peers::command("unshare")
            .args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"])
            .arg(peers::python_with("yaml").get_program())
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/addresses.py"))
            .arg(program::command().get_program())
            .arg(name),
    );
}

#[test]
#[ignore = "needs kubernetes-validate"]
fn manifest_matches_kubernetes_schema() {
    let validate = "import sys, yaml, kubernetes_validate\n\
                    for resource in yaml.safe_load_all(open(sys.argv[1])):\n    \
                    kubernetes_validate.validate(resource, '1.37', strict=True)";
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/kubernetes.yaml");
    assert_succeeds(peers::python_with("kubernetes_validate").args(["-c", validate, manifest]));
}

/// Regression: the Service's variables prevented startup, and the first pod rejected clients until the second started.
#[test]
#[ignore = "needs root, for namespaces"]
fn first_pod_serves_authenticated_clients_without_second() {
    run_scenario("first_pod_alone");
}

#[test]
#[ignore = "needs root, for namespaces"]
fn pods_reconnect_after_both_addresses_change() {
    run_scenario("pods_change_addresses");
}

#[test]
#[ignore = "needs root, for namespaces"]
fn pod_recovers_messages_after_losing_volume() {
    run_scenario("pod_loses_volume");
}

/// Regression: after DHCP gave both nodes new addresses, they never found each other again.
#[test]
#[ignore = "needs root, for namespaces"]
fn gateways_reconnect_by_hostname_after_addresses_change() {
    run_scenario("gateways_find_hostnames");
}

/// Regression: `cluster join` said to leave first, but `cluster leave` was rejected.
#[test]
#[ignore = "needs root, for namespaces"]
fn command_in_alarm_reunites_gateways_without_dns() {
    run_scenario("gateways_reconnect_by_command");
}

/// Regression: after an address change, TLS clients rejected the certificate, and the status reported no problem.
#[test]
#[ignore = "needs root, for namespaces"]
fn certificates_are_renewed_after_address_change() {
    run_scenario("certificates_follow_addresses");
}

#[test]
#[ignore = "needs root, for namespaces"]
fn command_in_alarm_renews_certificate_in_new_network() {
    run_scenario("certificate_alarm_in_new_network");
}

/// Regression: an address from `init --host` was never considered lost, even if it was the machine's own.
#[test]
#[ignore = "needs root, for namespaces"]
fn losing_own_address_from_host_option_raises_alarm() {
    run_scenario("certificate_alarm_for_explicit_host");
}

#[test]
#[ignore = "needs root, for namespaces, and openssl"]
fn third_party_certificate_raises_alarm_after_address_change() {
    run_scenario("third_party_certificate_alarm");
}
