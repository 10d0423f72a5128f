//! Checks the ACL rules against mosquitto's manual and against a brute-force implementation.

use proptest::prelude::*;

use super::*;

const NOBODY: AclClient<'static> = AclClient { client_id: "c", username: None, groups: &[] };
const ALICE: AclClient<'static> = AclClient { client_id: "c", username: Some("alice"), groups: &[] };

fn acl(text: &str) -> Acl {
    Acl::parse(text.as_bytes()).unwrap()
}

fn of<'a>(client_id: &'a str, username: &'a str) -> AclClient<'a> {
    AclClient { client_id, username: Some(username), groups: &[] }
}

/// Returns the permissions as `rw`, `r-`, `-w` or `--`.
fn may(acl: &Acl, client: AclClient<'_>, topic: &str) -> String {
    let [read, write] = [acl.may_read(client, topic), acl.may_write(client, topic)];
    format!("{}{}", if read { 'r' } else { '-' }, if write { 'w' } else { '-' })
}

#[test]
fn group_rules_apply_only_to_members() {
    let acl = acl("group pumps\ntopic read mode\npattern write pumps/%u\npattern read news\npattern deny all/%u\n\
                   user pumps\ntopic own\npattern all/#");
    let groups = ["other".to_owned(), "pumps".to_owned()];
    let member = AclClient { groups: &groups, ..ALICE };
    let rights = |client| ["mode", "pumps/alice", "news", "all/alice", "own"].map(|topic| may(&acl, client, topic));
    assert_eq!(rights(member), ["r-", "-w", "r-", "--", "--"]);
    assert_eq!(rights(ALICE), ["--", "--", "--", "rw", "--"]);
    assert_eq!(rights(of("c", "pumps")), ["--", "--", "--", "rw", "rw"], "a username must not imply group membership");
    assert_eq!(rights(NOBODY), ["--", "--", "--", "rw", "--"]);
    assert_eq!([member, ALICE].map(|client| acl.reading(client, "all/#")), [ReadCoverage::Some, ReadCoverage::All]);
    assert_eq!(
        [member, ALICE].map(|item| acl.covering_line(item, Access::Deny, "all/alice")?.in_file.clone()),
        [Some((5, "pattern deny all/%u".into())), None]
    );
    assert!(matches!(Acl::parse(b"group"), Err(AclError::Line { why: RuleError::NoGroup, .. })));
}

#[test]
fn topic_rules_apply_to_preceding_user_or_anonymous() {
    let acl = acl("topic read public/#\nuser alice\ntopic a\ntopic read b\ntopic write c\ntopic readwrite d\n\
                   user bob\ntopic e\nuser alice\ntopic f\n");
    for (topic, nobody, alice) in [
        ("public/x", "r-", "--"),
        ("a", "--", "rw"),
        ("b", "--", "r-"),
        ("c", "--", "-w"),
        ("d", "--", "rw"),
        ("e", "--", "--"),
        ("f", "--", "rw"),
    ] {
        assert_eq!((&*may(&acl, NOBODY, topic), &*may(&acl, ALICE, topic)), (nobody, alice), "{topic}");
    }
    assert_eq!(may(&acl, of("c", "mallory"), "public/x"), "--", "anonymous rules must not apply to a named user");
    assert_eq!(acl.rules(), 7);
}

#[test]
fn deny_wins_regardless_of_order() {
    let text = "user alice\ntopic deny a/secret\ntopic a/#\ntopic deny a/+/x\npattern deny b/no\ntopic b/#\n\
                pattern deny c/%u\ntopic c/+\n";
    let acl = acl(text);
    for (topic, wanted) in [
        ("a/secret", "--"),
        ("a/1", "rw"),
        ("a/1/x", "--"),
        ("a/1/y", "rw"),
        ("b/no", "--"),
        ("b/yes", "rw"),
        ("c/alice", "--"),
        ("c/bob", "rw"),
    ] {
        assert_eq!(may(&acl, ALICE, topic), wanted, "{topic}");
    }
}

#[test]
fn patterns_substitute_names_for_all_clients() {
    let acl = acl("user alice\npattern write sensor/%u/data\npattern read dev/%c/#\npattern x-%c-%u-%c/%d%\n\
                   pattern read all\n");
    assert_eq!(may(&acl, of("id", "bob"), "sensor/bob/data"), "-w");
    assert_eq!(may(&acl, of("id", "bob"), "sensor/alice/data"), "--");
    assert_eq!(may(&acl, of("id", "bob"), "dev/id"), "r-");
    assert_eq!(may(&acl, of("id", "bob"), "x-id-bob-id/%d%"), "rw", "substitution must work anywhere in a level");
    assert_eq!(may(&acl, of("%u", "bob"), "dev/%u/x"), "r-", "substituted values must not be expanded again");
    assert_eq!(may(&acl, of("%u", "bob"), "dev/bob/x"), "--");
    assert_eq!(may(&acl, NOBODY, "dev/c/x"), "r-");
    assert_eq!(may(&acl, NOBODY, "sensor//data"), "--", "%u must not match without a username");
    assert_eq!(may(&acl, NOBODY, "all"), "r-");
}

#[test]
fn special_characters_in_names_cannot_widen_pattern() {
    let acl = acl("pattern dev/%c/#\npattern user/%u\npattern read all\npattern %c/#\npattern deny no/%c/x\n\
                   pattern write no/#\n");
    for id in ["+", "#", "a/b", "a+", "x#", "/"] {
        for topic in ["dev/a/x", "dev/a/b/x", "dev/+/x", "dev/x", "a", "dev//x"] {
            assert_eq!(may(&acl, of(id, "bob"), topic), "--", "{id} {topic}");
        }
        assert_eq!(may(&acl, of(id, "bob"), "user/bob"), "rw", "the pattern for the valid username must still apply");
        assert_eq!(may(&acl, of(id, "bob"), "all"), "r-");
        assert_eq!(acl.reading(of(id, "bob"), "dev/#"), ReadCoverage::None, "{id}");
        assert_eq!(may(&acl, of("c", id), "user/x"), "--", "{id}");
    }
    assert_eq!(may(&acl, of("+", "bob"), "no/a/x"), "--", "special characters may widen a deny rule");
    assert_eq!(may(&acl, of("a/b", "bob"), "no/a/b/x"), "--");
    assert_eq!(may(&acl, of("a", "bob"), "no/b/x"), "-w");
    for id in ["$SYS", "$queue"] {
        assert_eq!(
            may(&acl, of(id, "bob"), &format!("{id}/x")),
            "--",
            "a substituted name must not grant access to a system topic"
        );
        assert_eq!(acl.reading(of(id, "bob"), &format!("{id}/#")), ReadCoverage::None);
    }
}

/// A client ID can contain 64 KiB of slashes.
#[test]
fn deeply_nested_client_id_does_not_overflow_stack() {
    let acl = acl("pattern deny a/%c/b\npattern read #\n");
    let id = "/".repeat(65_000);
    assert!(acl.may_read(of(&id, "bob"), "a/b"));
    assert_eq!(acl.reading(of(&id, "bob"), &format!("{id}/#")), ReadCoverage::All);
}

#[test]
fn dollar_topics_require_explicit_rule() {
    let open = acl("topic #\ntopic +/x\n");
    for topic in ["$SYS/broker/uptime", "$SYS/x", "$queue/jobs", "$CONTROL/queue/v1"] {
        assert_eq!(may(&open, NOBODY, topic), "--", "{topic}");
    }
    assert_eq!(open.reading(NOBODY, "#"), ReadCoverage::All, "`#` does not include any $ topics");
    assert_eq!(open.reading(NOBODY, "$SYS/#"), ReadCoverage::None);
    let own = acl("topic read $SYS/#\ntopic write $queue/+\npattern write $up/%c\n");
    assert_eq!(may(&own, NOBODY, "$SYS/x"), "r-");
    assert_eq!(may(&own, NOBODY, "$queue/jobs"), "-w");
    assert_eq!(may(&own, NOBODY, "$up/c"), "-w");
    assert_eq!(own.reading(NOBODY, "$SYS/#"), ReadCoverage::All);
    assert_eq!(own.reading(NOBODY, "#"), ReadCoverage::None);
}

#[test]
fn parser_tolerates_same_formatting_as_mosquitto() {
    let acl = acl("\u{feff}# comment\r\n\r\n   \r\n  topic   read   a b/c d  \r\n#topic x\r\n\ttopic\tread\tt\r\n\
                   user  two words \r\ntopic read\r\ntopic # \r\n  # indented\r\n");
    assert_eq!(may(&acl, NOBODY, "a b/c d"), "r-");
    assert_eq!(may(&acl, NOBODY, "t"), "r-");
    assert_eq!(may(&acl, NOBODY, "x"), "--");
    let words = of("c", "two words");
    assert_eq!(may(&acl, words, "read"), "rw", "a lone word must be parsed as the topic");
    assert_eq!(may(&acl, words, "x/y"), "rw");
}

#[test]
fn empty_file_denies_everything() {
    for text in ["", "\n", "# nothing\n", "user alice\n"] {
        assert_eq!(may(&acl(text), NOBODY, "a"), "--");
        assert_eq!(acl(text).reading(ALICE, "#"), ReadCoverage::None);
    }
}

#[test]
fn invalid_line_reports_position_and_expected_syntax() {
    let deep = format!("topic {}", "a/".repeat(RULE_LEVELS_MAX));
    for (line, words) in [
        (&b"topics a"[..], &["line 2", "\"topics a\"", "`user`, `group`, `topic`, `pattern`"][..]),
        (b"topic", &["line 2", "missing topic", "readwrite|deny"]),
        (b"pattern  ", &["missing topic"]),
        (b"user", &["line 2", "`user NAME`"]),
        (b"topic reed a/b", &["line 2", "\"topic reed a/b\"", "got \"reed\"", "read, write, readwrite or deny"]),
        (b"topic a/#/b", &["line 2", "'#' must occupy an entire level and must be last"]),
        (b"topic read a+", &["line 2", "'+' must occupy an entire level"]),
        (b"topic read a\xff", &["line 2", "invalid UTF-8"]),
        (deep.as_bytes(), &["line 2", "at most 200 levels"]),
    ] {
        let error = Acl::parse(&[b"topic ok\n", line, b"\ntopic fine\n"].concat()).unwrap_err().to_string();
        for word in words {
            assert!(error.contains(word), "{word:?} not found in {error}");
        }
        assert!(error.len() < 600, "{error}");
    }
    assert_eq!(Acl::parse(&vec![b'\n'; FILE_BYTES_MAX + 1]).unwrap_err(), AclError::TooLong);
}

#[test]
fn filter_is_classified_as_fully_partly_or_not_readable() {
    let acl = acl("user alice\ntopic read a/#\ntopic deny a/x/#\ntopic write b/#\ntopic read c/+\n\
                   pattern read d/%c\npattern deny c/%u\n");
    for (filter, wanted) in [
        ("a/b/#", ReadCoverage::All),
        ("a/b", ReadCoverage::All),
        ("a", ReadCoverage::All),
        ("a/#", ReadCoverage::Some),
        ("a/x/#", ReadCoverage::None),
        ("a/x/y", ReadCoverage::None),
        ("+/b", ReadCoverage::Some),
        ("#", ReadCoverage::Some),
        ("b/#", ReadCoverage::None),
        ("c/+", ReadCoverage::Some),
        ("c/1", ReadCoverage::All),
        ("c/alice", ReadCoverage::None),
        ("d/+", ReadCoverage::Some),
        ("d/c", ReadCoverage::All),
        ("d/e", ReadCoverage::None),
    ] {
        assert_eq!(acl.reading(ALICE, filter), wanted, "{filter}");
    }
    assert_eq!(acl.reading(NOBODY, "c/+"), ReadCoverage::None, "of others");
}

/// Returns all topics of one to three levels over a small alphabet.
fn topics() -> Vec<String> {
    let level = ["a", "b", "$s", ""];
    let one: Vec<String> = level.iter().map(|item| (*item).to_owned()).collect();
    let longer = |short: &[String]| -> Vec<String> {
        short.iter().flat_map(|item| level.iter().map(move |level| format!("{item}/{level}"))).collect()
    };
    let two = longer(&one);
    let three = longer(&longer(&one));
    let all = one.into_iter().chain(two).chain(three);
    all.filter(|topic| topic::check_topic(topic).is_ok()).collect()
}

fn arb_filter() -> impl Strategy<Value = String> {
    let level = prop_oneof![Just("a"), Just("b"), Just("$s"), Just(""), Just("+"), Just("%c"), Just("%u")];
    (prop::collection::vec(level, 1..4), any::<bool>()).prop_map(|(mut levels, has_rest)| {
        if has_rest {
            levels.pop();
            levels.push("#");
        }
        levels.join("/")
    })
}

fn arb_rules() -> impl Strategy<Value = String> {
    let word = prop_oneof![Just("topic"), Just("pattern")];
    let access = prop_oneof![3 => Just("read"), 2 => Just("readwrite"), 1 => Just("write"), 2 => Just("deny")];
    let rule = (word, access, arb_filter()).prop_filter("valid", |(.., filter)| topic::check_filter(filter).is_ok());
    prop::collection::vec(rule, 0..7).prop_map(|rules| {
        let lines = rules.iter().map(|(word, access, filter)| format!("{word} {access} {filter}\n"));
        format!("user u\n{}", lines.collect::<String>())
    })
}

/// Reference implementation of the read check, which evaluates the rules one by one without optimizations.
fn reference_may_read(text: &str, client: AclClient<'_>, topic: &str) -> bool {
    let mut allowed = false;
    for line in text.lines().skip(1) {
        let [word, access, filter] = line.split(' ').collect::<Vec<_>>().try_into().unwrap();
        let is_dollar = filter.starts_with('$');
        let has = |name: &str| word == "pattern" && filter.contains(name);
        let user = client.username.unwrap();
        let is_wide = (has("%c") && client.client_id.contains(WIDE)) || (has("%u") && user.contains(WIDE));
        let filter = match word {
            "pattern" => filter.replace("%c", client.client_id).replace("%u", user),
            _ => filter.to_owned(),
        };
        let is_match = topic::matches(&filter, topic);
        if access == "deny" && is_match {
            return false;
        }
        let is_hidden = topic.starts_with('$') && !is_dollar;
        allowed |= is_match && access.starts_with("read") && !is_wide && !is_hidden;
    }
    allowed
}

proptest! {
    /// Files may contain arbitrary bytes.
    #[test]
    fn parsers_do_not_panic_on_arbitrary_input(
        bytes in prop::collection::vec(any::<u8>(), 0..200),
        words in prop::collection::vec(prop_oneof![
            Just("topic "), Just("pattern"), Just("user"), Just("deny "), Just("\n"), Just("#"), Just("%c"), Just(":"),
            Just("$"), Just("$7$"), Just("$6$"), Just("$argon2id$v=19$m=8,t=1,p=1$"), Just("99999999999"),
        ], 0..20),
    ) {
        for file in [bytes, words.concat().into_bytes()] {
            let _any_answer = (Acl::parse(&file), crate::Passwords::parse(&file));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3_000, ..ProptestConfig::default() })]

    /// `All` means that every topic is readable, `None` that no topic is, and `may_read` agrees with the rules.
    #[test]
    #[ignore = "slow"]
    fn read_checks_match_reference_implementation(
        text in arb_rules(),
        filter in arb_filter(),
        id in prop_oneof![Just("a"), Just("b"), Just("$s"), Just("+"), Just("#"), Just("a/b")],
        user in prop_oneof![4 => Just("u"), 1 => Just("+")],
    ) {
        prop_assume!(topic::check_filter(&filter).is_ok());
        let acl = acl(&text.replacen("user u", &format!("user {user}"), 1));
        let client = of(id, user);
        let reading = acl.reading(client, &filter);
        for topic in topics() {
            let may = acl.may_read(client, &topic);
            prop_assert_eq!(may, reference_may_read(&text, client, &topic), "{} in {}", topic, text);
            if topic::matches(&filter, &topic) {
                prop_assert!(reading != ReadCoverage::All || may, "{} is not readable: {}", topic, text);
                prop_assert!(reading != ReadCoverage::None || !may, "{} is readable: {}", topic, text);
            }
        }
        if !filter.contains(['+', '#']) {
            prop_assert_eq!(reading == ReadCoverage::All, acl.may_read(client, &filter), "coverage of a single topic must be all or nothing");
            prop_assert!(reading != ReadCoverage::Some);
        }
    }
}
