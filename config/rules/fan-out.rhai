// Fan-out: publishes one message for each object field or array element. The messages are published atomically.
//
// Change: the source and the output topic.
//
// In:  batches/line1      {"speed": 1.5, "temperature": 61}
// Out: parts/line1/speed  1.5
//      parts/line1/temperature  61
//
// Wildcards (`+`, `#`) in field names are replaced with `_`. Ignores payloads that are not a JSON object or array.

rule("fan-out", "batches/+", |msg| {
    let base = "parts/" + msg.level(1) + "/";
    let value = msg.json_or(());

    if type_of(value) == "array" {
        for (part, place) in value {
            publish(base + place, to_json(part));
        }
    } else if type_of(value) == "map" {
        for name in value.keys() {
            publish(base + regex_replace(name, "[+#\\x00]", "_"), to_json(value[name]));
        }
    }
    ok
});
