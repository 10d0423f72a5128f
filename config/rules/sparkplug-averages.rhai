// Computes per-minute averages of Sparkplug metrics. Aliases are resolved from birth messages, and a timer closes each
// minute even if no more messages arrive. The following bridge writes the averages to PostgreSQL:
//
//     [bridges.history]
//     address = "postgres://primer@localhost/plant"
//     table = "averages"
//     columns = { time = "json.time::timestamptz", metric = "json.key", average = "json.average::float8" }
//     out = [{ topic = "averages/#" }]
//
// Change: the window length (in two places) and the output topic.
//
// In:  spBv1.0/plant/DDATA/gateway7/pump      (alias 3, value 4.2)
// Out: averages/plant/gateway7/pump/Pressure  {"average":4.1,"count":60,"key":"plant/gateway7/pump/Pressure",...}
//
// Ignores invalid Sparkplug B payloads, non-numeric and historical values, and aliases that no birth message has
// defined yet.

rule("sparkplug-averages", "spBv1.0/#", #{ every: "1m" }, |msg| {
    try {
        for metric in state.sparkplug(msg) {
            if is_number(metric.value) && metric.name != () && metric.name != "bdSeq" && metric.is_historical != true {
                state.collect(metric.path, metric.value, "1m");
            }
        }
    } catch (error) { if !error.contains("invalid Sparkplug") { throw; } }
    for window in state.closed() { publish("averages/" + window.key, window); }
    ok
});
