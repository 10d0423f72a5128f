//! PostgreSQL as a sink: a COPY for each batch, and each message exactly once.
//!
//! Each row has the [identifier](super::id) of its message, under a unique index. A batch that comes again after a
//! crash breaks that index, and so fails as a whole. It is then copied into a temporary table, from which only the
//! missing rows are inserted. The usual batch thus pays nothing for the promise but the index.

use std::{error::Error as _, pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::SinkExt;
use primer::Delivery;
use primer_dial::{Link, Server, Tls};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    task::AbortHandle,
};
use tokio_postgres::{
    Client, Config, Error, NoTls,
    config::SslMode,
    error::{DbError, SqlState},
    types::Type,
};

use super::{Refusal, Sink, Target, Verdict, Write, rows, unverified::Unverified};
use crate::{
    columns::{Source, Table, quoted},
    endpoint::{Database, Remote},
    greeting,
};

/// The message SSLRequest (PostgreSQL manual, "Message Formats").
const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xD2, 0x16, 0x2F];

/// A commit has to be on the disk before a message leaves the outbox, whatever the server's default is.
const ASK_FOR_DURABILITY: &str =
    "SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";

const HAS_TABLE: &str = "SELECT to_regclass($1) IS NOT NULL";
const HAS_ROW_SECURITY: &str = "SELECT row_security_active($1)";
const HAS_TIMESCALE: &str = "SELECT EXISTS (SELECT FROM pg_extension WHERE extname = 'timescaledb')";

/// Returns the key of a unique index of the table `$1` that keeps a message from being stored twice. It has the column
/// `$2` for the identifier. Each further column has the same value each time: the bridge fills it (`$3`), and never
/// with null, by its source (`$4`) or by a constraint.
const FIND_KEY: &str = "
    SELECT string_agg(quote_ident(a.attname), ', ')
    FROM pg_index i
    JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])
    WHERE i.indrelid = to_regclass($1) AND i.indisunique AND i.indisvalid AND i.indpred IS NULL AND i.indexprs IS NULL
    GROUP BY i.indexrelid
    HAVING bool_or(a.attname = $2 AND a.atttypid::regtype IN ('uuid', 'text', 'varchar'))
        AND bool_and(a.attname = ANY ($3) AND (a.attname = ANY ($4) OR a.attnotnull))
    ORDER BY count(*) LIMIT 1";

/// Classes of SQLSTATE that a single row causes: a wrong value, a constraint, a check option, a value that is too
/// large, and an exception in a trigger (PostgreSQL manual, "Error Codes").
const CLASSES_OF_ROWS: [&str; 5] = ["22", "23", "44", "54", "P0"];

/// Functions of the server that refuse a single row with any SQLSTATE: RAISE in a trigger, and row-level security.
const ROUTINES_OF_ROWS: [&str; 2] = ["exec_stmt_raise", "ExecWithCheckOptions"];

pub(super) struct Postgres {
    client: Client,
    /// Task that moves the bytes. It would outlive the client while a dead server owes an answer.
    driver: AbortHandle,
    /// Quoted name of the table.
    table: String,
    /// Quoted names of the columns, with commas.
    columns: String,
    /// Columns of the unique index, in the same form.
    key: String,
    /// True if policies apply to the rows. Such a table takes no COPY.
    has_row_security: bool,
}

impl Postgres {
    pub(super) async fn open(target: &Target, database: &Database) -> Result<Self, String> {
        let mut config = Config::new();
        // The stream has TLS already, if it is to have any.
        config.user(&database.username).dbname(&database.name).application_name("primer").ssl_mode(SslMode::Disable);
        if let Some(password) = greeting::password(&target.plan).await?.or_else(|| database.password.clone()) {
            config.password(password);
        }
        let stream = dial(target, database).await?;
        let (client, driver) = config.connect_raw(stream, NoTls).await.map_err(|error| words(&error))?;
        let table = &target.plan.table;
        let mut sink = Self {
            client,
            driver: primer::system::spawn(driver).abort_handle(),
            table: table.sql_name.clone(),
            columns: table.columns.iter().map(|column| quoted(&column.name)).collect::<Vec<_>>().join(", "),
            key: String::new(),
            has_row_security: false,
        };
        let key = sink.prepare(table).await.map_err(|error| words(&error))?;
        sink.key = key.ok_or_else(|| advice_for_key(table))?;
        // Missing columns and rights show now, and not only after the first crash.
        sink.insert_missing(Bytes::new()).await.map_err(|error| words(&error))?;
        Ok(sink)
    }

    /// Creates the table if there is none. Returns the key that keeps a message from being stored twice.
    async fn prepare(&mut self, table: &Table) -> Result<Option<String>, Error> {
        self.client.batch_execute(ASK_FOR_DURABILITY).await?;
        // IF NOT EXISTS alone would need the right to create tables.
        let name = (&table.sql_name as _, Type::TEXT);
        let found = self.client.query_typed_one(HAS_TABLE, std::slice::from_ref(&name)).await?;
        if !found.try_get::<_, bool>(0)? {
            let has_timescale = self.client.query_typed_one(HAS_TIMESCALE, &[]).await?.try_get(0)?;
            self.client.batch_execute(&create_table(table, has_timescale)).await?;
        }
        let policies = self.client.query_typed_one(HAS_ROW_SECURITY, std::slice::from_ref(&name)).await?;
        self.has_row_security = policies.try_get(0)?;
        let id = (&table.columns[0].name as _, Type::TEXT);
        let filled: Vec<&str> = table.columns.iter().map(|column| column.name.as_str()).collect();
        let never_null: Vec<&str> = id_and_time(table).collect();
        let parameters = [name, id, (&filled as _, Type::TEXT_ARRAY), (&never_null as _, Type::TEXT_ARRAY)];
        self.client.query_typed_opt(FIND_KEY, &parameters).await?.map(|row| row.try_get(0)).transpose()
    }

    async fn store(&self, rows: Bytes) -> Result<(), Error> {
        if self.has_row_security {
            return self.insert_missing(rows).await;
        }
        match self.copy(&self.table, rows.clone()).await {
            Err(error) if error.code() == Some(&SqlState::UNIQUE_VIOLATION) => self.insert_missing(rows).await,
            other => other,
        }
    }

    async fn copy(&self, table: &str, rows: Bytes) -> Result<(), Error> {
        let statement = format!("COPY {table} ({}) FROM STDIN", self.columns);
        let mut input = pin!(self.client.copy_in(&statement).await?);
        input.send(rows).await?;
        input.finish().await.map(drop)
    }

    async fn insert_missing(&self, rows: Bytes) -> Result<(), Error> {
        let Self { client, table, columns, key, .. } = self;
        let steps = async {
            let like_table = format!("SELECT {columns} FROM {table} WITH NO DATA");
            client
                .batch_execute(&format!("BEGIN; CREATE TEMP TABLE primer_batch ON COMMIT DROP AS {like_table}"))
                .await?;
            self.copy("pg_temp.primer_batch", rows).await?;
            let insert = format!("INSERT INTO {table} ({columns}) SELECT {columns} FROM pg_temp.primer_batch");
            client.batch_execute(&format!("{insert} ON CONFLICT ({key}) DO NOTHING; COMMIT")).await
        };
        let result = steps.await;
        if result.is_err() {
            client.batch_execute("ROLLBACK").await?;
        }
        result
    }

    /// Stores rows. A database closes idle connections, and so a closed one is opened again first.
    async fn write_rows(mut self: Box<Self>, target: &Target, rows: Bytes) -> Result<(Box<dyn Sink>, Verdict), String> {
        if self.client.is_closed()
            && let Remote::Postgres(database) = &target.endpoint().remote
        {
            *self = Self::open(target, database).await?;
        }
        let verdict = match self.store(rows).await {
            Ok(()) => Verdict::Accepted,
            Err(error) => verdict_of(error.as_db_error().ok_or_else(|| words(&error))?),
        };
        Ok((self, verdict))
    }
}

impl Sink for Postgres {
    fn write(self: Box<Self>, target: Target, batch: &[Delivery]) -> Write {
        match rows::encode(&target.plan, batch) {
            Ok(rows) => {
                Write::new(rows.len(), async move { target.in_time(self.write_rows(&target, rows.into())).await })
            }
            Err(error) => {
                let summary = "a column needs a field of JSON, and the payload is no JSON".to_owned();
                let refusal = Refusal { reason: "no_json".to_owned(), summary, detail: error.to_string() };
                Write::new(0, async move { Ok((self as Box<dyn Sink>, Verdict::Refused(refusal))) })
            }
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Opens a stream, and asks for TLS unless it is disabled.
async fn dial(target: &Target, database: &Database) -> Result<Link, String> {
    let server = &target.endpoint().server;
    let plain = Server { tls: Tls { is_off: true, ..Tls::default() }, ..server.clone() };
    let mut stream = (target.dialer)(plain).await?;
    let Some(config) = greeting::tls_config(server).await? else { return Ok(Unverified::wrap(stream)) };
    let answer = async {
        stream.write_all(&TLS_REQUEST).await?;
        stream.read_u8().await
    };
    match answer.await.map_err(|error| format!("the database has not answered: {error}"))? {
        b'S' => {
            let wrapped = primer_dial::tls::wrap(&config, server, stream).await;
            let stream = wrapped.map_err(|error| greeting::in_keys(&error.to_string()))?;
            Ok(if server.tls.is_unverified { Unverified::wrap(stream) } else { stream })
        }
        b'N' if database.requires_tls => Err("the database has no TLS: turn `ssl` on there, or see sslmode".to_owned()),
        b'N' => Ok(Unverified::wrap(stream)),
        _ => Err("this port does not speak the protocol of PostgreSQL".to_owned()),
    }
}

/// Returns the names of the columns for the identifier and the time.
fn id_and_time(table: &Table) -> impl Iterator<Item = &str> {
    let columns = table.columns.iter().filter(|column| matches!(column.source, Source::Id | Source::Time));
    columns.map(|column| column.name.as_str())
}

/// The identifier alone also catches a message that has reached this broker twice, at two times. But a table can
/// become a hypertable only with the time in its key.
fn create_table(table: &Table, has_timescale: bool) -> String {
    let columns = table.columns.iter().map(|column| format!("{} {}", quoted(&column.name), column.sql_type));
    let columns = columns.collect::<Vec<_>>().join(", ");
    let key = id_and_time(table).take(if has_timescale { usize::MAX } else { 1 });
    let key = key.map(quoted).collect::<Vec<_>>().join(", ");
    format!("CREATE TABLE IF NOT EXISTS {} ({columns}, PRIMARY KEY ({key}))", table.sql_name)
}

fn advice_for_key(table: &Table) -> String {
    let name = &table.sql_name;
    let id = quoted(&table.columns[0].name);
    format!(
        "the table needs a column {id} of the type uuid with a unique index, so that no message is stored twice: \
         ALTER TABLE {name} ADD COLUMN IF NOT EXISTS {id} uuid; CREATE UNIQUE INDEX ON {name} ({id}). The index may \
         also have columns that the bridge fills, such as the time. If {id} has another use, give `columns` another \
         one with the source \"id\""
    )
}

fn verdict_of(error: &DbError) -> Verdict {
    let code = error.code().code();
    let reason = format!("sql_{code}");
    let detail = [Some(error.message()), error.detail()].into_iter().flatten().collect::<Vec<_>>().join("; ");
    let is_of_row = CLASSES_OF_ROWS.iter().any(|class| code.starts_with(class))
        || error.routine().is_some_and(|routine| ROUTINES_OF_ROWS.contains(&routine));
    if is_of_row {
        return Verdict::Refused(Refusal { reason, summary: format!("the database refuses the row ({code})"), detail });
    }
    let summary = format!("the database answers: {} ({code})", error.message());
    Verdict::Postponed(
        Refusal { reason, summary, detail: error.detail().unwrap_or_default().to_owned() },
        Duration::ZERO,
    )
}

fn words(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(said), _) if *said.code() == SqlState::UNDEFINED_COLUMN => {
            format!("the database answers: {}; add it, or list the columns of your table in `columns`", said.message())
        }
        (Some(said), _) => format!("the database answers: {} ({})", said.message(), said.code().code()),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}
