// Unit conversion: converts US units to metric, and republishes under the same topic prefixed with `metric/`.
//
// Change: the source, and for each field its input name, output name, conversion and precision.
//
// In:  yard/7         {"temp_f": 186.8, "pressure_psi": 100, "wind_mph": 10, "door": "open"}
// Out: metric/yard/7  {"celsius":86,"door":"open","pressure_bar":6.89,"wind_kmh":16.1}
//
// Non-numeric fields are left unchanged. Ignores payloads that are not a JSON object.

rule("units", "yard/+", |msg| {
    let value = msg.json_or(());
    if type_of(value) != "map" { return ok; }

    let fahrenheit = to_number(value.temp_f, ());
    if fahrenheit != () {
        value.celsius = round(f_to_c(fahrenheit), 1);
        value.remove("temp_f");
    }
    let psi = to_number(value.pressure_psi, ());
    if psi != () {
        value.pressure_bar = round(psi_to_bar(psi), 2);
        value.remove("pressure_psi");
    }
    let mph = to_number(value.wind_mph, ());
    if mph != () {
        value.wind_kmh = round(mph_to_kmh(mph), 1);
        value.remove("wind_mph");
    }

    msg.topic = "metric/" + msg.topic;
    msg.json = value;
    publish(msg);
    ok
});
