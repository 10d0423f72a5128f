// Threshold alarm with hysteresis: publishes once when a value gets too high, and once when it returns to normal.
// Nothing changes between the two limits, so a value that hovers around one of them does not cause a flood of alarms.
//
// Change: the source, the payload field, the two limits, and the output topic.
//
// In:  sensors/boiler/temperature  {"celsius": 85.5}
// Out: alarms/boiler               {"alarm":true,"device":"boiler","limit":80,"time":"2026-11-28T20:15:00Z",
//                                  "value":85.5}   (retained; "alarm":false once the value is 75 or less)
//
// Ignores payloads in which the field is not a number.

rule("threshold-alarm", "sensors/+/temperature", |msg| {
    let high = 80.0;
    let normal = 75.0;

    let device = msg.level(1);
    let value = to_number(get(msg.json_or(()), "celsius", ()), ());
    if value == () { return ok; }

    let key = "alarm/" + device;
    let was_high = state.has(key);
    let is_high = if was_high { value > normal } else { value >= high };
    if is_high == was_high { return ok; }

    if is_high { state.set(key, value); } else { state.remove(key); }
    let alarm = #{
        alarm: is_high,
        device: device,
        limit: if is_high { high } else { normal },
        time: format_time(msg.time),
        value: value,
    };
    publish("alarms/" + device, alarm, #{ retain: true });
    ok
});
