//! Tests lists and statistics across three nodes, queried on the node without clients, including after another node has
//! stopped.

use primer_harness::{Client, TIMEOUT, cli::against, http::Http};
use serde_json::{Value, json};

use crate::{
    cluster::fixture::{Cluster, DATA, eventually, json, publish_numbers, subscribe_and_leave},
    http::history::await_sum,
};

/// Paths that return cluster-wide results, each ready for another query parameter to be appended.
const PATHS: &str = "clients? clients_v2? subscriptions? topics? stats? stats?aggregate=true& metrics? monitor? \
    monitor_current? charts/queue/jobs? alarms? alarms?activated=false& listeners? nodes? audit? incidents? store? \
    overview? live/topics? rules? bridges?";

/// Returns one field from every row.
fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().expect("rows").iter().map(|row| row[field].clone()).collect()
}

/// Starts three nodes. The second has two clients, and the third has one client and an offline session.
fn site() -> (Cluster, Http, [Client; 3]) {
    let cluster = Cluster::start_with(3, DATA);
    let http = Http::as_role(&cluster.nodes[0], "administrator");
    let clients = [(1, "plc-1"), (1, "plc-2"), (2, "plc-3")].map(|(at, id)| {
        let mut client = cluster.client(at, id);
        client.subscribe("orders", 1);
        client
    });
    subscribe_and_leave(&cluster.nodes[2], "plc-van", "orders");
    eventually("all nodes respond", || !http.send("GET nodes").head.contains("x-missing-nodes"));
    (cluster, http, clients)
}

#[test]
fn pagination_spans_nodes_and_counts_each_session_once() {
    let (_cluster, http, _clients) = site();
    let page = |query: &str| http.get(&format!("clients_v2?like_clientid=plc&{query}"));
    let all = page("");
    assert_eq!(column(&all["data"], "clientid"), json!(["plc-1", "plc-2", "plc-3", "plc-van"]));
    assert_eq!(column(&all["data"], "node"), json!(["node1", "node1", "node2", "node2"]));
    let first = page("limit=3");
    assert_eq!((&first["meta"]["count"], &first["meta"]["hasnext"]), (&json!(4), &json!(true)));
    let cursor = format!("cursor={}", first["meta"]["cursor"].as_str().expect("a cursor"));
    for query in ["limit=3&page=2", &cursor, "node=node2&conn_state=disconnected"] {
        assert_eq!(column(&page(query)["data"], "clientid"), json!(["plc-van"]), "{query}");
    }
    assert_eq!(http.get("subscriptions?topic=orders")["meta"]["count"], 4);
    assert_eq!(column(&http.get("topics/orders"), "node"), json!(["node1", "node2"]));
    http.poll_until_body_contains("stats?aggregate=true", &[r#""sessions.count":4,"#, r#""subscriptions.count":4,"#]);
    assert_eq!(column(&http.get("nodes"), "connections"), json!([0, 2, 2]));
    assert_eq!(http.get("nodes/node1/stats")["live_connections.count"], 2);
    assert_eq!(column(&http.get("listeners"), "node"), json!(["node0", "node0", "node1", "node1", "node2", "node2"]));
    let limit = |query: &str| http.get(&format!("store{query}"))["limit_bytes"].as_u64().expect("a limit");
    assert_eq!(limit(""), (0..3).map(|at| limit(&format!("?node=node{at}"))).sum::<u64>());
}

#[test]
#[ignore = "slow"]
fn sessions_on_other_nodes_can_be_read_and_modified() {
    let (cluster, http, [mut first, _, mut third]) = site();
    http.expect(r#"POST clients/plc-van/subscribe {"topic":"route","qos":1}"#, 200, &["node2"]);
    cluster.client(1, "office").publish("route", "north", 1);
    http.poll_until_body_contains("clients/plc-van/mqueue_messages?payload=plain", &["north"]);
    http.expect(r#"POST clients/plc-van/unsubscribe {"topic":"route"}"#, 204, &[]);
    http.expect("GET topics/route", 404, &[]);
    http.expect(r#"POST clients/kickout/bulk ["plc-1","plc-3"]"#, 204, &[]);
    assert_eq!([first.expect_closed(), third.expect_closed()], [Some(0x98); 2]);
}

#[test]
#[ignore = "slow"]
fn audit_trail_lists_changes_once_and_all_sign_ins() {
    let (mut cluster, http, _clients) = site();
    let second = http.to(&cluster.nodes[1]);
    second.poll_until_body_contains("me", &["administrator"]);
    second.expect(r#"POST banned {"as":"clientid","who":"pest"}"#, 200, &[]);
    http.poll_until_body_contains("audit", &["pest"]);
    let bans = |query: &str| http.send(&format!("GET audit{query}")).body.matches("pest").count();
    assert_eq!(["", "?node=node1", "?node=node2"].map(bans), [1, 1, 0]);
    let sign_ins = json(&cluster.nodes[2], &["audit", "--kind", "sign_in", "--by", "administrator"]);
    assert_eq!(column(&sign_ins["entries"], "node"), json!(["node1", "node0"]));
    against(&cluster.nodes[0], "top store").printed(0, &["node0", "node1", "node2"]);
    cluster.nodes[1].kill9();
    let rest = json(&cluster.nodes[0], &["audit"]);
    assert!(rest["missing"] == json!(["node1"]) && rest.to_string().contains("pest"), "{rest}");
}

#[test]
#[ignore = "slow"]
fn endpoints_filter_by_node_and_report_missing_nodes() {
    let (mut cluster, http, _clients) = site();
    cluster.nodes[1].kill9();
    http.poll_until_body_contains("alarms", &[r#""nodes":["node0","node2"]"#]);
    http.poll_until_body_contains("/clusterz", &["degraded"]);
    for path in PATHS.split_whitespace() {
        http.expect(&format!("GET {path}"), 200, &["x-missing-nodes: node1\r\n"]);
        assert!(!http.expect(&format!("GET {path}node=node2"), 200, &[]).head.contains("x-missing-nodes"), "{path}");
        http.expect(&format!("GET {path}node=node1"), 503, &["is not responding"]);
        http.expect(&format!("GET {path}node=node9"), 404, &[r#"node \"node9\" not found"#]);
    }
    for (node, word) in [("node2", r#""nodes":[{"name":"node2""#), ("node1", r#""missing":["node1"]"#)] {
        let lines = std::io::BufRead::lines(http.open(&format!("GET live?node={node}")));
        assert!(lines.map_while(Result::ok).take(40).any(|line| line.contains(word)), "{node}");
    }
    cluster.nodes[1].start_again();
    http.poll_until_body_contains(
        "alarms?activated=false",
        &[r#"\"node1\" is unreachable"#, r#""nodes":["node0","node2"]"#],
    );
}

#[test]
#[ignore = "slow"]
fn charts_count_messages_once_and_survive_peer_restarts() {
    let (mut cluster, http, _clients) = site();
    against(&cluster.nodes[0], "log create records").text();
    for at in [1, 2] {
        publish_numbers(&cluster.nodes[at], "$queue/jobs", 0..10);
        publish_numbers(&cluster.nodes[at], "$log/records", 0..10);
    }
    await_sum(&http, "charts/queue/jobs", "/counts/in", 20);
    http.poll_until_body_contains("charts/log/records", &[r#""messages":20"#]);
    await_sum(&http, "monitor?node=node1", "/received", 20);
    for at in [1, 2] {
        cluster.nodes[at].terminate();
        cluster.nodes[at].wait(TIMEOUT).expect("the node must stop");
        cluster.nodes[at].start_again();
    }
    await_sum(&http, "monitor?node=node1", "/received", 20);
    await_sum(&http, "charts/queue/jobs", "/counts/in", 20);
    http.poll_until_body_contains("incidents?client=plc-3", &[r#""node":"node2""#]);
}
