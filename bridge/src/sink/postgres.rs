//! PostgreSQL sink: one transaction per batch, with each message stored exactly once.
//!
//! Each row holds its message's [ID](super::id) under a unique index. A batch is normally a single COPY, which fails as
//! a whole on a bad row or on a row resent after a crash. The rows are then inserted one at a time, each with a
//! savepoint, which skips exactly the bad and duplicate rows.
//!
//! No setting or prepared statement outlives a transaction, because a pooler such as PgBouncer may run each transaction
//! on a different connection.

use std::{collections::BTreeMap, error::Error as _, pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::{SinkExt, future::join_all};
use primer_diagnostic::Diagnostic;
use primer_dial::{ClientTlsOptions, DialedStream, Server};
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
    BatchVerdict, BatchWrite, Sink, SinkTarget,
    rows::{self, ColumnKind, SqlRow},
    unverified_tls::UnverifiedStream,
};
use crate::{
    columns::{ColumnSource, SqlTable, quoted},
    endpoint::{PostgresUrl, RemoteKind},
    handshake,
    triage::{RejectionKind, RemoteRejection, SendAttempt},
};

/// The SSLRequest message (PostgreSQL manual, "Message Formats").
const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xD2, 0x16, 0x2F];

/// A commit must be on disk before its messages leave the outbox, regardless of the server's default. Constraints are
/// checked immediately, because a deferred one would fail the commit rather than the row.
const BEGIN: &str = "BEGIN; SET CONSTRAINTS ALL IMMEDIATE;
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'";

/// Number of single-row inserts to send before waiting for the responses.
const PIPELINED_ROWS: usize = 256;

/// Returns the name and type of each column in table `$1`. Domains resolve to their base type.
const LIST_TYPES: &str = "
    SELECT a.attname::text, coalesce(nullif(t.typbasetype, 0), t.oid)::regtype::text
    FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid WHERE a.attrelid = to_regclass($1)";

const HAS_TABLE: &str = "SELECT to_regclass($1) IS NOT NULL";
const HAS_ROW_SECURITY: &str = "SELECT row_security_active($1)";
const HAS_TIMESCALE: &str = "SELECT EXISTS (SELECT FROM pg_extension WHERE extname = 'timescaledb')";

/// Returns the key of a unique index on table `$1` that prevents a message from being stored twice. The key must
/// include the ID column `$2`. Any other column must get the same value on every attempt: the bridge fills it (`$3`),
/// and it is never null, either because of its source (`$4`) or because of a constraint.
const FIND_KEY: &str = "
    SELECT string_agg(quote_ident(a.attname), ', ')
    FROM pg_index i
    JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])
    WHERE i.indrelid = to_regclass($1) AND i.indisunique AND i.indisvalid AND i.indpred IS NULL AND i.indexprs IS NULL
    GROUP BY i.indexrelid
    HAVING bool_or(a.attname = $2 AND a.atttypid::regtype IN ('uuid', 'text', 'varchar'))
        AND bool_and(a.attname = ANY ($3) AND (a.attname = ANY ($4) OR a.attnotnull))
    ORDER BY count(*) LIMIT 1";

/// SQLSTATE classes caused by a single row: an invalid value, a constraint, a check option, an oversized value, or an
/// exception in a trigger (PostgreSQL manual, "Error Codes").
const ROW_ERROR_CLASSES: [&str; 5] = ["22", "23", "44", "54", "P0"];

/// SQLSTATE classes that are never caused by a row: connection errors, transaction state, conflicts with other
/// transactions, insufficient resources, locks, operator intervention and system errors. Internal errors are not
/// listed, because extensions also use them for bad values.
const SERVER_ERROR_CLASSES: [&str; 7] = ["08", "25", "40", "53", "55", "57", "58"];

/// Server routines that can reject a single row with any SQLSTATE: RAISE in a trigger, and row-level security.
const ROW_ERROR_ROUTINES: [&str; 2] = ["exec_stmt_raise", "ExecWithCheckOptions"];

pub(super) struct Postgres {
    client: Client,
    /// The task that drives the connection. Unless aborted, it would outlive the client while waiting on a dead server.
    driver: AbortHandle,
    /// Kind of each column.
    kinds: Vec<ColumnKind>,
    /// Table name and column list, as written after INSERT INTO.
    destination: String,
    /// INSERT clause for rows whose key already exists.
    on_conflict: String,
    /// False for upserts, and when row-level security policies apply.
    can_copy: bool,
}

/// The rows of a batch, each with its message's index.
type IndexedRows = [(usize, SqlRow)];

impl Postgres {
    pub(super) async fn open(target: &SinkTarget, database: &PostgresUrl) -> Result<Self, Diagnostic> {
        let mut config = Config::new();
        // If TLS is wanted, the stream is already encrypted.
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
            driver: primer::frontend::system::spawn(driver).abort_handle(),
            kinds: Vec::new(),
            destination: format!("{} AS stored ({columns})", table.sql_name),
            on_conflict: String::new(),
            can_copy: false,
        };
        let key = sink.prepare(table).await.map_err(|error| words(&error))?;
        sink.on_conflict = match table.upsert_key.is_empty() {
            true => format!("ON CONFLICT ({}) DO NOTHING", key.ok_or_else(|| missing_key_error(table))?),
            false => upsert_clause(table),
        };
        // Surface missing columns and permissions now, rather than after the first crash.
        sink.insert_nothing().await.map_err(|error| words(&error))?;
        Ok(sink)
    }

    /// Creates the table if it doesn't exist. Returns the key that prevents a message from being stored twice.
    async fn prepare(&mut self, table: &SqlTable) -> Result<Option<String>, Error> {
        // IF NOT EXISTS alone would require permission to create tables.
        let name = (&table.sql_name as _, Type::TEXT);
        let found = self.client.query_typed_one(HAS_TABLE, std::slice::from_ref(&name)).await?;
        if !found.try_get::<_, bool>(0)? {
            let has_timescale = self.client.query_typed_one(HAS_TIMESCALE, &[]).await?.try_get(0)?;
            self.client.batch_execute(&create_table(table, has_timescale)).await?;
        }
        let policies = self.client.query_typed_one(HAS_ROW_SECURITY, std::slice::from_ref(&name)).await?;
        self.can_copy = table.upsert_key.is_empty() && !policies.try_get::<_, bool>(0)?;
        let mut kinds = BTreeMap::<String, ColumnKind>::new();
        for column in self.client.query_typed(LIST_TYPES, std::slice::from_ref(&name)).await? {
            kinds.insert(column.try_get(0)?, ColumnKind::of(column.try_get(1)?));
        }
        self.kinds =
            table.columns.iter().map(|column| kinds.get(&column.name).copied().unwrap_or(ColumnKind::Other)).collect();
        let id = (&table.columns[0].name as _, Type::TEXT);
        let filled: Vec<&str> = table.columns.iter().map(|column| column.name.as_str()).collect();
        let never_null: Vec<&str> = id_and_time(table).collect();
        let parameters = [name, id, (&filled as _, Type::TEXT_ARRAY), (&never_null as _, Type::TEXT_ARRAY)];
        self.client.query_typed_opt(FIND_KEY, &parameters).await?.map(|row| row.try_get(0)).transpose()
    }

    fn insert(&self, source: &str) -> String {
        format!("INSERT INTO {} {source} {}", self.destination, self.on_conflict)
    }

    /// Fails if the table cannot accept any rows.
    async fn insert_nothing(&self) -> Result<(), Error> {
        let nulls = vec!["NULL"; self.kinds.len()].join(", ");
        self.client.batch_execute(&self.insert(&format!("SELECT {nulls} WHERE false"))).await
    }

    /// Stores every row that the database accepts, and returns rejections for the rest.
    async fn store(&self, table: &SqlTable, rows: &IndexedRows) -> Result<Vec<(usize, RemoteRejection)>, Error> {
        match self.in_transaction(self.store_in_bulk(table, rows)).await {
            Ok(()) => Ok(Vec::new()),
            Err(error) if error.as_db_error().is_none_or(is_server_error) => Err(error),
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

    async fn store_in_bulk(&self, table: &SqlTable, rows: &IndexedRows) -> Result<(), Error> {
        if !self.can_copy {
            let values = Vec::from_iter(last_row_per_key(table, rows).map(rows::literals)).join(",");
            return self.client.batch_execute(&self.insert(&format!("VALUES {values}"))).await;
        }
        let columns = list(table.columns.iter().map(|column| column.name.as_str()));
        let statement = format!("COPY {} ({columns}) FROM STDIN", table.sql_name);
        let mut input = pin!(self.client.copy_in(&statement).await?);
        input.send(Bytes::from(rows::copy_text(rows.iter().map(|(_, row)| row)))).await?;
        input.finish().await.map(drop)
    }

    /// Inserts the rows one at a time. Returns the rejections, or an error if the failure was not caused by a row.
    async fn store_each(&self, rows: &IndexedRows) -> Result<Vec<(usize, RemoteRejection)>, Error> {
        // Each statement first rolls back the previous one if it failed, so none has to wait for a response.
        let insert = |(_, row): &(usize, SqlRow)| {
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
                let Some(db_error) = error.as_db_error().filter(|db_error| !is_server_error(db_error)) else {
                    return Err(error);
                };
                refusals.push((*index, row_rejection(db_error)));
            }
        }
        self.client.batch_execute("ROLLBACK TO one_row").await?;
        Ok(refusals)
    }

    /// Stores rows, reconnecting first if the database has closed the idle connection.
    async fn write_rows(&mut self, target: &SinkTarget, rows: &IndexedRows) -> Result<BatchVerdict, Diagnostic> {
        if rows.is_empty() {
            return Ok(BatchVerdict::Accepted { except: Vec::new() });
        }
        if self.client.is_closed()
            && let RemoteKind::Postgres(database) = &target.endpoint().remote
        {
            *self = Self::open(target, database).await?;
        }
        match self.store(&target.plan.table, rows).await {
            Ok(except) => Ok(BatchVerdict::Accepted { except }),
            Err(error) => error.as_db_error().map(postponement).ok_or_else(|| words(&error)),
        }
    }
}

impl Sink for Postgres {
    fn write(mut self: Box<Self>, target: SinkTarget, batch: &[SendAttempt]) -> BatchWrite {
        let mut rows = Vec::with_capacity(batch.len());
        let mut rejected = Vec::new();
        for (index, delivery) in batch.iter().enumerate() {
            match rows::row(&target.plan, &self.kinds, delivery) {
                Ok(row) => rows.push((index, row)),
                Err(refusal) => rejected.push((index, refusal)),
            }
        }
        if !target.plan.table.upsert_key.is_empty() {
            // Live messages and dead letters can share a batch with older or newer ones.
            rows.sort_by_key(|(index, _)| batch[*index].time_unix_ms());
        }
        let bytes = rows.iter().flat_map(|(_, row)| row).flatten().map(|value| value.len() + 1).sum();
        BatchWrite::new(bytes, async move {
            let mut verdict = target.in_time(self.write_rows(&target, &rows)).await?;
            if let BatchVerdict::Accepted { except } = &mut verdict {
                except.append(&mut rejected);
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

/// Opens a stream and requests TLS unless it is disabled.
async fn dial(target: &SinkTarget, database: &PostgresUrl) -> Result<DialedStream, Diagnostic> {
    let server = &target.endpoint().server;
    let plain = Server { tls: ClientTlsOptions { is_off: true, ..ClientTlsOptions::default() }, ..server.clone() };
    let mut stream = (target.dialer)(plain).await?;
    let Some(config) = handshake::tls_config(server).await? else { return Ok(UnverifiedStream::wrap(stream)) };
    let answer = async {
        stream.write_all(&TLS_REQUEST).await?;
        stream.read_u8().await
    };
    match answer.await.map_err(|error| format!("failed to negotiate TLS with the database: {error}"))? {
        b'S' => {
            let wrapped = primer_dial::tls::wrap(&config, server, stream).await;
            let stream = wrapped.map_err(handshake::with_bridge_key_names)?;
            Ok(if server.tls.is_unverified { UnverifiedStream::wrap(stream) } else { stream })
        }
        b'N' if database.requires_tls => Err(Diagnostic::new("database server does not support TLS")
            .with_hint("enable `ssl` on the server, or change `sslmode` in the URL")),
        b'N' => Ok(UnverifiedStream::wrap(stream)),
        _ => Err("remote is not a PostgreSQL server".into()),
    }
}

/// Returns the names of the ID and time columns.
fn id_and_time(table: &SqlTable) -> impl Iterator<Item = &str> {
    let columns = table.columns.iter().filter(|column| matches!(column.source, ColumnSource::Id | ColumnSource::Time));
    columns.map(|column| column.name.as_str())
}

/// Formats column names as a quoted, comma-separated SQL list.
fn list<'n>(names: impl Iterator<Item = &'n str>) -> String {
    Vec::from_iter(names.map(quoted)).join(", ")
}

fn upsert_key(table: &SqlTable) -> String {
    list(table.upsert_key.iter().map(|index| table.columns[*index].name.as_str()))
}

/// A key on the ID alone also catches a message that reached this broker twice at different times. However, a table can
/// only become a hypertable if its key includes the time.
fn create_table(table: &SqlTable, has_timescale: bool) -> String {
    let columns = table.columns.iter().map(|column| format!("{} {}", quoted(&column.name), column.sql_type));
    let columns = columns.collect::<Vec<_>>().join(", ");
    let id_key = table.columns.iter().take(1).chain(table.time_column().filter(|_| has_timescale));
    let key =
        if table.upsert_key.is_empty() { list(id_key.map(|column| column.name.as_str())) } else { upsert_key(table) };
    format!("CREATE TABLE IF NOT EXISTS {} ({columns}, PRIMARY KEY ({key}))", table.sql_name)
}

/// Returns the clause that makes a row replace the existing row with the same key.
///
/// A message can arrive late, from the dead letters or behind live messages. If the table stores the publish time, a
/// newer row is therefore kept, unless a bad clock dated it in the future.
fn upsert_clause(table: &SqlTable) -> String {
    let names = table.columns.iter().map(|column| quoted(&column.name));
    let changes = Vec::from_iter(names.map(|name| format!("{name} = excluded.{name}"))).join(", ");
    let time = table
        .columns
        .iter()
        .find(|column| column.source == ColumnSource::Time && column.sql_type.starts_with("timestamp"));
    let is_newer = time.map_or_else(
        || "false".to_owned(),
        |time| format!("stored.{0} > excluded.{0} AND stored.{0} <= now()", quoted(&time.name)),
    );
    format!("ON CONFLICT ({}) DO UPDATE SET {changes} WHERE ({is_newer}) IS NOT TRUE", upsert_key(table))
}

/// Returns only the last row for each key, because one statement cannot update a row twice.
fn last_row_per_key<'r>(table: &SqlTable, rows: &'r IndexedRows) -> impl Iterator<Item = &'r SqlRow> {
    let key_of = |row: &'r SqlRow| Vec::from_iter(table.upsert_key.iter().map(|index| &row[*index]));
    let last: BTreeMap<_, _> = rows.iter().map(|(index, row)| (key_of(row), *index)).collect();
    let is_last = move |(index, row): &&'r (usize, SqlRow)| table.upsert_key.is_empty() || last[&key_of(row)] == *index;
    rows.iter().filter(is_last).map(|(_, row)| row)
}

fn missing_key_error(table: &SqlTable) -> Diagnostic {
    let name = &table.sql_name;
    let id = quoted(&table.columns[0].name);
    let message = format!("table {name} must have a uuid column {id} with a unique index to prevent duplicate rows");
    Diagnostic::new(message).with_hint(format!(
        "run `ALTER TABLE {name} ADD COLUMN IF NOT EXISTS {id} uuid; CREATE UNIQUE INDEX ON {name} ({id})`; the index \
         may include other columns that the bridge writes, such as the time; if {id} is used for something else, map \
         another column to \"id\" in `columns`"
    ))
}

fn has_sqlstate_class(classes: &[&str], error: &DbError) -> bool {
    classes.iter().any(|class| error.code().code().starts_with(class))
}

fn is_server_error(error: &DbError) -> bool {
    has_sqlstate_class(&SERVER_ERROR_CLASSES, error) && !is_from_row_routine(error)
}

fn is_from_row_routine(error: &DbError) -> bool {
    error.routine().is_some_and(|routine| ROW_ERROR_ROUTINES.contains(&routine))
}

/// Returns true if an error from a single-row INSERT was caused by the row's values.
fn is_row_error(error: &DbError) -> bool {
    // The statement is valid without its values, so the position must point at a value that its type cannot parse. A
    // type may use any SQLSTATE for that, as `ltree` does.
    let points_at_value = matches!(error.position(), Some(ErrorPosition::Original(_)));
    points_at_value || is_from_row_routine(error) || has_sqlstate_class(&ROW_ERROR_CLASSES, error)
}

fn row_rejection(error: &DbError) -> RemoteRejection {
    let code = error.code().code();
    let detail = [Some(error.message()), error.detail()].into_iter().flatten().collect::<Vec<_>>().join("; ");
    let kind = if is_row_error(error) { RejectionKind::Specific } else { RejectionKind::Vague };
    RemoteRejection {
        kind,
        reason: format!("sql_{code}"),
        summary: format!("database rejected a row ({code})"),
        detail,
    }
}

fn postponement(error: &DbError) -> BatchVerdict {
    let code = error.code().code();
    let summary = format!("database error: {} ({code})", error.message());
    let detail = error.detail().unwrap_or_default().to_owned();
    let rejection = RemoteRejection { kind: RejectionKind::Vague, reason: format!("sql_{code}"), summary, detail };
    BatchVerdict::Postponed(rejection, Duration::ZERO)
}

fn words(error: &Error) -> Diagnostic {
    match (error.as_db_error(), error.source()) {
        (Some(db_error), _) if *db_error.code() == SqlState::UNDEFINED_COLUMN => {
            Diagnostic::new(format!("database error: {}", db_error.message()))
                .with_hint("add the column, or list the table's columns in `columns`")
        }
        (Some(db_error), _) if *db_error.code() == SqlState::INVALID_COLUMN_REFERENCE => {
            Diagnostic::new(format!("database error: {}", db_error.message()))
                .with_hint("create a unique index on the `upsert_key` columns")
        }
        (Some(db_error), _) => format!("database error: {} ({})", db_error.message(), db_error.code().code()).into(),
        (None, Some(cause)) => format!("{error}: {cause}").into(),
        (None, None) => error.to_string().into(),
    }
}
