//! Rules, which run at one node and go on at another.

use primer_harness::SILENCE;

use crate::fixture::{
    Cluster, DATA, apply, await_messages, await_ready, expect_numbers, home_of, publish_numbers, worker,
};

fn start(script: &str) -> Cluster {
    let cluster = Cluster::start_with(2, DATA);
    apply(&cluster.nodes, script);
    cluster
}

#[test]
fn a_rule_counts_on_at_the_next_node() {
    let mut cluster = start(r#"rule("r", "in", |msg| { publish("out", `${state.incr("n")}`); ok });"#);
    for round in 0..2 {
        let home = home_of(&cluster.nodes[0], "rules/r");
        let mut reader = worker(&cluster.nodes[1 - home], "out");
        cluster.nodes.iter().for_each(|node| publish_numbers(node, "in", 0..100));
        await_messages(&cluster.nodes[1 - home], "rules/r", 0);
        cluster.nodes[home].kill9();
        publish_numbers(&cluster.nodes[1 - home], "in", 0..100);
        expect_numbers(&mut reader, round * 300 + 1..round * 300 + 301);
        cluster.nodes[home].start_again();
        cluster.nodes.iter().for_each(await_ready);
    }
}

#[test]
fn a_silence_is_told_once_also_by_the_next_node() {
    let mut cluster = start(r#"silence("r", "fridge/+", "2s", |msg| { publish("out", msg.level(1)); ok });"#);
    let home = home_of(&cluster.nodes[0], "rules/r");
    let mut reader = worker(&cluster.nodes[1 - home], "out");
    cluster.nodes.iter().for_each(|node| publish_numbers(node, "fridge/0", 0..1));
    expect_numbers(&mut reader, 0..1);
    publish_numbers(&cluster.nodes[home], "fridge/1", 0..1);
    await_messages(&cluster.nodes[1 - home], "rules/r", 0);
    cluster.nodes[home].kill9();
    expect_numbers(&mut reader, 1..2);
    reader.expect_no_publish(SILENCE);
}
