//! Devices, claims and twins over REST.

use primer_harness::{
    Broker, Client,
    http::Http,
    wire::{Version, connect},
};
use serde_json::{Value, json};

use crate::http::fixture::{TWINS, configured};

fn start(config: &str) -> (Broker, [Http; 3]) {
    let broker = configured(config, &[]);
    let callers = ["administrator", "operator", "viewer"].map(|role| Http::as_role(&broker, role));
    (broker, callers)
}

fn sign_in(broker: &Broker, id: &str, secret: &Value) -> Option<Client> {
    let password = secret.as_str().expect("a secret").as_bytes();
    Client::try_open(broker.addr(), &connect(Version::V5, id).user(id).password(password)).ok()
}

#[track_caller]
fn ids(http: &Http, query: &str) -> String {
    let page = http.get(&format!("devices?{query}"));
    let ids = page["devices"].as_array().expect("a list").iter().filter_map(|row| row["id"].as_str());
    ids.collect::<Vec<_>>().join(" ")
}

#[test]
fn device_is_created_listed_updated_banned_and_deleted() {
    let (broker, [http, operator, viewer]) = start("");
    let added = http.expect(r#"POST devices {"ids":["a/1","a/2","b"],"groups":["pumps"]}"#, 201, &[]).json();
    let old = &added["devices"][0]["secret"];
    http.expect(r#"POST devices {"ids":["b"]}"#, 400, &["already exists"]);
    http.expect(r#"PUT devices/b {"groups":[],"tags":{"floor":"2"}}"#, 200, &[r#""secret":null"#]);
    let _device = sign_in(&broker, "a/1", old).expect("a login");
    let _guest = Client::v5(broker.addr(), "guest");
    viewer.poll_until_body_contains("devices/guest", &[r#""online":true"#, r#""enrolment":"seen""#]);
    viewer.expect("GET devices/a%2F1", 200, &[r#""online":true"#, r#""connects":1"#]);
    viewer.expect("GET devices_count", 200, &[r#""registered":3"#, r#""has_twins":false"#]);
    viewer.expect("GET devices?limit=2", 200, &[r#""next":"a/2""#]);
    for (query, expected) in [
        ("after=a/2&limit=1", "b"),
        ("match=a*&online=false", "a/2"),
        ("group=pumps", "a/1 a/2"),
        ("tag=floor=2", "b"),
        ("registered=true&seen_within_s=60", "a/1"),
        ("pending=true", ""),
    ] {
        assert_eq!(ids(&viewer, query), expected, "{query}");
    }

    let new = &http.expect(r#"PUT devices/a%2F1 {"secret":true}"#, 200, &[]).json()["secret"];
    assert!(sign_in(&broker, "a/1", old).is_none());
    operator.expect(r#"POST banned {"as":"peerhost_net","who":"10.0.0.0/8"}"#, 403, &["administrator"]);
    operator.expect("DELETE banned/username/u", 403, &["administrator"]);
    operator.expect(r#"POST banned {"as":"clientid","who":"a/1"}"#, 200, &[]);
    viewer.expect("GET devices/a%2F1", 200, &[r#""banned":true"#]);
    operator.expect("DELETE banned/clientid/a%2F1", 204, &[]);
    assert!(sign_in(&broker, "a/1", new).is_some());

    http.expect("DELETE devices/b", 204, &[]);
    for request in ["GET devices/b", "DELETE devices/b", "PUT devices/b {}", "POST devices/b/approve"] {
        http.expect(request, 404, &["NOT_FOUND", r#"device \"b\" not found"#]);
    }
    let changes = ["POST /devices a/1, a/2, b", "PUT /devices/a/1 new secret", "DELETE /devices/b"];
    let responses =
        [viewer.expect("GET incidents", 200, &changes).body, viewer.get("devices").to_string(), broker.stderr()];
    assert!([old, new].iter().filter_map(|secret| secret.as_str()).all(|secret| !responses.concat().contains(secret)));
    operator.expect("GET /things/b/shadow", 404, &["devices.twin = true"]);
}

#[test]
fn claimed_device_is_provisioned_after_operator_approval() {
    let (broker, [http, operator, viewer]) = start("");
    let claim = http.expect(r#"POST claims {"key":"k","names":"p-*","count":1,"approve":"manual"}"#, 201, &[]).json();
    let request = json!({"provisionDeviceKey": "k", "provisionDeviceSecret": claim["secret"], "deviceName": "p-1"});
    let ask = || {
        let mut client = Client::v5_with(broker.addr(), "", |connect| connect.user("provision"));
        client.subscribe("/provision/response", 0);
        client.publish("/provision/request", request.to_string(), 0);
        client.recv().text()
    };
    assert!(ask().contains("FAILURE"));
    assert_eq!(ids(&viewer, "pending=true"), "p-1");
    operator.expect("POST devices/p-1/approve", 204, &[]);
    operator.expect("POST devices/p-1/approve", 400, &["is not pending approval"]);
    assert!(ask().contains("SUCCESS"));
    viewer.expect("GET claims", 200, &[r#""used":1"#, r#""secret":null"#]);
    http.expect("DELETE claims/k", 204, &[]);
    http.expect("DELETE claims/k", 404, &[r#"claim \"k\" not found"#]);
    viewer.expect("GET incidents", 200, &["POST /claims k", "POST /devices/p-1/approve", "DELETE /claims/k"]);
}

#[test]
fn shadow_api_matches_aws_status_codes_and_errors() {
    let (broker, [_, operator, viewer]) = start(TWINS);
    let mut device = Client::v5(broker.addr(), "t");
    device.subscribe("$aws/things/t/shadow/update/delta", 0);
    operator.expect("GET /things/t/shadow", 404, &["x-amzn-errortype: ResourceNotFoundException"]);
    let update = r#"{"state":{"desired":{"on":true}}}"#;
    operator.expect(&format!("POST /things/t/shadow {update}"), 200, &[r#""version":1"#]);
    assert!(device.recv().text().contains(r#""state":{"on":true}"#));
    assert_eq!(operator.get("/things/t/shadow")["state"]["delta"], json!({"on": true}));
    operator.expect("POST /things/t/shadow {", 400, &["InvalidRequestException", r#""code":400"#]);
    operator.expect(r#"POST /things/t/shadow {"state":{"desired":{}},"version":7}"#, 409, &["ConflictException"]);
    let large = json!({"state": {"desired": {"a": "x".repeat(9_000)}}});
    operator.expect(&format!("POST /things/t/shadow {large}"), 413, &["RequestEntityTooLargeException"]);

    for name in ["a", "b"] {
        operator.expect(&format!("POST /things/t/shadow?name={name} {update}"), 200, &[]);
    }
    let list = "GET /api/things/shadow/ListNamedShadowsForThing/t";
    viewer.expect(&format!("{list}?pageSize=1"), 200, &[r#""results":["a"]"#, r#""nextToken":"a""#]);
    viewer.expect(&format!("{list}?nextToken=a"), 200, &[r#""results":["b"]"#]);
    viewer.expect(&format!("{list}?pageSize=0"), 400, &["InvalidRequestException"]);
    operator.expect("DELETE /things/t/shadow?name=a", 200, &[r#""version":1"#]);
    viewer.expect("GET devices/t", 200, &[r#""twins":["","b"]"#]);
    viewer.expect("GET incidents", 200, &["POST /things/t/shadow", "DELETE /things/t/shadow a"]);
}

#[test]
fn rebirth_command_reaches_edge_node() {
    let broker = configured("[devices]\nsparkplug = true", &[]);
    let mut node = Client::v5(broker.addr(), "n");
    node.subscribe("spBv1.0/g/NCMD/n", 0);
    Http::as_role(&broker, "operator").expect("POST devices/g%2Fn/rebirth", 204, &[]);
    assert_eq!(node.recv_publishes(1).len(), 1);
}

#[test]
fn disabled_registry_returns_404_with_hint() {
    let broker = configured("[devices]\nregistry = false", &[]);
    let http = Http::as_role(&broker, "administrator");
    for request in ["GET devices", "GET devices_count", "DELETE devices/a", "GET claims", "GET /things/a/shadow"] {
        http.expect(request, 404, &["NOT_FOUND", "set `devices.registry = true`"]);
    }
}
