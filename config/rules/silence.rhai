// Device availability: publishes a retained `online` when a device starts sending, and `offline` when it goes silent.
// In Home Assistant, use the output topic as the `availability_topic` of the device's entities.
//
// Change: the topics, and LONGEST (three times the device's reporting interval works well).
//
// In:  sensors/fridge/temperature {"celsius":4.5}, then no more messages
// Out: availability/sensors/fridge/temperature online (retained), then offline after ten minutes
//
// Any payload counts as activity. Broker downtime does not count as silence.

const LONGEST = "10m";

silence("availability", "sensors/+/temperature", LONGEST, #{ returns: true }, |msg| {
    publish("availability/" + msg.topic, if msg.silent { "offline" } else { "online" }, #{ retain: true });
    ok
});
