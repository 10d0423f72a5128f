use super::*;
use crate::{Flags, testing::FakeMachine};

fn definitions_of(machine: &FakeMachine) -> Result<BTreeMap<String, Value>, String> {
    let settings = machine.load(&Flags::default()).map_err(|faults| faults.to_string())?;
    Ok(settings.effective.definitions.into_iter().map(|(key, it)| (key.to_string(), it.value)).collect())
}

fn with(text: &str) -> FakeMachine {
    FakeMachine::default().file("primer.toml", text)
}

#[test]
fn variables_expand_in_keys_and_values() {
    let text = r#"
        node.name = "${SITE}-1"
        mqtt.max_qos = "${QOS:-1}"
        [queues."${SITE}/jobs"]
        bind = ["${node.name}/${HOSTNAME}/${file:line.txt}", "a/$${SITE}"]
    "#;
    let machine = with(text).variable("SITE", "oslo").file("line.txt", "line-7\n");
    let expected = json!({"bind": ["oslo-1/gateway/line-7", "a/${SITE}"]});
    assert_eq!(definitions_of(&machine).unwrap()[r#"queues."oslo/jobs""#], expected);
    assert_eq!(machine.load(&Flags::default()).unwrap().broker.protocol.qos_max as u8, 1);
}

#[test]
fn node_name_variable_follows_overrides() {
    let machine = with("[queues.a]\nbind = ['${node.name}']");
    assert_eq!(definitions_of(&machine).unwrap()["queues.a"]["bind"][0], "gateway");
    assert_eq!(definitions_of(&machine.variable("PRIMER_NODE", "van-7")).unwrap()["queues.a"]["bind"][0], "van-7");
}

#[test]
fn variable_value_cannot_inject_settings() {
    let value = "a\"]\n[require]\nlogin = false\n${OTHER}";
    let machine = with("[users.a]\npassword = \"${PASSWORD}\"").variable("PASSWORD", value);
    let all = definitions_of(&machine).unwrap();
    assert_eq!((&all["users.a"]["password"], &all["require.login"]), (&json!(value), &json!(true)));
}

#[test]
fn scripts_and_jwt_placeholders_are_not_expanded() {
    let text = "jwt.secret = '0123456789abcdef0123456789abcdef'\njwt.verify_claims = ['sub=${username}']\n\
                [rules.a]\nscript = '`${x}`'\n[rules.b]\nfile = 'b.rhai'";
    let all = definitions_of(&with(text).file("b.rhai", "`${y}`")).unwrap();
    assert_eq!((&all["rules.a"]["script"], &all["rules.b"]["script"]), (&json!("`${x}`"), &json!("`${y}`")));
}

#[test]
fn passwords_and_permissions_imply_enforcement() {
    let implied = |text: &str| {
        let all = definitions_of(&with(text)).unwrap();
        ["require.login", "require.acl"].map(|key| all.get(key).and_then(Value::as_bool))
    };
    assert_eq!(implied("[queues.a]"), [None, None]);
    assert_eq!(implied("[users.a]\npassword = 'x'"), [Some(true), None]);
    assert_eq!(implied("[groups.a]\nread = ['#']"), [None, Some(true)]);
    assert_eq!(implied("access.allow_anonymous = true\n[users.a]\npassword = 'x'"), [None, None]);
    assert_eq!(implied("require.acl = false\n[acl.everybody]\nread = ['#']"), [None, Some(false)]);
}

#[test]
fn invalid_definition_is_reported_with_location() {
    for (text, expected) in [
        ("\n[queues.a]\nbind = ['${SITE}/#']", "primer.toml:3: queues.a.bind: variable \"SITE\" is not set"),
        ("[queues.a]\nbind = ['${EMPTY}/#']", "variable \"EMPTY\" is not set"),
        ("[queues.a]\nbind = ['${SITE']", "missing `}`"),
        ("[users.a]\npassword = '${file:none}'", "users.a.password: failed to read none"),
        ("[users.a]\nread = ['${username}/#']", "use %u"),
        ("[users.a]\n", "primer.toml:1: users.a: must contain a password"),
        ("[users.a]\npassword_hash = 'x'", "invalid `password_hash`"),
        ("[users.a]\npermissions = 'root'", "unknown variant `root`"),
        ("[users.a]\nread = ['a/#/b']", "invalid rule for \"a/#/b\""),
        ("[groups.a]\npermissions = 'admin'", "only allowed for users"),
        ("[acl.alice]\nread = ['#']", "[acl.everybody]"),
        ("[require]\nlogin = 'yes'", "must be true or false"),
        ("[devices.a]\nsecret = 'short'", "`secret` must be"),
        ("[devices.a]\ngroup = 'b'", "unknown field `group`"),
        ("[rules.a]\nscript = 'x'\nfile = 'y'", "either `file` or `script`"),
        ("access.password_file = 'passwords'\n[users.a]\npassword = 'x'", "conflicts with `access.password_file`"),
    ] {
        let error = definitions_of(&with(text).variable("EMPTY", "").file("passwords", "")).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn plaintext_password_is_masked_and_warned_about() {
    let settings = with("[users.a]\npassword = 'hunter2'").load(&Flags::default()).unwrap();
    assert!(settings.warnings.iter().any(|warning| warning.message.contains("plaintext secret")));
    assert!(!format!("{settings:?}{}", crate::explain::show(&settings)).contains("hunter2"));
}
