// Alarm with hysteresis: says once that a value is too high, and once that it is well again. Between the two limits
// nothing changes, so a value that swings about one of them makes no flood of alarms.
//
// Change: the source, the member of the payload, the two limits, where alarms go.
//
// In:  sensors/boiler/temperature  {"celsius": 85.5}
// Out: alarms/boiler               {"alarm":true,"device":"boiler","limit":80,"time":"2026-11-28T20:15:00Z",
//                                  "value":85.5}   (retained; again with "alarm":false when it is 75 or less)
//
// Ignored: payloads without a number there.

rule("threshold-alarm", "sensors/+/temperature", |msg| {
    let high = 80.0;
    let well = 75.0;

    let device = msg.level(1);
    let value = to_number(get(msg.json_or(()), "celsius", ()), ());
    if value == () { return ok; }

    let key = "alarm/" + device;
    let was_high = state.has(key);
    let is_high = if was_high { value > well } else { value >= high };
    if is_high == was_high { return ok; }

    if is_high { state.set(key, value); } else { state.remove(key); }
    let alarm = #{
        alarm: is_high,
        device: device,
        limit: if is_high { high } else { well },
        time: format_time(msg.time),
        value: value,
    };
    publish("alarms/" + device, alarm, #{ retain: true });
    ok
});
