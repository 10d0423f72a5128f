//! A mock HTTP service on a real socket, whose responses a test can change at any time.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, MutexGuard},
    thread,
};

/// How the service handles each request.
#[derive(Debug, Clone)]
pub(crate) enum Reply {
    /// Responds with a status and a body.
    With(u16, String),
    /// Never responds, and keeps the connection open.
    Silence,
    /// Closes the connection.
    Hangup,
}

#[derive(Debug)]
struct Script {
    reply: Reply,
    /// Head and body of each request.
    requests: Vec<(String, String)>,
    connections: usize,
    /// The first this many connections no longer get responses.
    blackholed: usize,
    is_stopped: bool,
}

/// A running service. Dropping it closes the port.
pub(crate) struct Service {
    address: SocketAddr,
    script: Arc<Mutex<Script>>,
    acceptor: Option<thread::JoinHandle<()>>,
}

impl Service {
    pub(crate) fn start(reply: Reply) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let script = Arc::new(Mutex::new(Script {
            reply,
            requests: Vec::new(),
            connections: 0,
            blackholed: 0,
            is_stopped: false,
        }));
        let shared = Arc::clone(&script);
        let acceptor = thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !lock(&shared).is_stopped) {
                let number = lock(&shared).connections;
                lock(&shared).connections += 1;
                let script = Arc::clone(&shared);
                thread::spawn(move || serve(&stream, number, &script));
            }
        });
        Self { address, script, acceptor: Some(acceptor) }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}/auth?key=in-the-query", self.address)
    }

    pub(crate) fn set(&self, reply: Reply) {
        lock(&self.script).reply = reply;
    }

    /// Silently kills the open connections, like a router that has dropped their state.
    pub(crate) fn blackhole_open_connections(&self) {
        let mut script = lock(&self.script);
        script.blackholed = script.connections;
    }

    pub(crate) fn requests(&self) -> Vec<(String, String)> {
        lock(&self.script).requests.clone()
    }

    pub(crate) fn connections(&self) -> usize {
        lock(&self.script).connections
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.set(Reply::Hangup);
        lock(&self.script).is_stopped = true;
        if TcpStream::connect(self.address).is_ok() {
            self.acceptor.take().map(thread::JoinHandle::join);
        }
    }
}

fn lock(script: &Mutex<Script>) -> MutexGuard<'_, Script> {
    script.lock().expect("no thread has panicked")
}

/// Serves requests until the connection closes.
fn serve(mut stream: &TcpStream, number: usize, script: &Mutex<Script>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let head: Vec<String> =
            (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        head.first()?;
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body).ok()?;
        let is_forgotten = number < lock(script).blackholed;
        let reply = if is_forgotten { Reply::Silence } else { lock(script).reply.clone() };
        lock(script).requests.push((head.join("\n"), String::from_utf8(body).ok()?));
        match reply {
            Reply::With(status, body) => {
                let answer = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                stream.write_all(answer.as_bytes()).ok()?;
            }
            Reply::Silence => {}
            Reply::Hangup => return None,
        }
    }
}
