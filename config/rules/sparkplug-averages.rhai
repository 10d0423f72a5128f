// Sparkplug to a table, as averages by the minute. Aliases are resolved by the births, and the timer closes a minute
// also when no further message comes. This bridge writes the averages into PostgreSQL:
//
//     [bridges.history]
//     address = "postgres://primer@localhost/plant"
//     table = "averages"
//     columns = { time = "json.time::timestamptz", metric = "json.key", average = "json.average::float8" }
//     out = [{ topic = "averages/#" }]
//
// Change: the length (twice), and where averages go.
//
// In:  spBv1.0/plant/DDATA/gateway7/pump      (alias 3, the value 4.2)
// Out: averages/plant/gateway7/pump/Pressure  {"average":4.1,"count":60,"key":"plant/gateway7/pump/Pressure",...}
//
// Ignored: payloads that are no Sparkplug B, values that are no numbers or are historical, and aliases before their
// first birth.

rule("sparkplug-averages", "spBv1.0/#", #{ every: "1m" }, |msg| {
    try {
        for metric in state.sparkplug(msg) {
            if is_number(metric.value) && metric.name != () && metric.name != "bdSeq" && metric.is_historical != true {
                state.collect(metric.path, metric.value, "1m");
            }
        }
    } catch (error) { if !error.contains("no Sparkplug") { throw; } }
    for window in state.closed() { publish("averages/" + window.key, window); }
    ok
});
