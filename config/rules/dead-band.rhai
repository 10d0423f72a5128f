// Dead band: passes a value on when it is far enough from the one that was passed on last, or when that was too long
// ago.
//
// Change: the source, the member of the payload, the width of the band, the longest silence, where values go.
//
// In:  sensors/hall/humidity  {"percent": 41.0}, {"percent": 41.2}, {"percent": 42.1}
// Out: slow/hall/humidity     {"percent": 41.0},                    {"percent": 42.1}
//
// Ignored: payloads without a number there.

rule("dead-band", "sensors/+/humidity", |msg| {
    let band = 1.0;
    let silence = "15m";

    let key = msg.topic;
    let value = to_number(get(msg.json_or(()), "percent", ()), ());
    if value == () { return ok; }

    let since = state.since(key);
    let is_late = since != () && since >= duration(silence);
    if is_late {
        state.set(key, value);
    }
    if is_late || state.changed_by(key, value, band) {
        msg.topic = "slow/" + msg.level(1) + "/humidity";
        publish(msg);
    }
    ok
});
