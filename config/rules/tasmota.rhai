// Tasmota: publishes telemetry, power state and presence as one message per measurement, under `devices/NAME/...`.
// Measurement names are converted to lowercase.
//
// Change: `prefix`, and the sources if your FullTopic is not `%prefix%/%topic%/`. To rename devices, add a lookup table
// (devices.csv with the columns key,name) and use the commented-out line in `device_of`.
//
// In:  tele/plug1/SENSOR  {"Time":"2026-11-28T20:15:00","AM2301":{"Temperature":21.5,"Humidity":40.1},"TempUnit":"C"}
// Out: devices/plug1/am2301/temperature  21.5
//      devices/plug1/am2301/humidity     40.1
// In:  tele/plug1/STATE   {"Time":"2026-11-28T20:15:00","POWER":"ON","Wifi":{"RSSI":78,"Signal":-61}}
// Out: devices/plug1/power        true   (retained)
//      devices/plug1/wifi/rssi    78
//      devices/plug1/wifi/signal  -61
// In:  stat/plug1/POWER2  OFF
// Out: devices/plug1/power2       false  (retained)
// In:  tele/plug1/LWT     Online
// Out: devices/plug1/online       true   (retained)
//
// Omits `Time`, units, and failed sensor readings (null). Ignores payloads in other formats, and power states other
// than ON and OFF.

let prefix = "devices/";

fn device_of(msg) {
    // lookup("devices", msg.level(1), "name", msg.level(1))
    msg.level(1)
}

/// Converts a name to valid topic levels.
fn topic_of(name) { regex_replace(name, "[+#\\x00]", "_").to_lower() }

fn is_power(name) { regex_is_match(name, "^POWER[0-9]*$") }

rule("tasmota-sensor", "tele/+/SENSOR", |msg| {
    let value = msg.json_or(());
    if type_of(value) != "map" { return ok; }
    let base = prefix + device_of(msg) + "/";
    let values = flatten(value, "/");
    for name in values.keys() {
        let part = values[name];
        if name == "Time" || regex_is_match(name, "^[A-Za-z]+Unit$") || part == () { continue; }
        publish(base + topic_of(name), to_json(part));
    }
    ok
});

rule("tasmota-state", "tele/+/STATE", |msg| {
    let value = msg.json_or(());
    if type_of(value) != "map" { return ok; }
    let base = prefix + device_of(msg) + "/";
    for name in value.keys() {
        if is_power(name) && value[name] in ["ON", "OFF"] {
            publish(base + name.to_lower(), to_json(value[name] == "ON"), #{ retain: true });
        }
    }
    for path in ["Dimmer", "Wifi.RSSI", "Wifi.Signal"] {
        let part = get(value, path, ());
        if is_number(part) { publish(base + path.replace(".", "/").to_lower(), to_json(part)); }
    }
    ok
});

rule("tasmota-power", "stat/+/+", |msg| {
    let name = msg.level(2);
    if !is_power(name) { return ok; }
    let is_on = switch msg.payload.as_string() {
        "ON" => true,
        "OFF" => false,
        _ => return ok,
    };
    publish(prefix + device_of(msg) + "/" + name.to_lower(), to_json(is_on), #{ retain: true });
    ok
});

rule("tasmota-lwt", "tele/+/LWT", |msg| {
    let is_online = switch msg.payload.as_string() {
        "Online" => true,
        "Offline" => false,
        _ => return ok,
    };
    publish(prefix + device_of(msg) + "/online", to_json(is_online), #{ retain: true });
    ok
});
