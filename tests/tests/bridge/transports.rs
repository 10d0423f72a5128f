//! Tests TLS, WebSocket, proxies, and credentials that change while the broker is running.

use std::{
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    sync::mpsc,
    thread,
};

use primer_harness::{
    Broker, ScratchDir, TIMEOUT,
    certificates::{self, Authority},
    port::free_port,
};

use crate::bridge::fixture::{Edge, expect_numbers, publish_numbers, reader};

const OUT: &str = "out = [{ topic = \"a/#\" }]";

fn start_remote(files: &ScratchDir, config: &str) -> Broker {
    Broker::with_args(&["--config", &certificates::write(files, "far.toml", config).display().to_string()])
}

#[test]
#[ignore = "slow"]
fn renewed_certificate_is_used_on_next_tls_or_wss_attempt() {
    for (scheme, kind, path) in [("mqtts", "ssl", ""), ("wss", "wss", "/mqtt")] {
        let files = ScratchDir::new("edge");
        let mut authority = Authority::new("fleet");
        let port = free_port();
        let _path = certificates::write(&files, "ca.crt", &authority.certificate_pem);
        let _paths = authority.server(&["localhost"]).write(&files, "far");
        let _paths = authority.expired_client("van").write(&files, "van");
        let tls = |name| format!("cafile = \"ca.crt\"\ncertfile = \"{name}.pem\"\nkeyfile = \"{name}.key\"");
        let listener = format!("[listeners.{kind}.vans]\nbind = \"127.0.0.1:{port}\"\nrequire_certificate = true");
        let far = start_remote(&files, &format!("[access]\nallow_anonymous = true\n{listener}\n{}", tls("far")));
        let edge =
            Edge::start(files, &format!("address = \"{scheme}://localhost:{port}{path}\"\n{}\n{OUT}", tls("van")));
        let mut there = reader(far.addr(), "a/#");
        publish_numbers(edge.addr(), "a/1", 0..2_000, 1);
        edge.await_error("certificate");
        let _paths = authority.client("van", None).write(&edge.files, "van");
        expect_numbers(&mut there, "a/1", 0..2_000);
    }
}

#[test]
fn updated_password_file_is_used_on_next_attempt() {
    let files = ScratchDir::new("edge");
    let far = start_remote(&files, "[access]\nallow_anonymous = true\nusers = [\"van:second\"]");
    fs::write(files.join("van.password"), "first\n").expect("a file");
    let login = "username = \"van\"\npassword_file = \"van.password\"";
    let edge = Edge::start(files, &format!("address = \"mqtt://{}\"\n{login}\n{OUT}", far.addr()));
    edge.await_error("rejected the connection");
    fs::write(edge.files.join("van.password"), "second\n").expect("a file");
    edge.await_status("state", "connected");
}

/// Reads a proxy request and grants it. Returns the request as a string.
fn grant(stream: &mut TcpStream, is_socks: bool) -> io::Result<String> {
    if !is_socks {
        let head: Vec<String> =
            BufReader::new(&*stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        return stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").map(|()| head.join("\n"));
    }
    let mut bytes = [0; 300];
    let _methods = stream.read(&mut bytes)?;
    stream.write_all(&[5, 0])?;
    let len = stream.read(&mut bytes)?;
    stream.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).map(|()| String::from_utf8_lossy(&bytes[..len]).into_owned())
}

#[test]
fn proxy_resolves_host_and_tunnels_bridge() {
    for (proxy, asked) in [("http://van:secret@", "Basic dmFuOnNlY3JldA=="), ("socks5h://", "office.invalid")] {
        let far = Broker::start();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let address = listener.local_addr().expect("an address");
        let target = far.addr();
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || -> io::Result<()> {
            let mut near = listener.accept()?.0;
            let mut far = TcpStream::connect(target)?;
            sender.send(grant(&mut near, proxy.starts_with("socks"))?).expect("the test is still receiving");
            let mut from = far.try_clone()?;
            let mut to = near.try_clone()?;
            thread::spawn(move || io::copy(&mut from, &mut to));
            io::copy(&mut near, &mut far).and(far.shutdown(Shutdown::Both))
        });
        let keys = format!("address = \"mqtt://office.invalid\"\nproxy = \"{proxy}{address}\"\n{OUT}");
        let edge = Edge::start(ScratchDir::new("edge"), &keys);
        let mut there = reader(far.addr(), "a/#");
        publish_numbers(edge.addr(), "a/1", 0..10, 1);
        expect_numbers(&mut there, "a/1", 0..10);
        let request = receiver.recv_timeout(TIMEOUT).expect("a request");
        assert!(request.contains("office.invalid") && request.contains(asked), "{request}");
    }
}
