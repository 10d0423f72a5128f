// Downsampling: publishes the average, minimum and maximum for each minute instead of every value. Values are grouped
// by publish time into clock minutes. A minute is published when the first value of a later minute arrives.
//
// Change: the source, the payload field, the window length (in milliseconds), and the output topic.
//
// In:  fast/motor/current  {"ampere": 3.1}   (many times a second)
// Out: slow/motor/current  {"average":3.05,"count":600,"max":3.4,"min":2.9,"time":"2026-11-28T20:15:00Z"}
//
// Ignores payloads in which the field is not a number. If the rule's queue fills up, the oldest messages are dropped.

rule("downsample", "fast/+/current", #{ overflow: "drop_oldest", max_messages: 10000 }, |msg| {
    let length = 60_000;

    let key = "minute/" + msg.level(1);
    let value = to_number(get(msg.json_or(()), "ampere", ()), ());
    if value == () { return ok; }

    let minute = div(msg.time, length);
    let sums = state.get(key);
    if sums != () && minute > sums.minute {
        publish("slow/" + msg.level(1) + "/current", #{
            average: round(sums.sum / sums.count, 3),
            count: sums.count,
            max: sums.max,
            min: sums.min,
            time: format_time(sums.minute * length),
        });
        sums = ();
    }
    if sums == () {
        sums = #{ minute: minute, count: 0, sum: 0.0, min: value, max: value };
    }
    sums.count += 1;
    sums.sum += value;
    if value < sums.min { sums.min = value; }
    if value > sums.max { sums.max = value; }
    state.set(key, sums);
    ok
});
