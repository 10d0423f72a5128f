// Deadband filter: forwards a value only if it differs enough from the last forwarded value, or if that value is too
// old.
//
// Change: the source, the payload field, the band width, the maximum time between outputs, and the output topic.
//
// In:  sensors/hall/humidity  {"percent": 41.0}, {"percent": 41.2}, {"percent": 42.1}
// Out: slow/hall/humidity     {"percent": 41.0},                    {"percent": 42.1}
//
// Ignores payloads in which the field is not a number.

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
