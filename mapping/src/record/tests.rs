use proptest::{collection::vec, option, prelude::*};

use super::*;

fn bytes() -> impl Strategy<Value = Arc<[u8]>> {
    prop_oneof![vec(any::<u8>(), 0..40).prop_map(Into::into), "\\PC{0,20}".prop_map(|text| text.into_bytes().into())]
}

fn text() -> impl Strategy<Value = Arc<str>> {
    "\\PC{0,12}".prop_map(Into::into)
}

fn encoded() -> impl Strategy<Value = Arc<[u8]>> {
    let user = vec(("\\PC{0,8}", "\\PC{0,8}"), 0..4);
    (option::of(any::<bool>()), option::of("\\PC{0,8}"), option::of(vec(any::<u8>(), 0..8)), user).prop_map(
        |(is_text, content_type, correlation, user)| {
            let mut out = Vec::new();
            let mut add = |property: MessageProperty<'_>| assert!(put(&mut out, property));
            is_text.into_iter().for_each(|is_text| add(MessageProperty::IsText(is_text)));
            content_type.iter().for_each(|text| add(MessageProperty::ContentType(text)));
            correlation.iter().for_each(|bytes| add(MessageProperty::CorrelationData(bytes)));
            user.iter().for_each(|(name, value)| add(MessageProperty::User(name, value)));
            out.into()
        },
    )
}

fn origin() -> impl Strategy<Value = MessageOrigin> {
    let queue = "[a-z]{1,8}(/[a-z]{1,8})?".prop_map(Arc::<str>::from);
    let dead = ("[a-z]{1,8}".prop_map(Arc::<str>::from), 0..REASONS.len(), any::<u32>());
    let dead = option::of(dead.prop_map(|(queue, reason, deliveries)| (queue, REASONS[reason], deliveries)));
    let numbers = (any::<u64>(), any::<u64>(), any::<u32>(), any::<u8>());
    (option::of(text()), option::of(text()), option::of(queue), numbers, dead).prop_map(
        |(client, user, queue, (time_unix_ms, position, attempt, hops), dead)| MessageOrigin {
            client,
            user,
            time_unix_ms,
            queue,
            position,
            attempt,
            hops,
            dead,
            ..MessageOrigin::default()
        },
    )
}

prop_compose! {
    fn message()(
        topic in "[^+#\\p{C}]{1,12}(/[a-z]{0,4}){0,3}",
        (payload, key, id) in (bytes(), option::of(bytes()), option::of(bytes())),
        (qos, retain) in (0u8..=2, any::<bool>()),
        properties in encoded(),
        ttl in option::of(any::<u64>()),
        priority in option::of(0u8..=9),
        origin in origin(),
    ) -> MessageContent {
        let ttl = ttl.map(Duration::from_millis);
        MessageContent { topic: topic.into(), payload, qos, retain, properties, ttl, priority, key, id, origin: origin.into() }
    }
}

proptest! {
    #[test]
    fn message_round_trips_through_json(content in message()) {
        let text = to_json(&Msg::new(content.clone())).to_string();
        let back = from_json(&serde_json::from_str(&text).expect("JSON")).expect("a message");
        prop_assert_eq!(format!("{:?}", back.content()), format!("{content:?}"));
    }
}

#[test]
fn from_json_accepts_minimal_records_and_json_payloads() {
    let read = |value: Value| from_json(&value).expect("a message");
    for (payload, wanted) in [
        (json!("plain"), &b"plain"[..]),
        (json!({"celsius": 21.5}), b"{\"celsius\":21.5}"),
        (json!([1, 2]), b"[1,2]"),
        (json!(7), b"7"),
        (json!(false), b"false"),
    ] {
        let message = read(json!({"topic": "a/b", "payload": payload}));
        assert_eq!(&message.content().payload[..], wanted);
        assert_eq!((message.content().qos, message.content().origin.attempt), (0, 1));
    }
    let headers = json!({"unit": "bar", "tag": ["x", "y"]});
    let message = read(json!({
        "topic": "a", "payload_base64": "AP8=", "headers": headers, "content_type": "t", "response_topic": "r"
    }));
    assert_eq!(&message.content().payload[..], b"\x00\xFF");
    let read = PropertyIter::of(&message.content().properties).collect::<Vec<_>>();
    assert_eq!(read[..2], [MessageProperty::ContentType("t"), MessageProperty::ResponseTopic("r")]);
    assert_eq!(
        read[2..],
        [MessageProperty::User("tag", "x"), MessageProperty::User("tag", "y"), MessageProperty::User("unit", "bar")]
    );
}

#[test]
fn invalid_record_error_lists_allowed_values() {
    let with = |name: &str, value: Value| {
        let mut message = json!({"topic": "a", "payload": "x"});
        message[name] = value;
        message
    };
    for (value, words) in [
        (json!(7), &["a JSON object", "got 7"][..]),
        (json!({"payload": "x"}), &["missing field \"topic\""]),
        (json!({"topic": "a"}), &["missing field \"payload\""]),
        (with("header", json!({})), &["unknown field \"header\"", "headers"]),
        (with("topic", json!("a/#")), &["\"topic\"", "a/#", "a valid publish topic"]),
        (with("topic", json!(1)), &["\"topic\" must be a string, got 1"]),
        (with("payload", Value::Null), &["\"payload\"", "object", "got null"]),
        (with("payload_base64", json!("AA==")), &["\"payload\" and \"payload_base64\" cannot be used together"]),
        (with("qos", json!(3)), &["\"qos\" must be between 0 and 2, got 3"]),
        (with("retain", json!("yes")), &["\"retain\"", "true or false"]),
        (with("priority", json!(10)), &["\"priority\" must be between 0 and 9, got 10"]),
        (with("time", json!(-1)), &["\"time\" must be a non-negative integer, got -1"]),
        (with("queue", json!("a//b")), &["\"queue\"", "a//b", "a valid queue name"]),
        (with("key_base64", json!("?")), &["key_base64", "base64"]),
        (with("properties_base64", json!("/w==")), &["properties_base64", "MQTT 5.0"]),
        (with("headers", json!({"a": 1})), &["\"headers\"", "values are strings"]),
        (with("headers", json!([])), &["\"headers\"", "values are strings"]),
        (with("dead", json!(1)), &["\"dead\" must be", "got 1"]),
        (with("dead", json!({"queue": "q", "reason": "bored"})), &["\"reason\"", "bored", "max_deliveries"]),
        (with("dead", json!({"reason": "rule"})), &["missing field \"queue\""]),
        (with("dead", json!({"why": 1})), &["unknown field \"why\""]),
    ] {
        let error = from_json(&value).expect_err("no message").to_string();
        assert!(words.iter().all(|word| error.contains(word)), "expected {words:?} in: {error}");
    }
}
