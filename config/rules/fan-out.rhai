// Fan-out: one message for each member of an object, or each element of an array. All of them or none go out.
//
// Change: the source, where the parts go.
//
// In:  batches/line1      {"speed": 1.5, "temperature": 61}
// Out: parts/line1/speed  1.5
//      parts/line1/temperature  61
//
// What a topic cannot have in it (`+`, `#`) is `_` there. Ignored: payloads that are no JSON object or array.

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
