//! Credentials, roles and cross-site requests.

use std::io::{BufRead, Read};

use primer_harness::{
    Broker, Client,
    certificates::write,
    cli::against,
    http::{Http, link},
};

use crate::http::fixture::{apply, bridge_to_nowhere, configured, fill, start, start_with_twin};

const USERS: &str =
    "[access]\nallow_anonymous = true\nusers = ['alice:a', 'device:d']\n[http]\noperators = ['alice']\n";

fn login(name: &str, password: &str) -> String {
    format!(r#"POST login {{"username":"{name}","password":"{password}"}}"#)
}

/// Returns the rank of the lowest role that may use a route. It is derived from the design, independently of the
/// OpenAPI document.
fn rank(method: &str, path: &str) -> usize {
    let has = |words: &str| words.split(' ').any(|word| path.contains(word));
    match method {
        _ if has("}/shadow") => 2,
        _ if !has("/api/") || has("/login /status /prometheus") => 0,
        "get" if has("/config /users /keys /audit /backup /access") => 3,
        "get" if has("_messages }/messages /message/ /scripts /state /history /trace /records }/last }/csv") => 2,
        "get" => 1,
        _ if has("/logout") => 1,
        _ if has("/clients /publish /retainer /pause /resume /move /purge /trim /retry /sync }/test") => 2,
        _ if has("/approve /rebirth /banned /pull /leases") => 2,
        _ => 3,
    }
}

#[test]
#[ignore = "slow"]
fn every_route_enforces_its_minimum_role() {
    let broker = Broker::start();
    let [viewer, operator, administrator, publisher, worker] =
        ["viewer", "operator", "administrator", "publisher", "worker"].map(|role| Http::as_role(&broker, role));
    let callers = [Http::of(&broker), viewer, operator, administrator];
    let mut tried = 0;
    for (path, item) in callers[0].get("/api-docs")["paths"].as_object().expect("paths") {
        for method in item.as_object().expect("methods").keys() {
            let request = format!("{} {}?watch=", method.to_uppercase(), path.replace(['{', '}'], ""));
            let needed = rank(method, path);
            for (role, caller) in callers.iter().enumerate() {
                let refusal = Some(caller.send(&request).status).filter(|status| !matches!(status, 200..=400 | 404));
                assert_eq!(
                    refusal,
                    (role < needed).then_some(if role == 0 { 401 } else { 403 }),
                    "{request} as {role}"
                );
            }
            assert_eq!(publisher.send(&request).status == 403, needed > 0 && !path.contains("/publish"), "{request}");
            let is_work = path.ends_with("/pull") || path.contains("/leases/");
            assert_eq!(worker.send(&request).status == 403, needed > 0 && !is_work, "{request}");
            tried += 1;
        }
    }
    assert!(tried > 80, "{tried}");
    callers[0].expect("GET /mqtt", 401, &[]);
    callers[1].expect("GET /mqtt", 403, &[]);
    callers[1].expect("GET live?watch=trace:x", 403, &["UNAUTHORIZED_ROLE"]);
}

#[test]
fn viewer_never_sees_payloads() {
    let (broker, http) = start_with_twin();
    bridge_to_nowhere(&http);
    let viewer = Http::as_role(&broker, "viewer");
    let mut client = fill(&broker, &http);
    apply(&http, r#"rule("x", "x", #{ stage: "ingress" }, |msg| { throw msg.text; });"#);
    let _sampling = http.get("overview");
    client.publish("x", "secret", 1);
    let mut events = viewer.open("GET live?watch=flows").lines().map_while(Result::ok).take(100);
    assert!(
        events
            .find(|line| {
                client.publish("x", "secret", 1);
                line.contains("at_ms")
            })
            .is_some_and(|line| !line.contains("secret"))
    );
    ["overview", "rules", "why?client=x&topic=x"]
        .iter()
        .for_each(|path| http.poll_until_body_contains(path, &["secret"]));
    for path in http.get("/api-docs")["paths"].as_object().expect("paths").keys() {
        let path: Vec<_> = path.split('/').map(|part| if part.starts_with('{') { "x" } else { part }).collect();
        let reply = viewer.send(&format!("GET {}?client=x&topic=x&like_topic=x&watch=", path.join("/")));
        assert!((200..500).contains(&reply.status), "{reply:?}");
        let body = reply.body.replace(r#""has_secret":"#, "");
        assert!(!body.contains("secret") && !body.contains("c2VjcmV0"), "{path:?}: {reply:?}");
    }
}

#[test]
fn sign_in_link_is_single_use_and_cookie_is_same_site() {
    let broker = configured("[http]\nhosts = ['Gate.example']", &[]);
    let stranger = Http::of(&broker).with("Host: gate.example:81");
    let path = format!("/{}", link(&broker).rsplit('/').next().expect("a path"));
    assert!(!stranger.send(&format!("HEAD {path}")).head.contains("set-cookie"));
    let reply = stranger.expect(&format!("GET {path}"), 303, &["HttpOnly; SameSite=Strict"]);
    assert!(!stranger.expect(&format!("GET {path}"), 303, &["link=used"]).head.contains("set-cookie"));
    let page = stranger.with(&format!("Cookie: other=é; {}", reply.header("set-cookie")));
    page.expect("POST logout", 403, &["Origin"]);
    for origin in ["http://evil.example:81", "http://gate.example:82", "http://gate.example:81.evil.example", "null"] {
        for request in ["POST logout", "GET /mqtt", "POST login", "OPTIONS me"] {
            assert!(!page.with(&format!("Origin: {origin}")).expect(request, 403, &[]).head.contains("access-control"));
        }
    }
    page.expect("GET me", 200, &["administrator"]);
    page.with("Origin: http://gate.example:81").expect("POST logout", 204, &[]);
    page.expect("GET me", 401, &[]);
    for (host, status) in
        [("evil.example", 421), ("127.0.0.1.evil.example", 421), ("localhost:9", 200), ("[::1]:9", 200)]
    {
        Http::of(&broker).with(&format!("Host: {host}")).expect("GET /", status, &["default-src 'none'"]);
    }
}

#[test]
fn login_requires_role_and_reload_revokes_removed_user() {
    let mut broker = configured(USERS, &[]);
    let stranger = Http::of(&broker);
    for (name, password) in [("admin", "public"), ("device", "d"), ("alice", "")] {
        stranger.expect(&login(name, password), 401, &["BAD_USERNAME_OR_PWD"]);
    }
    let token = stranger.expect(&login("alice", "a"), 200, &["operator"]).json()["token"].take();
    let alice = stranger.with(&format!("Authorization: Bearer {}", token.as_str().expect("a token")));
    let _client = Client::v5(broker.addr(), "x");
    alice.expect("DELETE clients/x", 204, &[]);
    assert!(broker.wait_for_line("DELETE /clients/x").contains("alice"));
    let mut live = alice.open("GET live");
    assert!(live.by_ref().lines().take(30).any(|line| line.expect("a line") == "event: stats"));
    // The role is still configured, and a broker without users accepts any password.
    let _path = write(broker.dir(), "primer.toml", &USERS.replace("users =", "#"));
    broker.sighup_and_wait_for("reloaded configuration");
    assert!(live.lines().take(100).count() < 100);
    alice.expect("GET me", 401, &["BAD_TOKEN"]);
    stranger.expect(&login("alice", "a"), 401, &[]);
}

#[test]
fn api_keys_come_from_file_or_cli() {
    let mut broker = configured(
        "[storage]\ndirectory = 'data'\n[http]\nkeys_file = 'keys'\npublic_metrics = false",
        &[("keys", "# EMQX\nall:s1\n\nlook:s2:viewer\n")],
    );
    let stranger = Http::of(&broker);
    let made = against(&broker, "key create made").text().trim_end().to_owned();
    for request in ["GET /metrics", "GET prometheus/stats"] {
        for (key, status) in [("look:s2", 200), ("look:s1", 401), (&made, 200), ("made:", 401)] {
            stranger.with_key(key).expect(request, status, &[]);
        }
    }
    stranger.with_key("all:s1").expect("GET config", 200, &["http.keys_file", "primer.toml:4"]);
    against(&broker, "key create made").failed(1, &["exists"]);
    against(&broker, "key rm all").failed(1, &["keys_file"]);
    broker.restart();
    let http = Http::of(&broker).with_key(&made);
    http.expect("GET me", 200, &["viewer"]);
    against(&broker, "key ls").printed(0, &["made", "look"]);
    against(&broker, "key rm made").printed(0, &[]);
    http.expect("GET me", 401, &[]);
    let _path = write(broker.dir(), "keys", "all:s1\nlook:s2:boss");
    broker.sighup_and_wait_for("line 2: role must be");
    assert!(!broker.stderr().contains(&made[5..]));
}

/// Regression: a command's response appeared in traces if the command had a custom response topic.
#[test]
fn trace_does_not_reveal_new_key_secret() {
    let (broker, http) = start();
    let mut lines = http.open("GET live?watch=trace:c").lines().map_while(Result::ok).take(100);
    lines.next();
    let command = r#"{"commands":[{"command":"createKey","name":"k","role":"viewer"}]}"#;
    let mut client = Client::v5(broker.addr(), "c");
    client.publish_with("$CONTROL/http/v1", command, 1, &[primer_harness::wire::prop::response_topic("reply")]);
    assert!(
        client.recv().text().contains("secret")
            && !lines.find(|line| line.contains("PUBLISH reply")).expect("the answer").contains("secret")
    );
}

/// Regression: a banned user could still sign in.
#[test]
fn ban_revokes_sign_ins_and_is_audited() {
    let broker = configured(USERS, &[]);
    let administrator = Http::as_role(&broker, "administrator");
    let stranger = Http::of(&broker);
    let token = stranger.expect(&login("alice", "a"), 200, &[]).json()["token"].take();
    let alice = stranger.with(&format!("Authorization: Bearer {}", token.as_str().expect("a token")));
    alice.expect("GET audit", 403, &[]);
    alice.expect(r#"POST banned {"as":"clientid","who":"http_api"}"#, 200, &[]);
    alice.expect("GET me", 200, &[]);
    administrator.expect(r#"POST banned {"as":"username","who":"alice"}"#, 200, &[]);
    alice.expect("GET me", 401, &["BAD_TOKEN"]);
    stranger.expect(&login("alice", "a"), 401, &[]);
    let entries = administrator.expect("GET audit?user=alice", 200, &[]).json()["data"].take();
    let actions: Vec<_> = entries.as_array().expect("a list").iter().map(|entry| &entry["what"]).collect();
    let refused = "GET /audit requires the administrator role";
    let ban = "POST /banned http_api as=clientid";
    assert_eq!(actions, ["HTTP sign-in failed", ban, refused, "signed in with a password"]);
    administrator.expect("GET audit?kind=change", 200, &["POST /banned alice"]);
    stranger.with("Authorization: Basic b2xkOnNlY3JldA==").expect("GET me", 401, &[]); // old:secret
    administrator.expect("GET audit?user=old", 200, &["unknown or deleted API key"]);
}
