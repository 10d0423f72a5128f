// Edit this file while the demo is running. The nodes reload it, and keep the old rule if the new one does not compile.

rule("overheat", "plant/+/temp", |msg| {
    if msg.json.celsius > 80 { enqueue("alarms", msg); }
    publish("fahrenheit/" + msg.level(1), (msg.json.celsius * 1.8 + 32.0).round());
    ok
});
