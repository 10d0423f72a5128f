// Deduplication: drops messages that gateways send more than once. Messages are duplicates if they have the same ID,
// regardless of the gateway. Messages without an ID are compared by topic and payload.
//
// Change: the source, the ID field, how long IDs are kept (up to 1024 at a time), and the output topic.
//
// In:  gateway/7/up  {"id": "a1", "v": 1}, {"id": "a1", "v": 1}, {"id": "a2", "v": 1}
// Out: once/7/up     {"id": "a1", "v": 1},                       {"id": "a2", "v": 1}
//
// Accepts payloads in any format.

rule("dedupe", "gateway/#", |msg| {
    let known_for = "10m";

    let id = get(msg.json_or(()), "id", ());
    if id == () || id == "" { id = [msg.topic, sha256(msg.payload)]; }
    if state.seen("messages", id, known_for) { return drop; }

    msg.set_level(0, "once");
    publish(msg);
    ok
});
