//! The PostgreSQL sink. A batch is one `INSERT`, with one bound array of text for each column, which
//! the server converts to the column's type. The statement contains only names that the server has
//! quoted itself.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use data_encoding::{BASE64, HEXLOWER};
use futures::future::BoxFuture;
use quorate_model::session::event::{CONNECTED_PATTERN, DISCONNECTED_PATTERN};
use quorate_outbound::Trust;
use quorate_rules::{Rule, Value, format_rfc3339};
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, Row};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

use crate::contract::{
    Attempt, Delivery, Encoded, Kind, Open, OpenedSink, Outcome, Requests, Sink, Unavailable,
    encode_all,
};
use crate::message::payload_encoding;
use crate::settings::{InvalidSetting, OptionSpec, PASSWORD, Settings, TIMEOUT, TLS_CA, USERNAME};
use crate::sockets::SocketPermit;

const TABLE: OptionSpec = OptionSpec::new(
    "table",
    "Table to fill; initially mqtt_messages, or mqtt_clients for client events",
);
const UPSERT_KEY: OptionSpec = OptionSpec::new(
    "upsert_key",
    "Unique columns, separated by commas; a message replaces the row with the same key",
);
const UPSERT_VERSION: OptionSpec = OptionSpec::new(
    "upsert_version",
    "Column that must increase for a row to be replaced",
);
const SSL_MODE: OptionSpec = OptionSpec::new(
    "sslmode",
    "disable, prefer, require or verify-full; a CA implies verify-full",
)
.or("prefer");

pub(super) const SINK: Kind = Kind {
    name: "PostgreSQL",
    schemes: &["postgres", "postgresql"],
    example_url: "postgres://USER:PASSWORD@HOST:5432/DATABASE",
    own_options: &[TABLE, UPSERT_KEY, UPSERT_VERSION, SSL_MODE],
    open: Open::Sink(open),
};

/// A table that the sink can create. Its columns are named after the fields that fill them.
struct Layout {
    name: &'static str,
    definition: &'static str,
    /// An existing table without these would lose the essence of the messages.
    required: &'static [&'static str],
    upsert_key: Option<&'static str>,
    upsert_version: Option<&'static str>,
}

const MESSAGES: Layout = Layout {
    name: "mqtt_messages",
    definition: "id text COLLATE \"C\" PRIMARY KEY, publish_received_at timestamptz NOT NULL, \
                 topic text NOT NULL, clientid text, username text, qos smallint NOT NULL, \
                 payload text NOT NULL, payload_encoding text NOT NULL, flags jsonb NOT NULL, \
                 pub_props jsonb NOT NULL",
    required: &["id", "payload"],
    upsert_key: None,
    upsert_version: None,
};

const CLIENTS: Layout = Layout {
    name: "mqtt_clients",
    definition: "clientid text PRIMARY KEY, connected boolean NOT NULL, username text, node text, \
                 peerhost inet, connected_at timestamptz, disconnected_at timestamptz, \
                 reason text, epoch bigint NOT NULL, version bigint NOT NULL",
    required: &["clientid", "connected", "version"],
    upsert_key: Some("clientid"),
    upsert_version: Some("version"),
};

/// A commit must be on disk before it is reported. An abandoned statement must not keep waiting.
const PREPARE_SESSION: &str = "SELECT set_config('statement_timeout', $1, false), \
    set_config('synchronous_commit', replace(current_setting('synchronous_commit'), 'off', 'on'), \
    false)";
const FIND_TABLE: &str = "SELECT string_agg(quote_ident(part), '.'), to_regclass($1) IS NOT NULL \
    FROM unnest(parse_ident($1)) part";
/// The type has no length, because a cast would truncate a value where an assignment rejects it.
const LIST_COLUMNS: &str = "SELECT attname::text, quote_ident(attname), format_type(atttypid, -1) \
    FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped \
    AND attgenerated = '' ORDER BY attnum";
const LIST_UNIQUE_KEYS: &str = "SELECT array_agg(quote_ident(attname)) FROM pg_index \
    JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY((indkey::int2[])[0:indnkeyatts - 1]) \
    WHERE indrelid = to_regclass($1) AND indisunique AND indisvalid AND indimmediate \
    AND indpred IS NULL AND indexprs IS NULL GROUP BY indexrelid ORDER BY count(*)";

/// The SQLSTATE classes that blame a row: data, constraints, views' checks, limits, and an exception
/// that a trigger raises.
const REJECTION_CLASSES: [&str; 5] = ["22", "23", "44", "54", "P0"];
/// These blame a row if the statement works without one: row-level security, and the input functions
/// of types such as `tsvector` and PostGIS's `geometry`.
const AMBIGUOUS_CODES: [&str; 3] = ["42501", "42601", "XX000"];
/// A smaller number is a Unix time in seconds, and a larger one in milliseconds. As seconds, this is in
/// the year 5138, and as milliseconds in 1973.
const MIN_MILLISECONDS: f64 = 1e11;

/// How soon a change of the table is noticed. Until then, values are cast to its former types.
const SCHEMA_INTERVAL: Duration = Duration::from_secs(2);

struct PostgresSink<'a> {
    settings: &'a Settings,
    client: Client,
    driver: AbortOnDropHandle<Result<(), tokio_postgres::Error>>,
    columns: Vec<Column>,
    statement: String,
    prepared_at: Instant,
    /// Starts at 1, and doubles after each full statement that was quick. A table with slow triggers thus
    /// gets statements that finish in time.
    max_rows: usize,
    timeout: Duration,
    _permit: SocketPermit,
}

struct Column {
    name: String,
    quoted: String,
    type_name: String,
    /// The field of the rule's output that fills it.
    field: String,
    is_message_id: bool,
}

type Cells<'a> = Vec<Option<Cow<'a, str>>>;

fn open(settings: &Settings) -> OpenedSink<'_> {
    let (config, tls) = connection_config(settings)?;
    let timeout = settings.duration(TIMEOUT)?;
    if settings.get(UPSERT_VERSION).is_some() && settings.get(UPSERT_KEY).is_none() {
        return Err(UPSERT_VERSION.invalid("it needs `upsert_key`"));
    }
    Ok(Box::pin(async move {
        let permit = settings.context.sockets.acquire()?;
        let (client, connection) = config.connect(tls).await?;
        let driver = AbortOnDropHandle::new(tokio::spawn(connection));
        let (columns, statement) = prepare(&client, settings, timeout).await?;
        let sink = PostgresSink {
            settings,
            client,
            driver,
            columns,
            statement,
            prepared_at: Instant::now(),
            max_rows: 1,
            timeout,
            _permit: permit,
        };
        // Inserting nothing checks the statement and the privileges.
        sink.execute(&[]).await?;
        let sink: Box<dyn Sink> = Box::new(sink);
        Ok(sink)
    }))
}

fn connection_config(settings: &Settings) -> Result<(Config, MakeRustlsConnect), InvalidSetting> {
    let Some(user) = settings.get(USERNAME) else {
        return Err(InvalidSetting::new(
            "PostgreSQL needs a user name, as in postgres://USER@HOST/DATABASE",
        ));
    };
    let modes = [
        ("disable", (SslMode::Disable, false)),
        ("prefer", (SslMode::Prefer, false)),
        ("require", (SslMode::Require, false)),
        ("verify-ca", (SslMode::Require, true)),
        ("verify-full", (SslMode::Require, true)),
    ];
    let (mut mode, verifies) = settings.choice(SSL_MODE, &modes)?;
    if settings.has_tls_options() {
        if mode == SslMode::Disable {
            return Err(SSL_MODE.invalid("`disable` contradicts the TLS options"));
        }
        mode = SslMode::Require;
    }
    let mut tls = settings.tls_options()?;
    if !verifies && settings.get(TLS_CA).is_none() {
        tls.trust = Trust::AnyCertificate;
    }
    let mut config = Config::new();
    config
        .user(user)
        .dbname(settings.url.resource())
        .ssl_mode(mode);
    config
        .application_name("quorate")
        .target_session_attrs(TargetSessionAttrs::ReadWrite);
    // A silent host must leave time for the others.
    config.connect_timeout(settings.duration(TIMEOUT)? / settings.url.hosts.len() as u32);
    if let Some(password) = settings.get(PASSWORD) {
        config.password(password);
    }
    for (host, port) in settings.url.addresses(5432) {
        config.host(host.trim_matches(['[', ']'])).port(port);
    }
    Ok((config, MakeRustlsConnect::new(tls.client_config()?)))
}

/// Returns the columns to fill, and the statement that fills them.
async fn prepare(
    client: &Client,
    settings: &Settings,
    timeout: Duration,
) -> Result<(Vec<Column>, String), Unavailable> {
    query(client, PREPARE_SESSION, &timeout.as_millis().to_string()).await?;
    let layout = default_layout(settings);
    let table = ensure_table(client, settings, layout).await?;
    let rows = query(client, LIST_COLUMNS, &table).await?;
    let columns = map_columns(&rows, settings)?;
    let mut required: Vec<&str> = settings
        .rule
        .iter()
        .flat_map(Rule::columns)
        .map(|column| column.name.as_str())
        .collect();
    if required.is_empty() {
        required.extend(layout.required);
    }
    for field in required {
        if !columns.iter().any(|column| column.field == field) {
            return Err(Unavailable::new(format!(
                "table {table} has no column `{field}`; add it, or name a column with AS in the rule"
            )));
        }
    }
    let statement = if let Some(key) = settings.get(UPSERT_KEY).or(layout.upsert_key) {
        let version = settings.get(UPSERT_VERSION).or(layout.upsert_version);
        upsert_statement(&table, &columns, key, version)?
    } else {
        let unique_keys = query(client, LIST_UNIQUE_KEYS, &table).await?;
        insert_statement(&table, &columns, &unique_keys)?
    };
    Ok((columns, statement))
}

/// Uses no named statement, which a connection pooler might not keep.
async fn query(client: &Client, sql: &str, parameter: &str) -> Result<Vec<Row>, Unavailable> {
    Ok(client.query_typed(sql, &[(&parameter, Type::TEXT)]).await?)
}

fn default_layout(settings: &Settings) -> &'static Layout {
    let mut topics: Vec<&str> = settings.topics.iter().map(|topic| topic.as_str()).collect();
    topics.sort_unstable();
    if topics == [CONNECTED_PATTERN, DISCONNECTED_PATTERN] && !settings.reshapes() {
        &CLIENTS
    } else {
        &MESSAGES
    }
}

/// Returns the table's quoted name.
async fn ensure_table(
    client: &Client,
    settings: &Settings,
    layout: &Layout,
) -> Result<String, Unavailable> {
    let name = settings.get(TABLE).unwrap_or(layout.name);
    let rows = query(client, FIND_TABLE, name).await?;
    let row = rows
        .first()
        .ok_or_else(|| Unavailable::new("the server returned no row"))?;
    let table: String = row.try_get(0)?;
    let exists: bool = row.try_get(1)?;
    if exists {
        return Ok(table);
    }
    if settings.reshapes() {
        return Err(Unavailable::new(format!(
            "there is no table {table}; create one with the rule's columns, and name it in `table`"
        )));
    }
    let create = format!("CREATE TABLE IF NOT EXISTS {table} ({})", layout.definition);
    client.batch_execute(&create).await?;
    Ok(table)
}

/// Returns those of the table's columns that the rule's output has a field for.
fn map_columns(rows: &[Row], settings: &Settings) -> Result<Vec<Column>, Unavailable> {
    let selected = settings.rule.as_ref().map_or(&[][..], Rule::columns);
    let selects_all = settings.rule.as_ref().is_none_or(Rule::selects_all);
    let mut columns = Vec::new();
    for row in rows {
        let name: &str = row.try_get(0)?;
        let item = selected
            .iter()
            .find(|item| item.name.eq_ignore_ascii_case(name));
        let (field, input) = match item {
            Some(item) => (item.name.as_str(), item.field.as_deref()),
            None if selects_all && settings.input_fields().contains(&name) => (name, Some(name)),
            None => continue,
        };
        columns.push(Column {
            name: name.to_owned(),
            quoted: row.try_get(1)?,
            type_name: row.try_get(2)?,
            field: field.to_owned(),
            is_message_id: input == Some("id"),
        });
    }
    Ok(columns)
}

/// Ignores a conflict only on a key with the message ID. Any other would hide a lost message.
fn insert_statement(
    table: &str,
    columns: &[Column],
    unique_keys: &[Row],
) -> Result<String, Unavailable> {
    let insert = format!(
        "{} ORDER BY quorate_order",
        insert_from_arrays(table, columns, "")
    );
    for row in unique_keys {
        let key: Vec<String> = row.try_get(0)?;
        if columns
            .iter()
            .any(|column| column.is_message_id && key.contains(&column.quoted))
        {
            return Ok(format!(
                "{insert} ON CONFLICT ({}) DO NOTHING",
                key.join(", ")
            ));
        }
    }
    Ok(insert)
}

/// One statement cannot change a row twice, so it takes only the batch's last message for each key.
fn upsert_statement(
    table: &str,
    columns: &[Column],
    key: &str,
    version: Option<&str>,
) -> Result<String, Unavailable> {
    let quote = |name: &str| match columns.iter().find(|column| column.name == name.trim()) {
        Some(column) => Ok(column.quoted.as_str()),
        None => Err(Unavailable::new(format!(
            "the sink fills no column `{name}` of {table}"
        ))),
    };
    let key = key
        .split(',')
        .map(quote)
        .collect::<Result<Vec<_>, _>>()?
        .join(", ");
    // Rows with a NULL in the key do not conflict, so each is a group of its own.
    let group = format!("{key}, CASE WHEN num_nulls({key}) > 0 THEN quorate_order END");
    let mut order = group.clone();
    let mut condition = String::new();
    if let Some(version) = version.map(quote).transpose()? {
        order = format!("{group}, {version} DESC NULLS LAST");
        condition =
            format!("WHERE stored.{version} IS NULL OR stored.{version} < excluded.{version}");
    }
    let insert = insert_from_arrays(table, columns, &format!("DISTINCT ON ({group})"));
    let assignments = list(columns, |_, column| {
        format!("{0} = excluded.{0}", column.quoted)
    });
    Ok(format!(
        "{insert} ORDER BY {order}, quorate_order DESC \
         ON CONFLICT ({key}) DO UPDATE SET {assignments} {condition}"
    ))
}

fn insert_from_arrays(table: &str, columns: &[Column], distinct: &str) -> String {
    let names = list(columns, |_, column| column.quoted.clone());
    let casts = list(columns, |_, column| {
        format!("{0}::{1} AS {0}", column.quoted, column.type_name)
    });
    let arrays = list(columns, |index, _| format!("${}", index + 1));
    format!(
        "INSERT INTO {table} AS stored ({names}) SELECT {distinct} {casts} \
         FROM unnest({arrays}) WITH ORDINALITY AS batch ({names}, quorate_order)"
    )
}

fn list(columns: &[Column], format: impl Fn(usize, &Column) -> String) -> String {
    let items = columns
        .iter()
        .enumerate()
        .map(|(index, column)| format(index, column));
    items.collect::<Vec<_>>().join(", ")
}

impl Sink for PostgresSink<'_> {
    fn send<'a>(&'a mut self, batch: &'a [&'a Delivery<'a>]) -> Attempt<'a, ()> {
        Box::pin(async move {
            if self.prepared_at.elapsed() >= SCHEMA_INTERVAL {
                (self.columns, self.statement) =
                    prepare(&self.client, self.settings, self.timeout).await?;
                self.prepared_at = Instant::now();
            }
            let rows = encode_all(batch, |delivery| Ok(self.cells(delivery)));
            let mut requests = Requests::new(&rows, usize::MAX);
            while let Some(request) = requests.pop() {
                if request.len() > self.max_rows {
                    requests.halve(request);
                    continue;
                }
                let started = Instant::now();
                let outcome = self.insert(request).await?;
                let is_full = request.len() > self.max_rows / 2;
                if is_full && outcome == Outcome::Delivered && started.elapsed() < self.timeout / 8
                {
                    self.max_rows *= 2;
                }
                requests.settle(request, &outcome);
            }
            Ok(())
        })
    }

    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // The next connection reports any lasting problem.
            let _ = (&mut self.driver).await;
        })
    }
}

impl PostgresSink<'_> {
    fn cells<'a>(&self, delivery: &'a Delivery<'a>) -> Cells<'a> {
        // PostgreSQL's text cannot hold U+0000. Such a payload is encoded if the row can say so.
        let payload = delivery.message.record.payload;
        let output = delivery.output();
        let must_encode = payload.contains(&0)
            && output.get("payload") == delivery.fields.get("payload")
            && self
                .columns
                .iter()
                .any(|column| column.field == "payload_encoding");
        let cell = |column: &Column| match column.field.as_str() {
            "payload" if must_encode && column.type_name != "bytea" => {
                Some(BASE64.encode(payload).into())
            }
            "payload_encoding" if must_encode => Some(payload_encoding(false).into()),
            field => to_text(output.get(field), &column.type_name),
        };
        self.columns.iter().map(cell).collect()
    }

    async fn insert(&self, rows: &[Encoded<'_, Cells<'_>>]) -> Result<Outcome, Unavailable> {
        let Err(error) = self.execute(rows).await else {
            return Ok(Outcome::Delivered);
        };
        let Some(refusal) = error.as_db_error() else {
            return Err(error.into());
        };
        let code = refusal.code().code();
        if AMBIGUOUS_CODES.contains(&code) {
            self.execute(&[]).await?;
        } else if !REJECTION_CLASSES
            .iter()
            .any(|class| code.starts_with(class))
        {
            return Err(error.into());
        }
        Ok(Outcome::Rejected(format!(
            "PostgreSQL {code}: {}",
            refusal.message()
        )))
    }

    async fn execute(&self, rows: &[Encoded<'_, Cells<'_>>]) -> Result<u64, tokio_postgres::Error> {
        let mut arrays: Vec<Vec<Option<&str>>> = Vec::new();
        for index in 0..self.columns.len() {
            arrays.push(
                rows.iter()
                    .map(|(_, cells)| cells[index].as_deref())
                    .collect(),
            );
        }
        let mut parameters: Vec<(&(dyn ToSql + Sync), Type)> = Vec::new();
        for array in &arrays {
            parameters.push((array, Type::TEXT_ARRAY));
        }
        self.client
            .execute_typed(&self.statement, &parameters)
            .await
    }
}

/// The value in PostgreSQL's input syntax for the type. `None` is NULL.
fn to_text<'a>(value: &'a Value<'_>, type_name: &str) -> Option<Cow<'a, str>> {
    let is_time = type_name.starts_with("timestamp") || type_name == "date";
    let is_json = type_name == "json" || type_name == "jsonb";
    let text = match value {
        Value::Missing | Value::Null => return None,
        _ if type_name == "bytea" => {
            let mut bytes = Vec::new();
            value.write_plain(&mut bytes);
            format!("\\x{}", HEXLOWER.encode(&bytes))
        }
        Value::Text(text) if !is_json || is_json_document(text) => {
            return Some(Cow::Borrowed(text));
        }
        _ if is_json => to_json(value),
        Value::Bytes(bytes) => BASE64.encode(bytes),
        Value::Int(time) if is_time => format_time(*time as f64),
        Value::Float(time) if is_time => format_time(*time),
        // Unlike JSON, this writes a whole number without a fraction, as an integer column needs.
        Value::Float(number) => number.to_string(),
        Value::Array(items) => match type_name.strip_suffix("[]") {
            Some(item_type) => array_literal(items, item_type),
            None => to_json(value),
        },
        _ => to_json(value),
    };
    Some(text.into())
}

fn is_json_document(text: &str) -> bool {
    serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

fn to_json(value: &Value<'_>) -> String {
    let mut json = Vec::new();
    value.write_json(&mut json);
    String::from_utf8(json).unwrap_or_default()
}

/// A time that is out of range is left for the server to reject.
fn format_time(time: f64) -> String {
    let millis = if time.abs() < MIN_MILLISECONDS {
        time * 1_000.0
    } else {
        time
    };
    format_rfc3339(millis.round() as i64).unwrap_or_else(|| format!("Unix time {time}"))
}

fn array_literal(items: &[Value<'_>], item_type: &str) -> String {
    let quote = |item| match to_text(item, item_type) {
        Some(text) => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
        None => String::from("NULL"),
    };
    let items: Vec<String> = items.iter().map(quote).collect();
    format!("{{{}}}", items.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_written_for_the_type_of_their_column() {
        for (json, type_name, expected) in [
            ("21.0", "integer", "21"),
            (
                "1700000000",
                "timestamp with time zone",
                "2023-11-14T22:13:20.000Z",
            ),
            (
                "1700000000500",
                "timestamp with time zone",
                "2023-11-14T22:13:20.500Z",
            ),
            (r#""{\"a\":1}""#, "jsonb", r#"{"a":1}"#),
            (r#""on""#, "jsonb", r#""on""#),
            (r#""on""#, "bytea", r"\x6f6e"),
            (r#"["a\"",null]"#, "text[]", r#"{"a\"",NULL}"#),
        ] {
            let value = Value::from_json(json.as_bytes()).unwrap();
            assert_eq!(to_text(&value, type_name).unwrap(), expected);
        }
    }
}
