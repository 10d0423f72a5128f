//! Target table of a PostgreSQL bridge: its name and the source of each column's value.
#![cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "the keys are validated in every build"))]

use primer_diagnostic::Diagnostic;

use crate::definition::{BridgeDefinition, BridgeDefinitionError, require, wrong};

const DEFAULT_TABLE: &str = "messages";
const DEFAULT_COLUMNS: [(&str, &str); 4] =
    [("time", "time"), ("topic", "topic"), ("payload", "text"), ("payload_bytes", "binary")];

/// Maximum identifier length in PostgreSQL, which silently truncates longer names.
const NAME_BYTES_MAX: usize = 63;

#[derive(Debug)]
pub(crate) struct SqlTable {
    /// Quoted name, ready for use in SQL.
    pub(crate) sql_name: String,
    /// Without an upsert key, the first column holds the message ID.
    pub(crate) columns: Vec<SqlColumn>,
    /// Indexes of the columns that identify the row to replace; empty if every message inserts a row.
    pub(crate) upsert_key: Vec<usize>,
}

#[derive(Debug)]
pub(crate) struct SqlColumn {
    pub(crate) name: String,
    pub(crate) source: ColumnSource,
    /// Lowercase SQL type to use when creating the table.
    pub(crate) sql_type: String,
}

/// The part of a message that fills a column.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ColumnSource {
    Id,
    Time,
    Topic,
    /// Zero-based topic level.
    Level(usize),
    Payload,
    /// The payload if it is text, otherwise null.
    Text,
    /// The payload, or null if [`Text`](Self::Text) preserves all of its bytes.
    Binary,
    /// The payload as JSON.
    Json,
    /// A field of the payload, addressed by a dot-separated path of names and indexes.
    Field(String),
    ClientId,
    Qos,
    Retain,
    Property(String),
}

impl SqlTable {
    pub(crate) fn new(definition: &BridgeDefinition) -> Result<Self, BridgeDefinitionError> {
        let parts: Vec<&str> = definition.table.as_deref().unwrap_or(DEFAULT_TABLE).split('.').collect();
        let is_valid = parts.len() <= 2 && parts.iter().all(|part| is_name(part));
        require(
            is_valid,
            "table",
            format!("must be TABLE or SCHEMA.TABLE, with names of 1 to {NAME_BYTES_MAX} bytes"),
        )?;
        let sql_name = parts.into_iter().map(quoted).collect::<Vec<_>>().join(".");

        let given = definition.columns.iter().map(|(name, text)| (name.as_str(), text.as_str()));
        let usual = DEFAULT_COLUMNS.into_iter().filter(|_| definition.columns.is_empty());
        let mut columns = given.chain(usual).map(SqlColumn::new).collect::<Result<Vec<_>, _>>()?;
        if definition.upsert_key.is_empty() && columns.iter().all(|column| column.source != ColumnSource::Id) {
            let why = Diagnostic::new("column \"id\" is reserved for the message ID")
                .with_hint("store the message ID in another column, such as `message_id = \"id\"`");
            require(!definition.columns.contains_key("id"), "columns", why)?;
            columns.push(SqlColumn::new(("id", "id"))?);
        }
        columns.sort_by_key(|column| (column.source != ColumnSource::Id, column.source != ColumnSource::Time));

        let index_of = |name: &String| {
            let index = columns.iter().position(|column| column.name == *name);
            index.ok_or_else(|| wrong("upsert_key", format!("column {name:?} is not listed in `columns`")))
        };
        let upsert_key = definition.upsert_key.iter().map(index_of).collect::<Result<_, _>>()?;
        Ok(Self { sql_name, columns, upsert_key })
    }

    /// Returns the column that TimescaleDB is most likely to partition the table by.
    pub(crate) fn time_column(&self) -> Option<&SqlColumn> {
        let mut times = self.columns.iter().filter(|column| column.sql_type.starts_with("timestamp"));
        times.clone().find(|column| column.name == "time").or_else(|| times.next())
    }
}

impl SqlColumn {
    fn new((name, text): (&str, &str)) -> Result<Self, BridgeDefinitionError> {
        let fault = |why: Diagnostic| wrong("columns", why.context(format!("{name} = {text:?}")));
        if !is_name(name) {
            return Err(fault(format!("column name must be 1 to {NAME_BYTES_MAX} bytes long").into()));
        }
        let (source, sql_type) = text.split_once("::").map_or((text, None), |(source, rest)| (source, Some(rest)));
        let sources = "valid sources are id, time, topic, topic.LEVEL (starting at 1), payload, text, binary, json, \
                       json.FIELD, client_id, qos, retain and property.NAME";
        let source = ColumnSource::parse(source.trim())
            .ok_or_else(|| fault(Diagnostic::new("unknown source").with_hint(sources)))?;
        let sql_type = sql_type.unwrap_or_else(|| source.default_sql_type()).trim().to_ascii_lowercase();
        let is_type_char = |c: char| c.is_ascii_alphanumeric() || " _.,()[]".contains(c);
        if sql_type.is_empty() || !sql_type.chars().all(is_type_char) {
            return Err(fault("`::` must be followed by a PostgreSQL type, such as `double precision`".into()));
        }
        Ok(Self { name: name.to_owned(), source, sql_type })
    }
}

impl ColumnSource {
    fn parse(text: &str) -> Option<Self> {
        Some(match text.split_once('.') {
            Some(("topic", level)) => Self::Level(level.parse::<usize>().ok()?.checked_sub(1)?),
            Some(("json", path)) => Self::Field(path.to_owned()),
            Some(("property", name)) => Self::Property(name.to_owned()),
            Some(_) => return None,
            None => match text {
                "id" => Self::Id,
                "time" => Self::Time,
                "topic" => Self::Topic,
                "payload" => Self::Payload,
                "text" => Self::Text,
                "binary" => Self::Binary,
                "json" => Self::Json,
                "client_id" => Self::ClientId,
                "qos" => Self::Qos,
                "retain" => Self::Retain,
                _ => return None,
            },
        })
    }

    fn default_sql_type(&self) -> &'static str {
        match self {
            Self::Id => "uuid",
            Self::Time => "timestamptz",
            Self::Payload | Self::Binary => "bytea",
            Self::Json => "jsonb",
            Self::Qos => "smallint",
            Self::Retain => "boolean",
            Self::Topic | Self::Level(_) | Self::Text | Self::Field(_) | Self::ClientId | Self::Property(_) => "text",
        }
    }
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains('\0')
}

/// Quotes a name as an SQL identifier.
pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
