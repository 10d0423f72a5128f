// Fan-in: combines the latest values of many topics into one object. Publishes at most once per interval; updates
// during an interval are included when the next message arrives after it.
//
// Change: the source, the topic levels for the room and the measurement, the interval, and the output topic.
//
// In:  rooms/kitchen/temperature  21.5
//      rooms/kitchen/humidity     40
// Out: rooms-now/kitchen          {"humidity":40,"temperature":21.5}   (retained)
//
// Payloads that are not JSON are treated as strings. An empty payload removes the measurement. Ignores payloads that
// are not valid UTF-8.

rule("fan-in", "rooms/+/+", |msg| {
    let interval = "5s";

    let value = msg.json_or(());
    if value == () && msg.size > 0 {
        try { value = msg.text; } catch { return ok; }
        if value == "null" { value = (); }
    }

    let room = msg.level(1);
    let now_in = state.get("room/" + room, #{});
    if value == () { now_in.remove(msg.level(2)); } else { now_in[msg.level(2)] = value; }
    state.set("room/" + room, now_in);
    if state.once("out/" + room, interval) {
        publish("rooms-now/" + room, now_in, #{ retain: true });
    }
    ok
});
