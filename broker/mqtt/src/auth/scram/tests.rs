//! Covers the RFC 7677 example, complete exchanges, and every way in which an exchange can fail.

use core::cell::Cell;

use primer_harness::scram::ScramClient;
use proptest::prelude::*;

use super::*;

const SALT: &[u8] = b"sixteen bytes ok";
const DECOY: Decoy = Decoy { secret: [7; KEY_BYTES], iterations: ITERATIONS_MIN };

/// RFC 7677, 3.
mod example {
    pub(super) const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    pub(super) const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    pub(super) const SALT: &[u8] = b"\x5b\x6d\x99\x68\x9d\x12\x35\x8e\xec\xa0\x4b\x14\x12\x36\xfa\x81";
    pub(super) const CLIENT_FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    pub(super) const SERVER_FIRST: &str =
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
    pub(super) const CLIENT_FINAL: &str =
        "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    pub(super) const SERVER_FINAL: &str = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";
}

fn example_server() -> ScramServer {
    ScramServer::with_nonce(example::SERVER_NONCE.to_owned(), DECOY)
}

fn example_client() -> ScramClient {
    ScramClient::new("user", b"pencil", example::CLIENT_NONCE)
}

fn pencil(username: &str) -> Option<Credentials> {
    (username == "user").then(|| Credentials::derive(b"pencil", example::SALT, 4096).unwrap())
}

fn text(step: ServerStep) -> String {
    match step {
        ServerStep::Continue(message) => String::from_utf8(message).unwrap(),
        ServerStep::Done { .. } => panic!("done"),
    }
}

/// Returns a server that has sent its first message in the example exchange.
fn challenged_server() -> ScramServer {
    let mut server = example_server();
    server.step(example::CLIENT_FIRST.as_bytes(), pencil).unwrap();
    server
}

#[test]
fn exchange_matches_rfc_7677_example() {
    let mut client = example_client();
    let mut server = example_server();
    assert_eq!(client.first(), example::CLIENT_FIRST.as_bytes());
    assert_eq!(server.username(), None);
    assert_eq!(text(server.step(example::CLIENT_FIRST.as_bytes(), pencil).unwrap()), example::SERVER_FIRST);
    assert_eq!(server.username(), Some("user"));
    assert_eq!(client.proof(example::SERVER_FIRST.as_bytes()), example::CLIENT_FINAL.as_bytes());
    let done =
        server.step(example::CLIENT_FINAL.as_bytes(), |_| panic!("credentials must be looked up only once")).unwrap();
    assert_eq!(done, ServerStep::Done { username: "user".to_owned(), server_final: example::SERVER_FINAL.into() });
    assert!(client.trusts(example::SERVER_FINAL.as_bytes()));
    assert_eq!(server.step(example::CLIENT_FINAL.as_bytes(), pencil), Err(ScramError::Order));
}

/// Runs an exchange between a client and a server that has a single user. Returns the server's and the client's
/// results.
fn exchange(user: (&str, &[u8]), login: (&str, &[u8])) -> Result<(String, bool), ScramError> {
    let credentials = Credentials::derive(user.1, SALT, ITERATIONS_MIN).unwrap();
    let mut client = ScramClient::new(login.0, login.1, example::CLIENT_NONCE);
    let mut server = ScramServer::new([2; NONCE_BYTES], DECOY);
    let ask = text(server.step(&client.first(), |name| (name == user.0).then(|| credentials.clone()))?);
    let proof = client.proof(ask.as_bytes());
    match server.step(&proof, |_| None)? {
        ServerStep::Done { username, server_final } => Ok((username, client.trusts(&server_final))),
        ServerStep::Continue(_) => panic!("expected the exchange to end"),
    }
}

#[test]
#[ignore = "slow"]
fn exchange_succeeds_with_special_characters() {
    for name in ["user", "a,b=c", "=2C", "=", ",", "é", "名前", "x y"] {
        for password in ["", "pencil", "пароль", ",=,"] {
            let user = (name, password.as_bytes());
            assert_eq!(exchange(user, user), Ok((name.to_owned(), true)), "{name}");
        }
    }
}

#[test]
fn wrong_password_and_unknown_user_fail_identically() {
    let user = ("user", b"pencil".as_slice());
    assert_eq!(exchange(user, ("user", b"pen")), Err(ScramError::Proof));
    assert_eq!(exchange(user, ("nobody", b"pencil")), Err(ScramError::Proof));
    assert_eq!(exchange(user, ("User", b"pencil")), Err(ScramError::Proof));
}

#[test]
fn unknown_user_gets_stable_plausible_salt() {
    let ask = |name: &str, decoy: Decoy| {
        let mut server = ScramServer::with_nonce(example::SERVER_NONCE.to_owned(), decoy);
        text(server.step(format!("n,,n={name},r=x").as_bytes(), pencil).unwrap())
    };
    let known = ask("user", DECOY);
    let unknown = ask("nobody", DECOY);
    assert_eq!(known.len(), unknown.len());
    assert_eq!(known.split(",s=").next(), unknown.split(",s=").next());
    assert!(unknown.ends_with(",i=4096"));
    assert_eq!(unknown, ask("nobody", DECOY));
    assert_ne!(unknown, ask("nobody2", DECOY));
    assert_ne!(unknown, ask("nobody", Decoy { secret: [8; KEY_BYTES], ..DECOY }));
}

#[test]
fn invalid_client_first_message_is_rejected() {
    use ScramError::{Authzid, ChannelBinding, Extension, Malformed, TooLong};
    let long = format!("n,,n={},r=x", "u".repeat(MESSAGE_BYTES_MAX));
    for (message, error) in [
        ("p=tls-unique,,n=user,r=x", ChannelBinding),
        ("p=,,n=user,r=x", ChannelBinding),
        ("n,,m=ext,n=user,r=x", Extension),
        ("n,,n=user,r=x,m=ext", Extension),
        ("n,a=other,n=user,r=x", Authzid),
        ("n,a=,n=user,r=x", Malformed),
        ("n,b=user,n=user,r=x", Malformed),
        ("x,,n=user,r=x", Malformed),
        ("N,,n=user,r=x", Malformed),
        ("n,n=user,r=x", Malformed),
        ("n,,r=x,n=user", Malformed),
        ("n,,n=,r=x", Malformed),
        ("n,,n=user", Malformed),
        ("n,,n=user,r=", Malformed),
        ("n,,n=user,r=a b", Malformed),
        ("n,,n=user,r=é", Malformed),
        ("n,,n=us=er,r=x", Malformed),
        ("n,,n=user=,r=x", Malformed),
        ("n,,n==2c,r=x", Malformed),
        ("n,,n=us\0er,r=x", Malformed),
        ("n,,n=user,r=x,", Malformed),
        ("n,,n=user,r=x,y", Malformed),
        ("n,,n=user,r=x,y=", Malformed),
        ("n,,n=user,r=x,yy=1", Malformed),
        ("n,,n=user,r=x,1=1", Malformed),
        ("", Malformed),
        (",", Malformed),
        ("n,,", Malformed),
        (&long, TooLong),
    ] {
        let mut server = example_server();
        assert_eq!(server.step(message.as_bytes(), pencil), Err(error), "{message}");
        assert_eq!(server.step(example::CLIENT_FIRST.as_bytes(), pencil), Err(ScramError::Order), "{message}");
    }
    assert_eq!(example_server().step(b"n,,n=\xff,r=x", pencil), Err(Malformed));
    for good in ["y,,n=user,r=x", "n,a=user,n=user,r=x", "n,a=a=2C,n=a=2C,r=x", "n,,n=user,r=x,y=1,z=a=b"] {
        assert!(example_server().step(good.as_bytes(), pencil).is_ok(), "{good}");
    }
}

#[test]
fn invalid_client_final_message_is_rejected() {
    use ScramError::{ChannelBinding, Extension, Malformed, Nonce, Proof, TooLong};
    let good = example::CLIENT_FINAL;
    let long = format!("c=biws,r={},p=AAAA", "x".repeat(MESSAGE_BYTES_MAX));
    for (message, error) in [
        (good.replace("c=biws", "c=eSws"), ChannelBinding),
        (good.replace("c=biws", "c="), ChannelBinding),
        (good.replace("c=biws", "c=biw"), Malformed),
        (good.replace("c=biws", "c=bi ws"), Malformed),
        (good.replace("c=biws,", ""), Malformed),
        (good.replace("c=biws,", "m=x,c=biws,"), Extension),
        (good.replace(",p=", ",m=x,p="), Extension),
        (good.replace("k0,p=", "k1,p="), Nonce),
        (good.replace("k0,p=", "k0x,p="), Nonce),
        (good.replace(example::SERVER_NONCE, ""), Nonce),
        (good.replace("p=dHz", "p=eHz"), Proof),
        (good.replace(",p=", ",x=1,p="), Proof), // the signed text has changed
        (good.replace("VQ=", "VR="), Malformed), // non-zero bits after the end
        (good.replace("VQ=", "VQ"), Malformed),
        (good.replace("VQ=", "VQ=="), Malformed),
        (good.replace("p=dHzb", "p="), Malformed), // a short proof
        (good.replace("p=", "q="), Malformed),
        (format!("{good},x=1"), Malformed), // the proof must be last
        ("c=biws,r=x,p=".to_owned(), Nonce),
        (String::new(), Malformed),
        (long, TooLong),
    ] {
        assert_ne!(message, good);
        let mut server = challenged_server();
        assert_eq!(server.step(message.as_bytes(), pencil), Err(error), "{message}");
        assert_eq!(server.step(good.as_bytes(), pencil), Err(ScramError::Order), "{message}");
    }
    assert!(challenged_server().step(good.as_bytes(), pencil).is_ok());
}

/// Changing `y` to `n` in transit is a downgrade attack, and is detected.
#[test]
fn tampered_gs2_header_is_detected() {
    let mut server = example_server();
    server.step(example::CLIENT_FIRST.replacen('n', "y", 1).as_bytes(), pencil).unwrap();
    assert_eq!(server.step(example::CLIENT_FINAL.as_bytes(), pencil), Err(ScramError::ChannelBinding));
}

#[test]
fn credentials_enforce_limits_and_verify_password() {
    let derive = |salt: usize, iterations| Credentials::derive(b"x", &vec![0; salt], iterations).map(|_| ());
    assert_eq!(derive(SALT_BYTES_MIN, ITERATIONS_MIN), Ok(()));
    assert_eq!(derive(SALT_BYTES_MIN - 1, ITERATIONS_MIN), Err(ScramError::Salt));
    assert_eq!(derive(SALT_BYTES_MAX + 1, ITERATIONS_MIN), Err(ScramError::Salt));
    assert_eq!(derive(SALT_BYTES, ITERATIONS_MIN - 1), Err(ScramError::Iterations));
    assert_eq!(derive(SALT_BYTES, ITERATIONS_MAX + 1), Err(ScramError::Iterations));
    let credentials = pencil("user").unwrap();
    assert!(credentials.verify(b"pencil"));
    assert!(!credentials.verify(b"pencil ") && !credentials.verify(b""));
}

#[test]
fn debug_output_omits_secrets() {
    let shown = format!("{:?} {:?} {:?}", pencil("user").unwrap(), DECOY, challenged_server());
    assert_eq!(
        shown,
        "Credentials { iterations: 4096, .. } Decoy { iterations: 4096, .. } \
         ScramServer { username: Some(\"user\"), .. }"
    );
}

/// Generates nearly valid messages as well as arbitrary bytes.
fn message() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        prop::collection::vec(any::<u8>(), 0..200),
        "([nypacrsivem]=?|,|=2C|=3D|biws|[a-z0-9+/=]{1,5}|4096|é){0,12}".prop_map(String::into_bytes),
    ]
}

/// A message with one byte replaced, removed or inserted.
fn damaged(good: &'static str) -> impl Strategy<Value = Vec<u8>> {
    (any::<prop::sample::Index>(), any::<u8>(), 0..3).prop_map(move |(at, byte, how)| {
        let mut bytes = good.as_bytes().to_vec();
        let at = at.index(bytes.len());
        match how {
            0 => bytes[at] = byte,
            1 => drop(bytes.remove(at)),
            _ => bytes.insert(at, byte),
        }
        bytes
    })
}

thread_local!(static DERIVED: Cell<Option<Credentials>> = const { Cell::new(None) });

/// Like [`pencil`], but derived only once per thread, because derivation is slow in unoptimized builds.
fn cached(_: &str) -> Option<Credentials> {
    let credentials = DERIVED.take().or_else(|| pencil("user"));
    DERIVED.set(credentials.clone());
    credentials
}

proptest! {
    #[test]
    fn arbitrary_messages_do_not_panic(first in message(), last in message()) {
        let mut server = example_server();
        let _ = server.step(&first, cached);
        let _ = server.step(&last, cached);
        let mut server = example_server();
        server.step(example::CLIENT_FIRST.as_bytes(), cached).unwrap();
        prop_assert!(server.step(&last, cached).is_err());
    }

    #[test]
    fn corrupted_final_message_fails(last in damaged(example::CLIENT_FINAL)) {
        prop_assume!(last != example::CLIENT_FINAL.as_bytes());
        let mut server = example_server();
        server.step(example::CLIENT_FIRST.as_bytes(), cached).unwrap();
        prop_assert!(server.step(&last, cached).is_err());
    }

    #[test]
    fn corrupted_first_message_fails_exchange(first in damaged(example::CLIENT_FIRST)) {
        prop_assume!(first != example::CLIENT_FIRST.as_bytes());
        let mut server = example_server();
        if server.step(&first, cached).is_ok() {
            prop_assert!(server.step(example::CLIENT_FINAL.as_bytes(), cached).is_err());
        }
    }

    #[test]
    fn escaped_user_names_round_trip(name in "[=,2C3Da-cé]{1,12}") {
        let mut server = example_server();
        server.step(&ScramClient::new(&name, b"", "x").first(), |_| None).unwrap();
        prop_assert_eq!(server.username(), Some(&*name));
    }
}
