// Makes the broker a "Sparkplug Aware MQTT Server" (Sparkplug 3.0, chapter 10). The latest birth certificate of each
// edge node and device is retained, unmodified, under `$sparkplug/certificates/`. Death certificates are stamped with
// the delivery time, because an edge node's will carries the time at which the node connected.
//
// Change: nothing, unless you use a different namespace. Clients do not need to publish to `$sparkplug/#`, so you can
// deny that in your access rules.
//
// In:  spBv1.0/plant/NBIRTH/gateway7                                (birth certificate)
// Out: $sparkplug/certificates/spBv1.0/plant/NBIRTH/gateway7        (the same bytes, retained)
// In:  spBv1.0/plant/DBIRTH/gateway7/pump
// Out: $sparkplug/certificates/spBv1.0/plant/DBIRTH/gateway7/pump   (the same bytes, retained)
// In:  spBv1.0/plant/NDEATH/gateway7                                (timestamp, bdSeq)
// Out: spBv1.0/plant/NDEATH/gateway7                                (same, with the current time)
//
// Ignores births with an empty payload, which would delete the retained certificate.

let certificate = |msg| {
    if msg.size > 0 {
        publish("$sparkplug/certificates/" + msg.topic, msg, #{ retain: true, qos: 1, ttl: () });
    }
    ok
};

rule("sparkplug-nbirth", "spBv1.0/+/NBIRTH/+", certificate);
rule("sparkplug-dbirth", "spBv1.0/+/DBIRTH/+/+", certificate);

// Payload.timestamp is protobuf field 1: the tag byte 0x08, then a varint (7 bits per byte, lowest first). Encoders
// write it first, so strip it from the start and append the new timestamp. If a field occurs twice, the last value
// wins.
rule("sparkplug-ndeath", "spBv1.0/+/NDEATH/+", #{ stage: "ingress" }, |msg| {
    let bytes = msg.payload;
    if bytes.len() > 1 && bytes[0] == 8 {
        let end = 1;
        while end < bytes.len() - 1 && bytes[end] >= 128 { end += 1; }
        bytes.drain(0, end + 1);
    }
    bytes.push(8);
    let time = now();
    while time >= 128 {
        bytes.push(time % 128 + 128);
        time >>= 7;
    }
    bytes.push(time);
    msg.payload = bytes;
    ok
});
