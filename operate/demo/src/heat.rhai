// Change this file while the demo runs. The nodes load it within seconds, and keep the old rule if it has an error.

rule("overheat", "plant/+/temp", |msg| {
    if msg.json.celsius > 80 { enqueue("alarms", msg); }
    publish("fahrenheit/" + msg.level(1), (msg.json.celsius * 1.8 + 32.0).round());
    ok
});
