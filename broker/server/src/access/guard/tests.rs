//! Tests for logins, reloads and topic permissions.

use std::{net::SocketAddr, os::unix::fs::PermissionsExt};

use primer_access::passwords::{Hash, HashAlgorithm};
use primer_harness::ScratchDir;

use super::*;

const HERE: &str = "127.0.0.1:1";
const AWAY: &str = "192.0.2.7:1";

fn line(user: &str, password: &str) -> String {
    let hash = Hash::new(HashAlgorithm::Pbkdf2 { iterations: 2 }, password.as_bytes(), b"0123456789ab").unwrap();
    format!("{user}:{hash}\n")
}

fn credentials(password: &str) -> Credentials {
    Credentials::derive(password.as_bytes(), b"0123456789abcdef", 4096).unwrap()
}

fn attempt<'a>(username: Option<&'a str>, password: Option<&'a str>) -> AuthRequest<'a> {
    AuthRequest {
        client_id: "c",
        username,
        password: password.map(str::as_bytes),
        peer: SocketAddr::from(([192, 0, 2, 7], 1)),
        listener: "local",
        is_certified: false,
        allow_anonymous: None,
        is_operator: false,
    }
}

fn identity(username: Option<&str>, peer: &str) -> Identity {
    let peer: SocketAddr = peer.parse().unwrap();
    let verification = Verification::Proven;
    let is_local = crate::access::is_loopback(peer);
    let client_id = "c".into();
    let username = username.map(Into::into);
    let is_certified = false;
    let allow_anonymous = None;
    let is_operator = false;
    Identity {
        client_id,
        username,
        peer,
        verification,
        is_local,
        is_certified,
        allow_anonymous,
        is_operator,
        grant: None,
        credential: Default::default(),
    }
}

fn may_publish(guard: &AccessGuard, identity: &Identity, topic: &str) -> bool {
    guard.may_publish(identity, topic, QoS::AtLeastOnce, false)
}

const BAD: Result<Verification, ReasonCode> = Err(ReasonCode::BAD_USER_NAME_OR_PASSWORD);
const NOT: Result<Verification, ReasonCode> = Err(ReasonCode::NOT_AUTHORIZED);

#[test]
fn file_and_listed_users_can_log_in() {
    let place = ScratchDir::new("guard");
    let password_file = Some(place.write("passwords", line("alice", "secret") + &line("both", "file")));
    let users = vec![("bob".to_owned(), credentials("bobs")), ("both".to_owned(), credentials("list"))];
    let guard = AccessGuard::load(AccessOptions {
        files: AccessFiles { password_file, ..AccessFiles::default() },
        users,
        ..AccessOptions::default()
    })
    .unwrap();
    let enter = |name, password| guard.authenticate(&attempt(Some(name), Some(password)));
    assert_eq!(enter("alice", "secret"), Ok(Verification::Proven));
    assert_eq!(enter("bob", "bobs"), Ok(Verification::Proven));
    assert_eq!(enter("both", "list"), Ok(Verification::Proven));
    for (name, password) in
        [("alice", "bobs"), ("bob", "secret"), ("both", "file"), ("carol", "secret"), ("", "secret"), ("alice", "")]
    {
        assert_eq!(enter(name, password), BAD, "{name} {password}");
    }
    assert_eq!(guard.authenticate(&attempt(Some("alice"), None)), BAD, "without a password");
    assert_eq!(guard.authenticate(&attempt(None, Some("secret"))), NOT, "without a username");
    assert!(guard.is_slow() && guard.offers_scram());
    assert!(guard.credentials("bob").is_some() && guard.credentials("alice").is_none());
}

#[test]
fn listener_setting_overrides_allow_anonymous() {
    let place = ScratchDir::new("guard");
    let password_file = Some(place.write("passwords", line("alice", "secret")));
    for allow_anonymous in [false, true] {
        let password_file = password_file.clone();
        let options = AccessOptions {
            files: AccessFiles { password_file, ..AccessFiles::default() },
            allow_anonymous,
            ..AccessOptions::default()
        };
        let guard = AccessGuard::load(options).unwrap();
        for (listener, wanted) in [(None, allow_anonymous), (Some(true), true), (Some(false), false)] {
            let attempt = AuthRequest { allow_anonymous: listener, ..attempt(None, None) };
            assert_eq!(guard.authenticate(&attempt).is_ok(), wanted, "{allow_anonymous} {listener:?}");
        }
        assert_eq!(
            guard.authenticate(&attempt(Some("mallory"), Some("x"))),
            BAD,
            "a supplied username must still be checked"
        );
    }
}

#[test]
fn unverified_username_is_treated_as_anonymous() {
    let guard =
        |allow_anonymous| AccessGuard::load(AccessOptions { allow_anonymous, ..AccessOptions::default() }).unwrap();
    assert_eq!(guard(true).authenticate(&attempt(Some("alice"), Some("x"))), Ok(Verification::Claimed));
    assert_eq!(guard(false).authenticate(&attempt(Some("alice"), Some("x"))), NOT);
    assert!(!guard(true).is_slow() && !guard(true).offers_scram());
    // A client that merely claims a user name does not get that user's permissions.
    let place = ScratchDir::new("guard");
    let acl_file = Some(place.write("acl", "topic read a\nuser alice\ntopic write b\npattern read c/%u\n"));
    let guard = AccessGuard::load(AccessOptions {
        files: AccessFiles { acl_file, ..AccessFiles::default() },
        allow_anonymous: true,
        ..AccessOptions::default()
    })
    .unwrap();
    let alice = identity(Some("alice"), HERE);
    let permissions = |identity: &Identity| {
        let writes = guard.may_publish(identity, "b", QoS::AtMostOnce, false);
        (guard.may_read(identity, "a"), writes, guard.may_read(identity, "c/alice"))
    };
    assert_eq!(permissions(&alice), (false, true, true));
    assert_eq!(permissions(&Identity { verification: Verification::Claimed, ..alice }), (true, false, false));
}

#[test]
fn certificate_replaces_password_but_not_username() {
    let place = ScratchDir::new("guard");
    let password_file = Some(place.write("passwords", line("alice", "secret")));
    let guard = AccessGuard::load(AccessOptions {
        files: AccessFiles { password_file, ..AccessFiles::default() },
        ..AccessOptions::default()
    })
    .unwrap();
    let certified = |username| AuthRequest { is_certified: true, ..attempt(username, None) };
    assert_eq!(guard.authenticate(&certified(Some("device-7"))), Ok(Verification::Proven));
    assert_eq!(guard.authenticate(&certified(None)), NOT);
}

/// Formats an error with its causes, as the log does.
fn whole(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[test]
fn invalid_file_error_names_path_and_line() {
    let place = ScratchDir::new("guard");
    let passwords = place.write("passwords", line("alice", "secret") + "bob:plain\n");
    let rules = place.write("acl", "topic a\ntopic b\ntopic what is this\n");
    let load = |password_file: Option<&PathBuf>, acl_file: Option<&PathBuf>| {
        let password_file = password_file.cloned();
        let acl_file = acl_file.cloned();
        let options = AccessOptions {
            files: AccessFiles { password_file, acl_file, ..AccessFiles::default() },
            ..AccessOptions::default()
        };
        primer_diagnostic::with_inline_hint(&AccessGuard::load(options).unwrap_err().into())
    };
    let error = load(Some(&passwords), None);
    for word in ["invalid password file ", "/passwords: line 2: ", "\"bob\" is not hashed", "primer user hash"] {
        assert!(error.contains(word), "{word:?} not found in {error}");
    }
    let error = load(None, Some(&rules));
    for word in ["invalid ACL file ", "/acl: line 3: \"topic what is this\"", "or deny, got \"what\""] {
        assert!(error.contains(word), "{word:?} not found in {error}");
    }
    let error = load(Some(&place.file("nowhere")), None);
    assert!(error.contains("/nowhere: No such file"), "{error}");
}

#[test]
fn reload_is_atomic() {
    let place = ScratchDir::new("guard");
    let passwords = place.write("passwords", line("alice", "secret"));
    let rules = place.write("acl", "topic a\n");
    let options = AccessOptions {
        files: AccessFiles {
            password_file: Some(passwords.clone()),
            acl_file: Some(rules.clone()),
            ..AccessFiles::default()
        },
        ..AccessOptions::default()
    };
    let guard = AccessGuard::load(options.clone()).unwrap();
    let other = guard.clone();
    let nobody = identity(None, HERE);
    let outcomes = |guard: &AccessGuard| {
        let enters = |name, password| guard.authenticate(&attempt(Some(name), Some(password))).is_ok();
        (enters("alice", "secret"), enters("bob", "bobs"), guard.may_read(&nobody, "a"), guard.may_read(&nobody, "b"))
    };
    assert_eq!(outcomes(&guard), (true, false, true, false));
    place.write("passwords", line("bob", "bobs"));
    place.write("acl", "topic b\ntpoic c\n");
    assert!(whole(&guard.reload().unwrap_err()).contains("line 2"));
    assert_eq!(outcomes(&guard), (true, false, true, false), "the valid password file must not be applied on its own");
    place.write("acl", "topic b\n");
    let loaded = guard.reload().unwrap();
    assert_eq!(loaded, AccessFileCounts { users: Some(1), rules: Some(1) });
    assert_eq!(loaded.to_string(), "1 users, 1 ACL rules");
    assert_eq!(outcomes(&other), (false, true, false, true), "clones must share the reloaded state");
    std::fs::remove_file(&rules).unwrap();
    assert!(guard.reload().is_err(), "reload must fail if a file is missing");
    assert_eq!(outcomes(&guard), (false, true, false, true));
    let loaded = guard
        .reload_with(AccessOptions { files: AccessFiles { acl_file: None, ..options.files.clone() }, ..options })
        .unwrap();
    assert_eq!(loaded.to_string(), "1 users, no ACL file");
    assert_eq!(outcomes(&guard), (false, true, true, true));
    assert!(!guard.restricts_reading() && guard.reload().is_ok());
}

/// As in mosquitto: a user who was removed, for example because a device was stolen, must not stay connected.
#[test]
fn removed_user_may_not_stay_connected() {
    let place = ScratchDir::new("guard");
    let file = |text: &str| Some(place.write("passwords", text));
    let listed = |users: &[(&str, &str)]| {
        users.iter().map(|(name, password)| ((*name).to_owned(), credentials(password))).collect::<Vec<_>>()
    };
    let options = AccessOptions {
        files: AccessFiles {
            password_file: file(&format!("{}{}", line("alice", "secret"), line("bob", "bobs"))),
            ..AccessFiles::default()
        },
        allow_anonymous: true,
        users: listed(&[("carol", "carols"), ("dave", "daves")]),
        ..AccessOptions::default()
    };
    let guard = AccessGuard::load(options.clone()).unwrap();
    let proven = |name| guard.may_stay(&identity(Some(name), AWAY));
    let all = || ["alice", "bob", "carol", "dave"].map(proven);
    assert_eq!(all(), [true; 4]);
    guard.reload().unwrap();
    assert_eq!(all(), [true; 4], "an unchanged reload must keep all users");

    file(&format!("{}{}", line("alice", "other"), line("carol", "carols")));
    guard.reload_with(AccessOptions { users: listed(&[("dave", "other")]), ..options.clone() }).unwrap();
    assert_eq!(all(), [true, false, true, true], "only bob was removed from every source");
    file("");
    guard.reload_with(AccessOptions { users: Vec::new(), ..options.clone() }).unwrap();
    assert_eq!(all(), [false; 4], "all users were removed");
    let certified = Identity { is_certified: true, ..identity(Some("alice"), AWAY) };
    assert!(guard.may_stay(&certified), "a client authenticated by certificate needs no password");
}

#[test]
fn anonymous_clients_may_stay_only_while_allowed() {
    let place = ScratchDir::new("guard");
    let guard = AccessGuard::load(AccessOptions { allow_anonymous: true, ..AccessOptions::default() }).unwrap();
    let guest = |name, allow_anonymous| {
        let identity = identity(name, AWAY);
        guard.may_stay(&Identity { verification: Verification::Claimed, allow_anonymous, ..identity })
    };
    assert!(guest(None, None) && guest(Some("alice"), None));
    guard.reload_with(AccessOptions::default()).unwrap();
    assert_eq!((guest(None, None), guest(None, Some(true)), guest(None, Some(false))), (false, true, false));
    let password_file = Some(place.write("passwords", line("alice", "secret")));
    guard
        .reload_with(AccessOptions {
            files: AccessFiles { password_file, ..AccessFiles::default() },
            allow_anonymous: true,
            ..AccessOptions::default()
        })
        .unwrap();
    assert!(guest(None, None));
    assert!(!guest(Some("alice"), None), "an unverified username must be rejected once passwords are configured");
}

#[test]
fn system_topics_are_protected_without_acl() {
    let guard = AccessGuard::load(AccessOptions { allow_anonymous: true, ..AccessOptions::default() }).unwrap();
    let here = identity(None, HERE);
    let away = identity(None, AWAY);
    for identity in [&here, &away] {
        assert!(may_publish(&guard, identity, "a") && may_publish(&guard, identity, "$queue/jobs"));
        assert!(!may_publish(&guard, identity, "$SYS/x") && !may_publish(&guard, identity, "$SYS"));
        assert!(guard.may_read(identity, "$SYS/x") && guard.may_subscribe(identity, "#") == ReadCoverage::All);
    }
    assert!(may_publish(&guard, &here, "$CONTROL/queue/v1") && !may_publish(&guard, &away, "$CONTROL/queue/v1"));
    assert!(!guard.restricts_reading());
}

#[test]
fn system_topics_need_acl_rules_and_sys_is_read_only() {
    let place = ScratchDir::new("guard");
    let acl_file = |text: &str| AccessOptions {
        files: AccessFiles { acl_file: Some(place.write("acl", text)), ..AccessFiles::default() },
        ..AccessOptions::default()
    };
    let here = identity(None, HERE);
    let away = identity(None, AWAY);
    let guard = AccessGuard::load(acl_file("topic #\n")).unwrap();
    for topic in ["$SYS/x", "$CONTROL/queue/v1", "$queue/jobs", "$dead/jobs", "$queue/$dead/jobs", "$reply/x"] {
        assert!(!may_publish(&guard, &here, topic), "{topic}");
    }
    let guard = AccessGuard::load(acl_file("topic $SYS/#\ntopic write $CONTROL/queue/v1\ntopic $queue/#\n")).unwrap();
    assert!(!may_publish(&guard, &here, "$SYS/x") && guard.may_read(&here, "$SYS/x"));
    assert!(may_publish(&guard, &away, "$CONTROL/queue/v1"), "an ACL rule must also apply to remote clients");
    assert!(may_publish(&guard, &here, "$queue/jobs"));
    assert!(!may_publish(&guard, &here, "$queue/$dead/jobs"), "this topic is an alias for the dead letter queue");
    let guard = AccessGuard::load(acl_file("topic $dead/#\n")).unwrap();
    assert!(may_publish(&guard, &here, "$queue/$dead/jobs"));
}

/// Checks the condition for the warning, not the warning itself.
#[test]
fn world_readable_password_file_is_detected() {
    let place = ScratchDir::new("guard");
    let path = place.write("passwords", "");
    for (mode, wanted) in [(0o644, true), (0o604, true), (0o640, false), (0o600, false)] {
        std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
        assert_eq!(realm::read(&path).unwrap().1, wanted, "{mode:o}");
    }
}

/// A local user who can read the broker's files may send commands, regardless of the device ACL. If they log in with a
/// user name, that name's permissions apply.
#[test]
fn operator_bypasses_login_and_acl() {
    let place = ScratchDir::new("guard");
    let guard = AccessGuard::load(AccessOptions {
        files: AccessFiles {
            password_file: Some(place.write("passwords", line("alice", "secret"))),
            acl_file: Some(place.write("acl", "user alice\ntopic a\n")),
            ..AccessFiles::default()
        },
        allow_anonymous: false,
        ..AccessOptions::default()
    })
    .unwrap();
    let nobody = attempt(None, None);
    assert_eq!(guard.authenticate(&nobody), NOT);
    assert_eq!(guard.authenticate(&AuthRequest { is_operator: true, ..nobody }), Ok(Verification::Claimed));
    let as_alice = AuthRequest { is_operator: true, ..attempt(Some("alice"), Some("wrong")) };
    assert_eq!(guard.authenticate(&as_alice), BAD);
    let local = identity(None, HERE);
    let operator = Identity { is_operator: true, verification: Verification::Claimed, ..local.clone() };
    assert!(guard.may_stay(&operator));
    for topic in ["$CONTROL/queue/v1", "$queue/jobs", "a/b"] {
        assert!(may_publish(&guard, &operator, topic) && !may_publish(&guard, &local, topic), "{topic}");
        assert!(guard.may_read(&operator, topic) && !guard.may_read(&local, topic), "{topic}");
        assert_eq!(guard.may_subscribe(&operator, topic), ReadCoverage::All);
    }
    assert!(!may_publish(&guard, &operator, "$SYS/broker/uptime"), "only the broker may publish to $SYS");
}
