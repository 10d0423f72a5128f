// Units: what American devices say, in metric units, under the same topic with `metric` before it.
//
// Change: the source, the members: the name that comes, the name that goes, how, and how many digits stay.
//
// In:  yard/7         {"temp_f": 186.8, "pressure_psi": 100, "wind_mph": 10, "door": "open"}
// Out: metric/yard/7  {"celsius":86,"door":"open","pressure_bar":6.89,"wind_kmh":16.1}
//
// A member that is no number stays as it is. Ignored: payloads that are no JSON object.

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
