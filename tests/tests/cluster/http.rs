//! Tests one node's REST API in a cluster.

use primer_harness::http::Http;

use crate::cluster::fixture::{Cluster, DATA, eventually, json, resume};

#[test]
fn http_changes_survive_loss_of_their_node() {
    let mut cluster = Cluster::start_with(2, DATA);
    let first = Http::as_role(&cluster.nodes[0], "administrator");
    let second = first.to(&cluster.nodes[1]);
    second.poll_until_body_contains("nodes", &["node0", "node1"]);
    let mut pest = cluster.client(1, "pest");
    pest.publish_retained("r", "x", 1);
    first.expect(r#"POST banned {"as":"clientid","who":"pest"}"#, 200, &[]);
    assert_eq!(pest.expect_closed(), Some(0x98));
    resume(&cluster.nodes[0], "c").disconnect();
    second.expect("DELETE clients/c", 204, &[]);
    first.expect("DELETE mqtt/retainer/message/r", 204, &[]);
    first.expect(r#"POST clients/c/subscribe {"topic":"t","qos":1}"#, 200, &[]);
    first.expect(r#"POST publish {"topic":"t","qos":1,"payload":"kept"}"#, 200, &[]);
    json(&cluster.nodes[0], &["cluster", "drain"]);
    first.expect("GET /readyz?verbose", 503, &["[-]cluster failed", "draining"]);
    cluster.nodes[0].kill9();
    assert_eq!(resume(&cluster.nodes[1], "c").recv().text(), "kept");
    second.expect("GET mqtt/retainer/message/r", 404, &[]);
    second.poll_until_body_contains("/clusterz", &["degraded"]);
    second.expect("GET /readyz", 200, &[]);
}

/// A load balancer may send each request to a different node.
#[test]
fn pulled_message_can_be_acked_on_any_node() {
    let cluster = Cluster::start_with(2, DATA);
    let first = Http::as_role(&cluster.nodes[0], "operator");
    let second = first.to(&cluster.nodes[1]);
    second.poll_until_body_contains("nodes", &["node0", "node1"]);
    for (puller, acker) in [(&first, &second), (&second, &first)] {
        cluster.client(0, "publisher").publish("$queue/jobs", "a", 1);
        let pulled = puller.expect(r#"POST queues/jobs/pull {"wait_ms": 10000}"#, 200, &["token"]).json();
        let ack = format!("POST leases/{}/ack", pulled["data"][0]["token"].as_str().expect("a token"));
        acker.expect(&ack, 204, &[]);
        acker.expect(&ack, 404, &["lease not found"]);
        first.poll_until_body_contains("queues/jobs", &[r#""messages":0"#]);
    }
}

#[test]
fn client_can_be_inspected_and_kicked_from_another_node() {
    let cluster = Cluster::start(2);
    let first = Http::as_role(&cluster.nodes[0], "operator");
    let viewer = Http::as_role(&cluster.nodes[0], "viewer");
    let mut panel = cluster.client(1, "panel");
    panel.subscribe("plant/#", 0);
    first.poll_until_body_contains("clients/panel", &["node1"]);
    first.expect("GET clients/panel/subscriptions", 200, &["plant/#"]);
    eventually("the topic is live", || {
        panel.publish("door", "open", 1);
        first.expect("GET live/topics", 200, &[]).json()["topics"][0]["last"]["text"] == "open"
    });
    viewer.expect("GET live/topics", 200, &["door", r#""text":null"#]);
    first.expect("DELETE clients/panel", 204, &[]);
    assert_eq!(panel.expect_closed(), Some(0x98));
    first.expect("GET clients/nobody", 404, &["CLIENTID_NOT_FOUND"]);
}

/// Regression: the code was derived from the first words of the error message, and came out as `BAD_REQUEST`.
#[test]
fn duplicate_name_returns_already_exists() {
    let cluster = Cluster::start(2);
    let http = Http::as_role(&cluster.nodes[0], "administrator");
    for kind in ["queues", "logs"] {
        http.expect(&format!(r#"POST {kind} {{"name":"a"}}"#), 201, &[]);
        http.expect(&format!(r#"POST {kind} {{"name":"a","definition":{{"bind":["t"]}}}}"#), 400, &["ALREADY_EXISTS"]);
    }
}

/// Regression: `node` was ignored, and the node that received the request reloaded itself.
#[test]
fn reload_and_config_honor_node_parameter() {
    let cluster = Cluster::start(2);
    let http = Http::as_role(&cluster.nodes[0], "administrator");
    http.poll_until_body_contains("config?node=node1", &[r#"\"node1\""#]);
    http.expect("POST reload?node=node1", 200, &["applied"]);
    let _line = cluster.nodes[1].wait_for_line("reloaded configuration");
    assert!(!cluster.nodes[0].stderr().contains("reloaded configuration"));
    http.expect("POST reload?node=node9", 404, &[r#"node \"node9\" not found"#]);
}
