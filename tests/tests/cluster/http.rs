//! The REST API of one node in a cluster.

use primer_harness::http::Http;

use crate::fixture::{Cluster, DATA, resume};

#[test]
fn changes_over_http_outlive_their_node() {
    let mut cluster = Cluster::start_with(2, DATA);
    let first = Http::as_role(&cluster.nodes[0], "administrator");
    let second = first.to(&cluster.nodes[1]);
    second.await_words("nodes", &["node0", "node1"]);
    let mut pest = cluster.client(1, "pest");
    pest.publish_retained("r", "x", 1);
    first.expect(r#"POST banned {"as":"clientid","who":"pest"}"#, 200, &[]);
    assert_eq!(pest.expect_closed(), Some(0x98));
    resume(&cluster.nodes[0], "c").disconnect();
    second.expect("DELETE clients/c", 400, &["node0"]);
    first.expect("DELETE mqtt/retainer/message/r", 204, &[]);
    first.expect(r#"POST clients/c/subscribe {"topic":"t","qos":1}"#, 200, &[]);
    first.expect(r#"POST publish {"topic":"t","qos":1,"payload":"kept"}"#, 200, &[]);
    cluster.nodes[0].kill9();
    assert_eq!(resume(&cluster.nodes[1], "c").recv().text(), "kept");
    second.expect("GET mqtt/retainer/message/r", 404, &[]);
    second.await_words("/clusterz", &["degraded"]);
    second.expect("GET /readyz", 200, &[]);
}
