//! PostgreSQL as a sink: a transaction for each batch, and each message exactly once.
//!
//! Each row has the [identifier](super::id) of its message, under a unique index. The usual batch is one COPY. A bad
//! row makes it fail as a whole, and so does a row that comes again after a crash. The rows are then inserted one by
//! one, each behind a savepoint, which leaves out exactly the bad and the repeated ones.
//!
//! Nothing outlives a transaction, neither a setting nor a prepared statement, because a pooler such as PgBouncer may
//! give each transaction another connection.

use std::{collections::BTreeMap, error::Error as _, pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::{SinkExt, future::join_all};
use primer_diagnostic::Diagnostic;
use primer_dial::{Link, Server, Tls};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    task::AbortHandle,
};
use tokio_postgres::{
    Client, Config, Error, NoTls,
    config::SslMode,
    error::{DbError, ErrorPosition, SqlState},
    types::Type,
};

use super::{
    Sink, Target, Verdict, Write,
    rows::{self, Kind, Row},
    unverified_tls::Unverified,
};
use crate::{
    columns::{Source, Table, quoted},
    endpoint::{Database, Remote},
    handshake,
    triage::{Attempt, Rejection, RejectionKind},
};

/// The message SSLRequest (PostgreSQL manual, "Message Formats").
const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xD2, 0x16, 0x2F];

/// A commit has to be on the disk before a message leaves the outbox, whatever the server's default is. A deferred
/// constraint would fail the commit, and not the row.
const BEGIN: &str = "BEGIN; SET CONSTRAINTS ALL IMMEDIATE;
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'";

/// Number of single rows that are sent without a wait for an answer.
const PIPELINED_ROWS: usize = 256;

/// Returns the name and the type of each column of the table `$1`. A domain counts as its base type.
const LIST_TYPES: &str = "
    SELECT a.attname::text, coalesce(nullif(t.typbasetype, 0), t.oid)::regtype::text
    FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid WHERE a.attrelid = to_regclass($1)";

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

/// Classes of SQLSTATE that no row causes: the connection, the state of a transaction, a conflict with another one, a
/// lack of resources, a lock, an operator, and the system. Extensions report bad values as internal errors too.
const CLASSES_OF_SERVERS: [&str; 7] = ["08", "25", "40", "53", "55", "57", "58"];

/// Functions of the server that refuse a single row with any SQLSTATE: RAISE in a trigger, and row-level security.
const ROUTINES_OF_ROWS: [&str; 2] = ["exec_stmt_raise", "ExecWithCheckOptions"];

pub(super) struct Postgres {
    client: Client,
    /// Task that moves the bytes. It would outlive the client while a dead server owes an answer.
    driver: AbortHandle,
    /// Kind of each column.
    kinds: Vec<Kind>,
    /// Table and columns, as they follow INSERT INTO.
    destination: String,
    /// Clause of an INSERT for a row whose key is in the table.
    on_conflict: String,
    /// False for an upsert, and if policies apply to the rows.
    can_copy: bool,
}

/// Rows of a batch, each with the index of its message.
type Rows = [(usize, Row)];

impl Postgres {
    pub(super) async fn open(target: &Target, database: &Database) -> Result<Self, Diagnostic> {
        let mut config = Config::new();
        // The stream has TLS already, if it is to have any.
        config.user(&database.username).dbname(&database.name).application_name("primer").ssl_mode(SslMode::Disable);
        if let Some(password) = handshake::password(&target.plan).await?.or_else(|| database.password.clone()) {
            config.password(password);
        }
        let stream = dial(target, database).await?;
        let (client, driver) = config.connect_raw(stream, NoTls).await.map_err(|error| words(&error))?;
        let table = &target.plan.table;
        let columns = list(table.columns.iter().map(|column| column.name.as_str()));
        let mut sink = Self {
            client,
            driver: primer::internal::system::spawn(driver).abort_handle(),
            kinds: Vec::new(),
            destination: format!("{} AS stored ({columns})", table.sql_name),
            on_conflict: String::new(),
            can_copy: false,
        };
        let key = sink.prepare(table).await.map_err(|error| words(&error))?;
        sink.on_conflict = match table.upsert_key.is_empty() {
            true => format!("ON CONFLICT ({}) DO NOTHING", key.ok_or_else(|| advice_for_key(table))?),
            false => upsert_clause(table),
        };
        // Missing columns and rights show now, and not only after the first crash.
        sink.insert_nothing().await.map_err(|error| words(&error))?;
        Ok(sink)
    }

    /// Creates the table if there is none. Returns the key that keeps a message from being stored twice.
    async fn prepare(&mut self, table: &Table) -> Result<Option<String>, Error> {
        // IF NOT EXISTS alone would need the right to create tables.
        let name = (&table.sql_name as _, Type::TEXT);
        let found = self.client.query_typed_one(HAS_TABLE, std::slice::from_ref(&name)).await?;
        if !found.try_get::<_, bool>(0)? {
            let has_timescale = self.client.query_typed_one(HAS_TIMESCALE, &[]).await?.try_get(0)?;
            self.client.batch_execute(&create_table(table, has_timescale)).await?;
        }
        let policies = self.client.query_typed_one(HAS_ROW_SECURITY, std::slice::from_ref(&name)).await?;
        self.can_copy = table.upsert_key.is_empty() && !policies.try_get::<_, bool>(0)?;
        let mut kinds = BTreeMap::<String, Kind>::new();
        for column in self.client.query_typed(LIST_TYPES, std::slice::from_ref(&name)).await? {
            kinds.insert(column.try_get(0)?, Kind::of(column.try_get(1)?));
        }
        self.kinds = table.columns.iter().map(|one| kinds.get(&one.name).copied().unwrap_or(Kind::Other)).collect();
        let id = (&table.columns[0].name as _, Type::TEXT);
        let filled: Vec<&str> = table.columns.iter().map(|column| column.name.as_str()).collect();
        let never_null: Vec<&str> = id_and_time(table).collect();
        let parameters = [name, id, (&filled as _, Type::TEXT_ARRAY), (&never_null as _, Type::TEXT_ARRAY)];
        self.client.query_typed_opt(FIND_KEY, &parameters).await?.map(|row| row.try_get(0)).transpose()
    }

    fn insert(&self, source: &str) -> String {
        format!("INSERT INTO {} {source} {}", self.destination, self.on_conflict)
    }

    /// Fails if the table takes no row at all.
    async fn insert_nothing(&self) -> Result<(), Error> {
        let nulls = vec!["NULL"; self.kinds.len()].join(", ");
        self.client.batch_execute(&self.insert(&format!("SELECT {nulls} WHERE false"))).await
    }

    /// Stores all rows that the database takes. Returns the refusals of the others.
    async fn store(&self, table: &Table, rows: &Rows) -> Result<Vec<(usize, Rejection)>, Error> {
        match self.in_transaction(self.store_together(table, rows)).await {
            Ok(()) => Ok(Vec::new()),
            Err(error) if error.as_db_error().is_none_or(is_of_server) => Err(error),
            Err(_) => {
                self.insert_nothing().await?;
                self.in_transaction(self.store_each(rows)).await
            }
        }
    }

    async fn in_transaction<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        self.client.batch_execute(BEGIN).await?;
        let result = work.await;
        self.client.batch_execute(if result.is_ok() { "COMMIT" } else { "ROLLBACK" }).await?;
        result
    }

    async fn store_together(&self, table: &Table, rows: &Rows) -> Result<(), Error> {
        if !self.can_copy {
            let values = Vec::from_iter(last_of_each_key(table, rows).map(rows::literals)).join(",");
            return self.client.batch_execute(&self.insert(&format!("VALUES {values}"))).await;
        }
        let columns = list(table.columns.iter().map(|column| column.name.as_str()));
        let statement = format!("COPY {} ({columns}) FROM STDIN", table.sql_name);
        let mut input = pin!(self.client.copy_in(&statement).await?);
        input.send(Bytes::from(rows::copy_text(rows.iter().map(|(_, row)| row)))).await?;
        input.finish().await.map(drop)
    }

    /// Inserts the rows one by one. Returns the refusals, or an error that is not the fault of a row.
    async fn store_each(&self, rows: &Rows) -> Result<Vec<(usize, Rejection)>, Error> {
        // Each statement first undoes the one before it, if that has failed. So none has to wait for an answer.
        let insert = |(_, row): &(usize, Row)| {
            let insert = self.insert(&format!("VALUES {}", rows::literals(row)));
            let statements = format!("ROLLBACK TO one_row; {insert}; RELEASE one_row; SAVEPOINT one_row");
            async move { self.client.batch_execute(&statements).await }
        };
        self.client.batch_execute("SAVEPOINT one_row").await?;
        let mut refusals = Vec::new();
        for some in rows.chunks(PIPELINED_ROWS) {
            let results = join_all(some.iter().map(insert)).await;
            for ((index, _), result) in some.iter().zip(results) {
                let Err(error) = result else { continue };
                let Some(said) = error.as_db_error().filter(|said| !is_of_server(said)) else { return Err(error) };
                refusals.push((*index, refusal_of_row(said)));
            }
        }
        self.client.batch_execute("ROLLBACK TO one_row").await?;
        Ok(refusals)
    }

    /// Stores rows. A database closes idle connections, and so a closed one is opened again first.
    async fn write_rows(&mut self, target: &Target, rows: &Rows) -> Result<Verdict, Diagnostic> {
        if rows.is_empty() {
            return Ok(Verdict::Accepted { except: Vec::new() });
        }
        if self.client.is_closed()
            && let Remote::Postgres(database) = &target.endpoint().remote
        {
            *self = Self::open(target, database).await?;
        }
        match self.store(&target.plan.table, rows).await {
            Ok(except) => Ok(Verdict::Accepted { except }),
            Err(error) => error.as_db_error().map(postponement).ok_or_else(|| words(&error)),
        }
    }
}

impl Sink for Postgres {
    fn write(mut self: Box<Self>, target: Target, batch: &[Attempt]) -> Write {
        let mut rows = Vec::with_capacity(batch.len());
        let mut unfit = Vec::new();
        for (index, delivery) in batch.iter().enumerate() {
            match rows::row(&target.plan, &self.kinds, delivery) {
                Ok(row) => rows.push((index, row)),
                Err(refusal) => unfit.push((index, refusal)),
            }
        }
        if !target.plan.table.upsert_key.is_empty() {
            // Live messages and dead letters can share a batch with older or newer ones.
            rows.sort_by_key(|(index, _)| batch[*index].time_unix_ms());
        }
        let bytes = rows.iter().flat_map(|(_, row)| row).flatten().map(|value| value.len() + 1).sum();
        Write::new(bytes, async move {
            let mut verdict = target.in_time(self.write_rows(&target, &rows)).await?;
            if let Verdict::Accepted { except } = &mut verdict {
                except.append(&mut unfit);
            }
            Ok((self as Box<dyn Sink>, verdict))
        })
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Opens a stream, and asks for TLS unless it is disabled.
async fn dial(target: &Target, database: &Database) -> Result<Link, Diagnostic> {
    let server = &target.endpoint().server;
    let plain = Server { tls: Tls { is_off: true, ..Tls::default() }, ..server.clone() };
    let mut stream = (target.dialer)(plain).await?;
    let Some(config) = handshake::tls_config(server).await? else { return Ok(Unverified::wrap(stream)) };
    let answer = async {
        stream.write_all(&TLS_REQUEST).await?;
        stream.read_u8().await
    };
    match answer.await.map_err(|error| format!("failed to negotiate TLS with the database: {error}"))? {
        b'S' => {
            let wrapped = primer_dial::tls::wrap(&config, server, stream).await;
            let stream = wrapped.map_err(handshake::in_keys)?;
            Ok(if server.tls.is_unverified { Unverified::wrap(stream) } else { stream })
        }
        b'N' if database.requires_tls => Err(Diagnostic::new("database server does not support TLS")
            .with_hint("enable `ssl` on the server, or change `sslmode` in the URL")),
        b'N' => Ok(Unverified::wrap(stream)),
        _ => Err("remote is not a PostgreSQL server".into()),
    }
}

/// Returns the names of the columns for the identifier and the time.
fn id_and_time(table: &Table) -> impl Iterator<Item = &str> {
    let columns = table.columns.iter().filter(|column| matches!(column.source, Source::Id | Source::Time));
    columns.map(|column| column.name.as_str())
}

/// Returns names of columns as they stand in SQL.
fn list<'n>(names: impl Iterator<Item = &'n str>) -> String {
    Vec::from_iter(names.map(quoted)).join(", ")
}

fn upsert_key(table: &Table) -> String {
    list(table.upsert_key.iter().map(|index| table.columns[*index].name.as_str()))
}

/// The identifier alone also catches a message that has reached this broker twice, at two times. But a table can
/// become a hypertable only with the time in its key.
fn create_table(table: &Table, has_timescale: bool) -> String {
    let columns = table.columns.iter().map(|column| format!("{} {}", quoted(&column.name), column.sql_type));
    let columns = columns.collect::<Vec<_>>().join(", ");
    let id_key = table.columns.iter().take(1).chain(table.time_column().filter(|_| has_timescale));
    let key = if table.upsert_key.is_empty() { list(id_key.map(|one| one.name.as_str())) } else { upsert_key(table) };
    format!("CREATE TABLE IF NOT EXISTS {} ({columns}, PRIMARY KEY ({key}))", table.sql_name)
}

/// Returns the clause that lets a row replace the one with its key.
///
/// A message can come late: from the dead letters, or behind the live ones. If the table has the time of the publish,
/// a newer row therefore stays, unless it is from the future of a wrong clock.
fn upsert_clause(table: &Table) -> String {
    let names = table.columns.iter().map(|column| quoted(&column.name));
    let changes = Vec::from_iter(names.map(|name| format!("{name} = excluded.{name}"))).join(", ");
    let time = table.columns.iter().find(|one| one.source == Source::Time && one.sql_type.starts_with("timestamp"));
    let is_newer = time.map_or_else(
        || "false".to_owned(),
        |time| format!("stored.{0} > excluded.{0} AND stored.{0} <= now()", quoted(&time.name)),
    );
    format!("ON CONFLICT ({}) DO UPDATE SET {changes} WHERE ({is_newer}) IS NOT TRUE", upsert_key(table))
}

/// Returns the rows that no later row replaces, because one statement must not change a row twice.
fn last_of_each_key<'r>(table: &Table, rows: &'r Rows) -> impl Iterator<Item = &'r Row> {
    let key_of = |row: &'r Row| Vec::from_iter(table.upsert_key.iter().map(|index| &row[*index]));
    let last: BTreeMap<_, _> = rows.iter().map(|(index, row)| (key_of(row), *index)).collect();
    let is_last = move |(index, row): &&'r (usize, Row)| table.upsert_key.is_empty() || last[&key_of(row)] == *index;
    rows.iter().filter(is_last).map(|(_, row)| row)
}

fn advice_for_key(table: &Table) -> Diagnostic {
    let name = &table.sql_name;
    let id = quoted(&table.columns[0].name);
    let message = format!("table {name} must have a uuid column {id} with a unique index to prevent duplicate rows");
    Diagnostic::new(message).with_hint(format!(
        "run `ALTER TABLE {name} ADD COLUMN IF NOT EXISTS {id} uuid; CREATE UNIQUE INDEX ON {name} ({id})`; the index \
         may include other columns that the bridge writes, such as the time; if {id} is used for something else, map \
         another column to \"id\" in `columns`"
    ))
}

fn is_in(classes: &[&str], error: &DbError) -> bool {
    classes.iter().any(|class| error.code().code().starts_with(class))
}

fn is_of_server(error: &DbError) -> bool {
    is_in(&CLASSES_OF_SERVERS, error) && !is_of_routine(error)
}

fn is_of_routine(error: &DbError) -> bool {
    error.routine().is_some_and(|routine| ROUTINES_OF_ROWS.contains(&routine))
}

/// Returns true if an error of a single INSERT is about the values of its row.
fn is_of_row(error: &DbError) -> bool {
    // The statement is sound without its values, so it points at one that its type cannot read. A type may choose any
    // SQLSTATE for that, as `ltree` does.
    let points_at_value = matches!(error.position(), Some(ErrorPosition::Original(_)));
    points_at_value || is_of_routine(error) || is_in(&CLASSES_OF_ROWS, error)
}

fn refusal_of_row(error: &DbError) -> Rejection {
    let code = error.code().code();
    let detail = [Some(error.message()), error.detail()].into_iter().flatten().collect::<Vec<_>>().join("; ");
    let kind = if is_of_row(error) { RejectionKind::Specific } else { RejectionKind::Vague };
    Rejection { kind, reason: format!("sql_{code}"), summary: format!("database rejected a row ({code})"), detail }
}

fn postponement(error: &DbError) -> Verdict {
    let code = error.code().code();
    let summary = format!("database error: {} ({code})", error.message());
    let detail = error.detail().unwrap_or_default().to_owned();
    let rejection = Rejection { kind: RejectionKind::Vague, reason: format!("sql_{code}"), summary, detail };
    Verdict::Postponed(rejection, Duration::ZERO)
}

fn words(error: &Error) -> Diagnostic {
    match (error.as_db_error(), error.source()) {
        (Some(said), _) if *said.code() == SqlState::UNDEFINED_COLUMN => {
            Diagnostic::new(format!("database error: {}", said.message()))
                .with_hint("add the column, or list the table's columns in `columns`")
        }
        (Some(said), _) if *said.code() == SqlState::INVALID_COLUMN_REFERENCE => {
            Diagnostic::new(format!("database error: {}", said.message()))
                .with_hint("create a unique index on the `upsert_key` columns")
        }
        (Some(said), _) => format!("database error: {} ({})", said.message(), said.code().code()).into(),
        (None, Some(cause)) => format!("{error}: {cause}").into(),
        (None, None) => error.to_string().into(),
    }
}
