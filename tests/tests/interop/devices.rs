//! Runs the checks in `tests/interop/aws_shadow_checks.py` and `tests/interop/thingsboard_checks.py` with the
//! unmodified AWS shadow clients and ThingsBoard provisioning client.

use primer_harness::{Broker, Launch, cli, peers};

use crate::interop::support::run_check;

/// Prefix of every secret that the broker generates.
const SECRET_PREFIX: &str = "pd_";
const CLAIM_KEY: &str = "meters";
const CLAIM_SECRET: &str = "0f6e3c1d9a8b47e2b5c4";

fn start() -> Broker {
    Launch::new().args(&["--data", "data", "--verbose"]).env("PRIMER_DEVICES__TWIN", "true").start()
}

#[track_caller]
fn assert_no_secret_is_logged(mut broker: Broker) {
    broker.terminate();
    let log = broker.stderr() + &broker.stdout();
    assert!(!log.contains(SECRET_PREFIX) && !log.contains(CLAIM_SECRET), "the log contains a secret:\n{log}");
}

#[track_caller]
fn check_shadow(name: &str) {
    let broker = start();
    let added = cli::against(&broker, "device create pump-1");
    let secret = added.text().split_whitespace().find(|word| word.starts_with(SECRET_PREFIX)).expect("a secret");
    let python = peers::python_with("awsiot, AWSIoTPythonSDK");
    run_check(python, "aws_shadow_checks.py", broker.port(), name, &["pump-1", secret]);
    assert_no_secret_is_logged(broker);
}

#[track_caller]
fn check_claim(name: &str) {
    let broker = start();
    let create = format!("device claim create --names meter-* --count 5 --key {CLAIM_KEY} --secret {CLAIM_SECRET}");
    cli::against(&broker, &create).printed(0, &[CLAIM_KEY]);
    let python = peers::python_with_thingsboard();
    run_check(python, "thingsboard_checks.py", broker.port(), name, &[CLAIM_KEY, CLAIM_SECRET]);
    assert_no_secret_is_logged(broker);
}

#[test]
#[ignore = "needs the device SDKs of AWS"]
fn aws_sdk_gets_updates_and_deletes_shadow() {
    check_shadow("classic_shadow");
}

#[test]
#[ignore = "needs the device SDKs of AWS"]
fn aws_sdk_named_shadow_is_independent() {
    check_shadow("named_shadow");
}

#[test]
#[ignore = "needs the device SDKs of AWS"]
fn aws_sdk_receives_version_conflict() {
    check_shadow("version_conflict");
}

#[test]
#[ignore = "needs the device SDKs of AWS"]
fn aws_sdk_receives_current_delta_on_subscribe() {
    check_shadow("delta_after_return");
}

#[test]
#[ignore = "needs the device SDKs of AWS"]
fn aws_sdk_is_rejected_with_wrong_secret() {
    check_shadow("wrong_secret");
}

#[test]
#[ignore = "needs the device SDKs of AWS"]
fn legacy_aws_sdk_can_use_shadow() {
    check_shadow("old_sdk");
}

#[test]
#[ignore = "needs ThingsBoard's client"]
fn thingsboard_device_claims_token_and_sends_telemetry() {
    check_claim("telemetry");
}

#[test]
#[ignore = "needs ThingsBoard's client"]
fn thingsboard_device_handles_rejections() {
    check_claim("refusals");
}
