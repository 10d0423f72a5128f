// Sparkplug 3.0: what makes the broker a "Sparkplug Aware MQTT Server" (chapter 10, conformance). The last birth
// certificate of each edge node and of each device is kept as a retained message under `$sparkplug/certificates/`, as
// it came. Death certificates get the time at which they are delivered: the will of an edge node has the one at which
// it connected.
//
// Change: nothing, unless the namespace is another one. Who may publish to `$sparkplug/#` is for the access rules: no
// client has to.
//
// In:  spBv1.0/plant/NBIRTH/gateway7                                (bytes of the birth certificate)
// Out: $sparkplug/certificates/spBv1.0/plant/NBIRTH/gateway7        (the same bytes, retained)
// In:  spBv1.0/plant/DBIRTH/gateway7/pump
// Out: $sparkplug/certificates/spBv1.0/plant/DBIRTH/gateway7/pump   (the same bytes, retained)
// In:  spBv1.0/plant/NDEATH/gateway7                                (timestamp, bdSeq)
// Out: spBv1.0/plant/NDEATH/gateway7                                (the same, with the time of now)
//
// Ignored: births without a payload, which would take a certificate away.

let certificate = |msg| {
    if msg.size > 0 {
        publish("$sparkplug/certificates/" + msg.topic, msg, #{ retain: true, qos: 1, ttl: () });
    }
    ok
};

rule("sparkplug-nbirth", "spBv1.0/+/NBIRTH/+", certificate);
rule("sparkplug-dbirth", "spBv1.0/+/DBIRTH/+/+", certificate);

// Payload.timestamp is field 1 of the message, a varint: the byte 08, then 7 bits a byte, the lowest first. Of a field
// that is there twice, the last one counts, so the new one goes to the end; the old one, which encoders write first,
// is left out.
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
