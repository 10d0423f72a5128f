//! A PostgreSQL server for one test, with TLS and SCRAM.

use std::{
    fs,
    os::unix::{
        fs::{MetadataExt, PermissionsExt, chown},
        process::CommandExt,
    },
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use primer_harness::{ScratchDir, certificates::Authority, eventually, peers, port::free_port};

/// The `primer` user's password, plain and URL-encoded.
const PASSWORD: &str = "p@ss/word";
const ENCODED_PASSWORD: &str = "p%40ss%2Fword";

/// The `nobody` user, since PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// Timeout for startup or for draining a backlog, allowing for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Database {
    pub(crate) files: ScratchDir,
    port: u16,
    server: Option<Child>,
    pooler: Option<peers::Running>,
}

impl Database {
    /// Starts a server with a new database. Its CA certificate is `ca.pem`.
    pub(crate) fn start() -> Self {
        let mut database = Self { files: ScratchDir::new("postgres"), port: free_port(), server: None, pooler: None };
        let files = &database.files;
        let mut authority = Authority::new("database");
        let issued = authority.server(&["localhost"]);
        files.write("ca.pem", &authority.certificate_pem);
        files.write("server.pem", &issued.certificate_pem);
        files.write("server.key", &issued.key_pem);
        files.write("password", PASSWORD);
        fs::set_permissions(files.join("server.key"), fs::Permissions::from_mode(0o600)).expect("our file");
        for name in ["", "server.pem", "server.key", "password"].into_iter().filter(|_| is_root()) {
            chown(files.join(name), Some(NOBODY), None).expect("our file");
        }
        let options = "-D data -U primer -A scram-sha-256 --pwfile password -E UTF8 --no-locale --no-sync";
        let output = database.program("initdb").args(options.split(' ')).output().expect("initdb runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        database.start_again();
        database
    }

    fn program(&self, name: &str) -> Command {
        let mut command = peers::postgres(name);
        command.current_dir(&self.files);
        if is_root() {
            command.uid(NOBODY);
        }
        command
    }

    /// Starts the server and waits for recovery. Its default setting loses commits in a crash, so the bridge must
    /// request stronger durability.
    pub(crate) fn start_again(&mut self) {
        let settings = "-c ssl=on -c ssl_cert_file=../server.pem -c ssl_key_file=../server.key -c shared_buffers=32MB \
                        -c synchronous_commit=off -c unix_socket_directories= -c dynamic_shared_memory_type=mmap";
        let started = Instant::now();
        while self.try_query("SELECT 1").is_err() {
            assert!(started.elapsed() < TIMEOUT, "the database failed to start: {}", self.log());
            // The server refuses to start while a process from the previous one is still exiting.
            if self.server.as_mut().is_none_or(|server| server.try_wait().is_ok_and(|end| end.is_some())) {
                let log = fs::File::options().create(true).append(true).open(self.files.join("log")).expect("a file");
                let mut command = self.program("postgres");
                command.args(["-D", "data", "-p", &self.port.to_string()]).args(settings.split_whitespace());
                self.server = Some(command.stderr(log).spawn().expect("postgres starts"));
            }
            std::thread::sleep(Duration::from_millis(30));
        }
    }

    /// Starts PgBouncer, which resets the connection after each transaction. Returns its address.
    pub(crate) fn start_pooler(&mut self) -> String {
        let port = free_port();
        let settings = format!(
            "[databases]\npostgres = host=127.0.0.1 port={} user=primer password={PASSWORD}\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n\
             pool_mode = transaction\nserver_reset_query_always = 1\n",
            self.port
        );
        self.files.write("pooler.ini", settings);
        let mut command = self.program("pgbouncer");
        self.pooler =
            Some(peers::Running(command.arg("pooler.ini").stderr(Stdio::null()).spawn().expect("pgbouncer starts")));
        eventually("PgBouncer listens", || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok());
        format!("postgres://primer@127.0.0.1:{port}/postgres")
    }

    /// Kills all of the server's processes with SIGKILL.
    pub(crate) fn kill9(&mut self) {
        let Some(mut server) = self.server.take() else { return };
        let pid = server.id().to_string();
        let signal = |name: &str, pids: &str| {
            let script = format!("kill -{name} {pids}");
            Command::new("sh").args(["-c", &script]).stderr(Stdio::null()).status().expect("sh runs");
        };
        signal("STOP", &pid);
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
        signal("KILL", &format!("{pid} {children}"));
        server.wait().expect("failed to wait for the server to exit");
    }

    pub(crate) fn address(&self) -> String {
        format!("postgres://primer:{ENCODED_PASSWORD}@localhost:{}/postgres", self.port)
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.files.join("log")).unwrap_or_default()
    }

    fn try_query(&self, sql: &str) -> Result<String, String> {
        let mut psql = peers::postgres("psql");
        let output = psql.args(["-XAtq", "-c", sql, &self.address()]).env("PGTZ", "UTC").output().expect("psql runs");
        let text = |bytes| String::from_utf8_lossy(bytes).trim_end().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    /// Returns a query's rows, one per line, with columns separated by `|`.
    #[track_caller]
    pub(crate) fn query(&self, sql: &str) -> String {
        self.try_query(sql).expect(sql)
    }

    /// Waits until a table has at least `least` rows, and returns the count.
    #[track_caller]
    pub(crate) fn await_rows(&self, table: &str, least: u32) -> u32 {
        let started = Instant::now();
        loop {
            let count = self.try_query(&format!("SELECT count(*) FROM {table}"));
            match count.as_ref().map(|count| count.parse().expect("a number")) {
                Ok(count) if count >= least => return count,
                _ => assert!(started.elapsed() < TIMEOUT, "got {count:?} of {least} rows: {}", self.log()),
            }
        }
    }

    /// Checks that the default table contains each number below `count` exactly once.
    #[track_caller]
    pub(crate) fn expect_each_once(&self, count: u32) {
        let found = self.query("SELECT count(*), count(DISTINCT payload::int), max(payload::int) FROM messages");
        assert_eq!(found, format!("{count}|{count}|{}", count - 1));
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.kill9();
    }
}

fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0)
}
