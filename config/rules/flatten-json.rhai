// Flattens nested JSON into a single-level object, for databases and dashboards that expect columns.
//
// Change: the source, the separator, and the output topic.
//
// In:  nested/pump   {"motor": {"rpm": 1480, "phases": [3.1, 3.0, 3.2]}, "on": true}
// Out: flat/pump     {"motor_phases_0":3.1,"motor_phases_1":3,"motor_phases_2":3.2,"motor_rpm":1480,"on":true}
//
// If two fields flatten to the same name, only one is kept. Ignores payloads that are not a JSON object.

rule("flatten-json", "nested/#", |msg| {
    let separator = "_";

    let value = msg.json_or(());
    if type_of(value) != "map" { return ok; }
    msg.json = flatten(value, separator);
    msg.set_level(0, "flat");
    publish(msg);
    ok
});
