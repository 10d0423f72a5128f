//! Adding, removing and changing listeners with a reload.

use std::{
    net::{SocketAddr, TcpListener},
    os::unix::{fs::PermissionsExt, net::UnixStream},
};

use primer_harness::{
    Client, Raw,
    http::Http,
    peers,
    wire::{Version, connect},
};

use super::fixture::{ADMINISTRATIVE_ACTION, Site, free_address, is_open, refusal, tcp};
use crate::transports::fixture::{assert_client_rejected, assert_publish_delivered};

fn ssl(address: SocketAddr, keys: &str) -> String {
    format!("[listeners.ssl.safe]\nbind = '{address}'\nkeyfile = 'server.key'\n{keys}\n")
}

#[test]
fn sighup_adds_and_removes_listener_without_affecting_others() {
    let [kept, added] = [free_address(), free_address()];
    let mut site = Site::start(&tcp("kept", kept, ""));
    let http = Http::as_role(&site.broker, "viewer");
    let mut stays = Client::v5(kept, "stays");
    stays.subscribe("t", 1);

    site.write("primer.toml", &(tcp("kept", kept, "") + &tcp("added", added, "")));
    site.broker.sighup_and_wait_for("reloaded configuration");
    let mut goes = Client::v5_with(added, "goes", |connect| connect.clean(false).session_expiry(600));
    goes.subscribe("later", 1);
    goes.publish("t", "through the new one", 1);
    assert_eq!(stays.recv().text(), "through the new one");
    http.expect("GET listeners", 200, &["tcp:added", &added.to_string()]);

    site.write("primer.toml", &tcp("kept", kept, ""));
    site.broker.sighup_and_wait_for("closed listener listener=tcp:added");
    assert_eq!(goes.expect_closed(), ADMINISTRATIVE_ACTION);
    assert!(!is_open(added));
    assert!(!http.send("GET listeners").body.contains("tcp:added"));
    stays.publish("later", "the session has stayed", 1);
    let mut back = Client::v5_with(kept, "goes", |connect| connect.clean(false).session_expiry(600));
    assert_eq!(back.recv().text(), "the session has stayed");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: loopback addresses other than 127.0.0.1")]
fn listener_rebinds_to_new_port_and_wildcard_address() {
    let [first, second] = [free_address(), free_address()];
    let site = Site::start(&tcp("moves", first, ""));
    let mut client = Client::v5(first, "c");
    site.reload(&tcp("moves", second, ""));
    assert_eq!(client.expect_closed(), ADMINISTRATIVE_ACTION);
    assert!(!is_open(first) && is_open(second));

    let other_address = SocketAddr::from(([127, 0, 0, 2], second.port()));
    assert!(!is_open(other_address));
    site.reload(&tcp("moves", ([0, 0, 0, 0], second.port()).into(), ""));
    Client::v5(other_address, "c").ping();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: loopback addresses other than 127.0.0.1")]
fn bind_failure_keeps_current_listeners() {
    let [old, added] = [free_address(), free_address()];
    let site = Site::start(&tcp("a", old, ""));
    let mut client = Client::v5(old, "c");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let wanted = taken.local_addr().unwrap();
    // `a` must close its socket to bind the wildcard address before `z` fails.
    let config = tcp("a", ([0, 0, 0, 0], old.port()).into(), "") + &tcp("b", added, "") + &tcp("z", wanted, "");
    let words = ["keeping current listeners", &format!("failed to bind listener \"tcp:z\" to {wanted}"), "ss -tlnp"];
    site.try_reload(&config).printed(1, &words);
    client.ping();
    Client::v5(old, "new").ping();
    assert!(!is_open(added) && !is_open(([127, 0, 0, 2], old.port()).into()));

    drop(taken);
    site.try_reload(&config).printed(0, &["listeners.tcp.z: added", "listeners.tcp.a.bind"]);
    Client::v5(wanted, "at-last").ping();
}

#[test]
fn unassigned_address_does_not_replace_working_listener() {
    let address = free_address();
    let site = Site::start(&tcp("a", address, ""));
    let mistyped = SocketAddr::from(([198, 51, 100, 7], address.port()));
    site.try_reload(&tcp("a", mistyped, "")).printed(1, &["use one of this machine's addresses"]);
    Client::v5(address, "c").ping();
}

#[test]
#[ignore = "slow"]
fn switch_to_tls_requires_valid_certificate_and_watches_it() {
    let address = free_address();
    let site = Site::start(&tcp("plain", address, ""));
    let mut plain = Client::v5(address, "plain");
    site.write("bad.pem", "no certificate");
    site.try_reload(&ssl(address, "certfile = 'bad.pem'")).printed(1, &["listener \"ssl:safe\"", "bad.pem"]);
    plain.ping();

    site.reload(&ssl(address, "certfile = 'server.pem'"));
    assert_eq!(plain.expect_closed(), ADMINISTRATIVE_ACTION);
    let port = address.port().to_string();
    assert_publish_delivered(&site.broker, &["-h", "127.0.0.1", "-p", &port, "--cafile", &site.dir.arg("ca.pem")]);
    assert_client_rejected(&["-h", "127.0.0.1", "-p", &port]);

    let mut fresh = primer_harness::certificates::Authority::new("fresh");
    let _paths = fresh.expired_server(&["localhost"]).write(site.dir.path(), "server");
    let http = Http::as_role(&site.broker, "viewer");
    http.poll_until_body_contains("alarms", &["listener ssl:safe: certificate", "server.pem has expired"]);
    site.reload("");
    primer_harness::eventually("the alarm is cleared", || !http.send("GET alarms").body.contains("ssl:safe"));
}

#[test]
fn tls_client_survives_new_certificate_but_not_stricter_auth() {
    const LISTENER_REMOVED: &str = "listener was removed or reconfigured";
    let address = free_address();
    let site = Site::start(&ssl(address, "certfile = 'server.pem'"));
    let mut watcher = site.client("watcher");
    watcher.subscribe("t", 1);
    let port = address.port().to_string();
    let authority = site.dir.arg("ca.pem");
    let words = ["pub", "-l", "-q", "1", "-t", "t", "-h", "127.0.0.1", "-p", &port, "--cafile", &authority];
    let mut publisher = peers::Running(primer_harness::cli::start(&words));
    let mut passes = |line: &str| {
        use std::io::Write;
        writeln!(publisher.0.stdin.as_mut().unwrap(), "{line}").unwrap();
        assert_eq!(watcher.recv().text(), line);
    };
    passes("before");
    std::fs::copy(site.dir.path().join("server.pem"), site.dir.path().join("other.pem")).unwrap();
    site.reload(&ssl(address, "certfile = 'other.pem'"));
    passes("after");
    assert!(!site.broker.stderr().contains(LISTENER_REMOVED));

    site.reload(&ssl(address, "certfile = 'other.pem'\ncafile = 'ca.pem'\nrequire_certificate = true"));
    let _line = site.broker.wait_for_line(LISTENER_REMOVED);
    assert_client_rejected(&words[6..]);
}

#[test]
fn requiring_passwords_disconnects_only_anonymous_clients() {
    let address = free_address();
    let config =
        |keys| format!("[access]\nusers = ['van:secret']\nallow_anonymous = true\n{}", tcp("a", address, keys));
    let site = Site::start(&config(""));
    let mut user = Client::v5_with(address, "user", |connect| connect.user("van").password(b"secret"));
    let mut anonymous = Client::v5(address, "anonymous");
    // This connection is accepted now, but sends its CONNECT only after the reload.
    let slow = Raw::connect(address);
    Client::v5(address, "behind-the-slow-one").ping();
    site.reload(&config("allow_anonymous = false"));
    assert_eq!(anonymous.expect_closed(), ADMINISTRATIVE_ACTION);
    assert!(Client::try_over(slow, &connect(Version::V5, "slow")).is_err());
    assert_eq!(refusal(address), Some(0x87));
    user.ping();

    site.reload(&config("allow_anonymous = false\nproxies = ['10.0.0.5']"));
    assert_eq!(user.expect_closed(), ADMINISTRATIVE_ACTION);
}

#[test]
fn lowered_listener_limit_counts_and_keeps_existing_clients() {
    let address = free_address();
    let site = Site::start(&tcp("a", address, ""));
    let mut clients = ["1", "2", "3"].map(|id| Client::v5(address, id));
    site.reload(&tcp("a", address, "max_connections = 2"));
    assert_eq!(refusal(address), None);
    clients.iter_mut().for_each(Client::ping);
    site.reload(&tcp("a", address, "max_connections = 10"));
    Client::v5(address, "4").ping();
}

#[test]
fn listener_opens_only_if_its_acl_loads() {
    let address = free_address();
    let site = Site::start("");
    let own = tcp("own", address, "acl_file = 'own.acl'");
    site.write("own.acl", "nonsense\n");
    site.try_reload(&own).printed(1, &["own.acl"]);
    assert!(!is_open(address));

    site.write("own.acl", "topic a\n");
    site.reload(&own);
    let mut client = Client::v5(address, "c");
    assert!(client.publish("a", "", 1) < 0x80);
    assert_eq!(client.publish("b", "", 1), 0x87);

    std::fs::remove_file(site.dir.path().join("own.acl")).unwrap();
    site.reload("");
    assert_eq!(client.expect_closed(), ADMINISTRATIVE_ACTION);
}

#[test]
fn adding_listener_acl_forces_clients_to_reconnect() {
    let address = free_address();
    let site = Site::start(&tcp("a", address, ""));
    let mut client = Client::v5(address, "c");
    site.write("own.acl", "topic a\n");
    site.reload(&tcp("a", address, "acl_file = 'own.acl'"));
    assert_eq!(client.expect_closed(), ADMINISTRATIVE_ACTION);
    assert_eq!(Client::v5(address, "c").publish("b", "", 1), 0x87);
}

#[test]
fn reload_adds_chmods_and_removes_unix_socket() {
    let site = Site::start("");
    let path = site.dir.path().join("s");
    for mode in [0o660, 0o600] {
        site.reload(&format!("[listeners.unix.local]\nbind = 's'\nmode = '0{mode:o}'\n"));
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, mode);
        assert!(UnixStream::connect(&path).is_ok());
    }
    site.reload("");
    assert!(!path.exists());
}

#[test]
fn reload_changes_websocket_path() {
    let address = free_address();
    let config = |path: &str| format!("[listeners.ws.web]\nbind = '{address}'\npath = '{path}'\n");
    let site = Site::start(&config("/old"));
    site.reload(&config("/new"));
    let status_of = |path: &str| {
        use std::io::{BufRead, Write};
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        let upgrade = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
                       Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: mqtt";
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n{upgrade}\r\n\r\n").unwrap();
        std::io::BufReader::new(stream).lines().next().unwrap().unwrap()
    };
    assert!(status_of("/new").contains("101"));
    assert!(status_of("/old").contains("404"));
}

/// Passes the test's listening socket to the broker as file descriptor 3.
const ACTIVATE: &str = "import os, sys\n\
    os.dup2(0, 3)\n\
    os.set_inheritable(3, True)\n\
    os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS='1', LISTEN_FDNAMES='tcp.given')\n\
    os.execv(sys.argv[1], sys.argv[1:])\n";

#[test]
#[ignore = "needs Python"]
fn activated_socket_keeps_serving_and_applies_new_options() {
    let dir = crate::transports::fixture::TestDir::new();
    let write = |config: &str| std::fs::write(dir.path().join("primer.toml"), config).unwrap();
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let given = socket.local_addr().unwrap();
    let added = free_address();
    let control = dir.arg("control.sock");
    let others = format!("[listeners.unix.control]\nbind = '{control}'\noperators = true\n")
        + &tcp("other", free_address(), "")
        + "[access]\nusers = ['van:secret']\nallow_anonymous = true\n";
    write(&format!("{others}[listeners.tcp.given]\n"));
    let mut command = peers::command("python3");
    command.args(["-c", ACTIVATE]).arg(primer_harness::program::command().get_program());
    command.args(["serve", "--no-http", "--config", &dir.arg("primer.toml")]);
    command.env_remove("PRIMER_BIN").stdin(std::os::fd::OwnedFd::from(socket)).stderr(std::process::Stdio::null());
    let _broker = peers::Running(command.spawn().expect("python3"));
    let mut client = Client::v5(given, "c");
    let reload = |config: &str| {
        write(config);
        crate::transports::fixture::run(&["reload", "--unix", &control])
    };

    reload(&format!("{others}[listeners.tcp.given]\n{}", tcp("added", added, ""))).printed(0, &["tcp.added"]);
    client.ping();
    Client::v5(given, "new").ping();
    reload(&format!("{others}[listeners.tcp.given]\nallow_anonymous = false\n")).printed(0, &[]);
    assert_eq!(client.expect_closed(), ADMINISTRATIVE_ACTION);
    // Without its table, the socket would accept everyone.
    reload(&others).printed(1, &["socket-activated listener \"tcp:given\""]);
    assert_eq!(refusal(given), Some(0x87));
}
