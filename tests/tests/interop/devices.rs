//! AWS's shadow clients and ThingsBoard's provisioning client, unmodified: the checks of
//! `tests/interop/aws_shadow_checks.py` and `tests/interop/thingsboard_checks.py`.

use primer_harness::{Broker, Launch, peers, ran};

use crate::interop::support::run_check;

/// Beginning of every secret that the broker makes.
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
    assert!(!log.contains(SECRET_PREFIX) && !log.contains(CLAIM_SECRET), "the log has a secret:\n{log}");
}

#[track_caller]
fn check_shadow(name: &str) {
    let broker = start();
    let added = ran::against(&broker, "device create pump-1");
    let secret = added.text().split_whitespace().find(|word| word.starts_with(SECRET_PREFIX)).expect("a secret");
    let python = peers::python_with("awsiot, AWSIoTPythonSDK");
    run_check(python, "aws_shadow_checks.py", broker.port(), name, &["pump-1", secret]);
    assert_no_secret_is_logged(broker);
}

#[track_caller]
fn check_claim(name: &str) {
    let broker = start();
    let create = format!("device claim create --names meter-* --count 5 --key {CLAIM_KEY} --secret {CLAIM_SECRET}");
    ran::against(&broker, &create).printed(0, &[CLAIM_KEY]);
    let python = peers::python_with_thingsboard();
    run_check(python, "thingsboard_checks.py", broker.port(), name, &[CLAIM_KEY, CLAIM_SECRET]);
    assert_no_secret_is_logged(broker);
}

#[test]
#[ignore = "needs the device SDKs of AWS"]
fn the_aws_sdk_gets_updates_and_deletes_its_shadow() {
    check_shadow("classic_shadow");
}

#[test]
#[ignore = "needs the device SDKs of AWS"]
fn the_aws_sdk_keeps_a_named_shadow_apart() {
    check_shadow("named_shadow");
}

#[test]
#[ignore = "needs the device SDKs of AWS"]
fn the_aws_sdk_is_told_of_a_version_conflict() {
    check_shadow("version_conflict");
}

#[test]
#[ignore = "needs the device SDKs of AWS"]
fn the_aws_sdk_gets_the_present_delta_when_it_subscribes() {
    check_shadow("delta_after_return");
}

#[test]
#[ignore = "needs the device SDKs of AWS"]
fn the_aws_sdk_is_refused_with_a_wrong_secret() {
    check_shadow("wrong_secret");
}

#[test]
#[ignore = "needs the device SDKs of AWS"]
fn the_old_aws_sdk_uses_its_shadow() {
    check_shadow("old_sdk");
}

#[test]
#[ignore = "needs ThingsBoard's client"]
fn a_thingsboard_device_claims_a_token_and_sends_telemetry() {
    check_claim("telemetry");
}

#[test]
#[ignore = "needs ThingsBoard's client"]
fn a_thingsboard_device_understands_refusals() {
    check_claim("refusals");
}
