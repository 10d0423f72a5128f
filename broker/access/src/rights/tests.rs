//! Grant tests: examples from the EMQX manual, malicious names, and the guarantees about subscriptions.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::{GrantError, Issuer};

fn read(claims: &Value) -> Result<Grant, GrantError> {
    Grant::from_claims(Issuer::Token, claims.as_object().unwrap())
}

fn grant(claims: &Value) -> Grant {
    read(claims).unwrap().bind("c7", Some("alice")).unwrap()
}

fn rights<'a>(grant: &'a Grant, acl: Option<&'a Acl>) -> ClientPermissions<'a> {
    ClientPermissions {
        acl,
        client: AclClient { client_id: "c7", username: Some("alice"), groups: &grant.groups },
        grant,
    }
}

fn rule(permission: &str, action: &str, topic: &str) -> Value {
    json!({"permission": permission, "action": action, "topic": topic})
}

#[test]
fn first_matching_grant_rule_wins_with_acl_file_fallback() {
    let grant = grant(&json!({"acl": [
        rule("allow", "publish", "t/${clientid}"),
        rule("allow", "subscribe", "eq e/#"),
        {"permission": "deny", "action": "publish", "topic": "t/2", "retain": true},
        {"permission": "allow", "action": "pub", "topics": ["q"], "qos": [0, 1]},
        rule("deny", "all", "t/3"),
        rule("allow", "all", "t/3"),
        rule("allow", "all", "vault"),
    ]}));
    let acl = Acl::parse(b"user alice\ntopic t/2\ntopic t/3\ntopic deny vault").unwrap();
    let both = rights(&grant, Some(&acl));
    let alone = rights(&grant, None);
    for (topic, qos, retain, with_file, without) in [
        ("t/c7", 2, true, true, true),
        ("t/c8", 0, false, false, false),
        ("t/2", 0, false, true, false),
        ("t/2", 0, true, false, false),
        ("q", 1, false, true, true),
        ("q", 2, false, false, false),
        ("t/3", 0, false, false, false),
        ("vault", 0, false, false, true),
        ("e/1", 0, false, false, false),
    ] {
        let may = [both, alone].map(|rights| rights.may_write(topic, qos, retain));
        assert_eq!(may, [Some(with_file), Some(without)], "{topic} {qos} {retain}");
    }
    let readings = ["e/#", "e/1", "t/+", "t/3", "vault"].map(|filter| both.reading(filter).unwrap());
    assert_eq!(
        readings,
        [ReadCoverage::All, ReadCoverage::None, ReadCoverage::Some, ReadCoverage::None, ReadCoverage::None]
    );
    assert_eq!(both.explain("t/3", true).unwrap(), "rule from the token: deny all t/3");
    assert_eq!(alone.explain("x", false).unwrap(), "no rule from the token grants read access");
    assert_eq!([both.explain("vault", true), both.explain("x", true)], [None, None]);
}

#[test]
fn topic_lists_do_not_fall_back_to_acl_file() {
    let grant = grant(&json!({"acl": {"pub": ["p/${username}"], "sub": ["s/#"], "all": ["a"]}}));
    let acl = Acl::parse(b"pattern #").unwrap();
    let rights = rights(&grant, Some(&acl));
    let may = ["p/alice", "s/1", "a", "b"]
        .map(|topic| (rights.may_read(topic).unwrap(), rights.may_write(topic, 0, false).unwrap()));
    assert_eq!(may, [(false, true), (true, false), (true, true), (false, false)]);
}

#[test]
fn grant_assigns_groups_and_superuser_bypasses_rules() {
    let acl = Acl::parse(b"group a\ntopic a\ngroup b\ntopic b\ngroup c\ntopic c\ntopic deny vault").unwrap();
    let member = grant(&json!({"groups": ["a"], "client_attrs": {"group": "b"}, "acl": null}));
    assert_eq!(["a", "b", "c"].map(|topic| rights(&member, Some(&acl)).may_read(topic).unwrap()), [true, true, false]);
    assert_eq!(rights(&member, None).may_read("c"), None);
    let root = grant(&json!({"is_superuser": true, "groups": "c", "acl": []}));
    assert_eq!(rights(&root, Some(&acl)).may_write("vault", 0, false), Some(true));
}

#[test]
fn placeholder_values_cannot_widen_rule() {
    let claims = json!({
        "client_attrs": {"site": "+", "line": 4},
        "acl": {"all": ["${clientid}/#", "u/${username}", "s/${client_attrs.site}", "l/${client_attrs.line}"]},
    });
    for (client_id, topic) in [("+", "x/y"), ("a/b", "a/b/c"), ("$SYS", "$SYS/x"), ("c", "s/1"), ("c", "u/")] {
        let grant = read(&claims).unwrap().bind(client_id, None).unwrap();
        assert_eq!(rights(&grant, None).may_read(topic), Some(false), "{client_id} {topic}");
        assert_eq!(rights(&grant, None).may_read("l/4"), Some(true));
    }
    assert_eq!(read(&claims).unwrap().bind(&"c".repeat(65_535), None), Err(GrantError::TooLarge));
}

#[test]
fn invalid_claims_are_rejected() {
    let with = |name: &str, value: Value| {
        let mut rule = rule("allow", "all", "a");
        rule[name] = value;
        json!({"acl": [rule]})
    };
    assert!(read(&with("qos", json!("0,1"))).is_ok());
    for claims in [
        with("ipaddr", json!("10.0.0.0/8")),
        with("permission", json!("permit")),
        with("action", json!("read")),
        with("topic", json!("a/#/b")),
        with("topic", json!("a/${cert_common_name}")),
        with("topic", Value::Null),
        with("qos", json!([3])),
        with("qos", json!([])),
        with("retain", json!("never")),
        json!({"acl": "a"}),
        json!({"acl": {"deny": ["a"]}}),
        json!({"acl": {"pub": vec!["a"; 257]}}),
        json!({"groups": [1]}),
        json!({"client_attrs": {"a": []}}),
        json!({"is_superuser": "yes"}),
    ] {
        assert!(read(&claims).is_err(), "{claims}");
    }
}

#[test]
fn unreadable_stored_grant_denies_everything() {
    let acl = Acl::parse(b"pattern #").unwrap();
    for text in ["", r#"{"issuer":"token","is_superuser":true,"only_on":"mondays"}"#] {
        assert_eq!(rights(&Grant::from_stored(text), Some(&acl)).may_read("a"), Some(false));
    }
}

fn filters() -> impl Strategy<Value = String> {
    "([ab+]/){0,2}[ab+#]"
}

proptest! {
    /// The broker skips per-message checks for a subscription that is fully readable.
    #[test]
    fn grant_round_trips_and_filter_checks_match_topic_checks(
        rules in prop::collection::vec(("allow|deny", "publish|subscribe|all", "(eq )?", filters()), 0..5),
        lines in prop::collection::vec(("read|deny", filters()), 0..3),
        filter in filters(),
    ) {
        let has_eq = rules.iter().any(|rule| !rule.2.is_empty());
        let rules: Vec<_> =
            rules.iter().map(|(is, action, eq, pattern)| rule(is, action, &format!("{eq}{pattern}"))).collect();
        let grant = grant(&json!({"acl": rules, "groups": "g"}));
        prop_assert_eq!(&Grant::from_stored(&grant.to_stored()), &grant);
        let text: String = lines.iter().map(|(access, pattern)| format!("topic {access} {pattern}\n")).collect();
        let acl = Acl::parse(format!("group g\n{text}").as_bytes()).unwrap();
        let rights = rights(&grant, Some(&acl));
        let topics = ["a", "b", "c", "a/a", "a/b", "b/a", "b/b", "c/c", "a/a/a", "a/b/a", "b/a/b", "b/b/c"];
        for topic in topics.into_iter().filter(|topic| topic::matches(&filter, topic)) {
            match rights.reading(&filter).unwrap() {
                ReadCoverage::All => prop_assert_eq!(rights.may_read(topic), Some(true), "{}", topic),
                ReadCoverage::None if !has_eq => prop_assert_eq!(rights.may_read(topic), Some(false), "{}", topic),
                _ => {}
            }
        }
    }
}
