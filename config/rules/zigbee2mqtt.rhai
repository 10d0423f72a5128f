// Zigbee2MQTT: publishes the state of each device or group as one message per measurement, under `devices/NAME/...`.
// Only changed values are published. Events such as button presses (`action`) are always published, and are not
// retained. Friendly names can have several levels (`kitchen/window`).
//
// Change: `prefix` and the list of omitted fields.
//
// In:  zigbee2mqtt/window  {"battery":97,"contact":false,"linkquality":116,"update":{"state":"idle"}}
// Out: devices/window/battery  97
//      devices/window/contact  false   (both retained)
// In:  zigbee2mqtt/switch  {"action":"single","battery":100}
// Out: devices/switch/action   "single"
//      devices/switch/battery  100     (retained)
// In:  zigbee2mqtt/window/availability  {"state":"online"}   (or: online)
// Out: devices/window/online   true    (retained)
//
// Ignores bridge status messages, commands to devices (`/set`, `/get`), and payloads that are not a JSON object.

let prefix = "devices/";
let omitted = ["linkquality", "update", "update_available", "last_seen", "device", "elapsed"];

/// Converts a name to a valid topic level.
fn topic_of(name) { regex_replace(name, "[+#\\x00]", "_") }

rule("zigbee2mqtt", "zigbee2mqtt/#", |msg| {
    let levels = msg.levels;
    levels.remove(0);
    if levels.is_empty() || levels[0] == "bridge" || "set" in levels || "get" in levels { return ok; }
    let value = msg.json_or(());

    if levels.len() > 1 && levels[-1] == "availability" {
        levels.pop();
        let is_online = switch get(value, "state", msg.payload.as_string()) {
            "online" => true,
            "offline" => false,
            _ => return ok,
        };
        publish(prefix + join(levels, "/") + "/online", to_json(is_online), #{ retain: true });
        return ok;
    }

    if type_of(value) != "map" { return ok; }
    let device = join(levels, "/");
    for name in value.keys() {
        let part = value[name];
        if name in omitted || part == () { continue; }
        let topic = prefix + device + "/" + topic_of(name);
        if name == "action" || name.starts_with("action_") {
            if part != "" { publish(topic, to_json(part)); }
        } else if state.changed(device + "/" + name, part) {
            publish(topic, to_json(part), #{ retain: true });
        }
    }
    ok
});
