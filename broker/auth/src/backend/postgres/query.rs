//! Turns an operator's query into a statement with bound parameters and a bounded result.
//!
//! The query becomes a subquery, whose columns the server converts to text. So they can have any
//! type, including an enum, although the pool accepts only results of built-in types.

use std::error::Error as StdError;

use bytes::BytesMut;
use tokio_postgres::types::{Format, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Error};

use crate::error::SetupError;
use crate::login::Login;
use crate::template::{Field, Template};

/// The server cuts values to this many characters. No usable one is as long.
pub(super) const VALUE_LIMIT: usize = 2048;

/// The column that is added to a plain query.
const ADDED_NAME: &str = "quorate_name";

/// The result that a query must have.
pub(super) struct Shape {
    /// The configuration key of the query.
    pub(super) key: &'static str,
    pub(super) required: &'static [&'static str],
    pub(super) optional: &'static [&'static str],
    /// Optional columns that are returned as JSON, so that NULL differs from a missing column.
    pub(super) as_json: &'static [&'static str],
    /// Adds a last column, which is `true` if the client has respelled its name.
    pub(super) checks_spelling: bool,
    pub(super) max_rows: usize,
}

pub(super) struct Query {
    pub(super) statement: String,
    /// The source of each parameter. A repeated placeholder may have another type each time.
    fields: Vec<Field>,
}

pub(super) type Parameters = Vec<Parameter>;

/// Sent as text without a type, so that the server parses it as it would a literal in its place.
pub(super) struct Parameter(String);

/// The columns in the order of their [`Shape`]. A missing one is empty, and so is NULL as text.
pub(super) struct Row(pub(super) Vec<String>);

impl Query {
    pub(super) fn parse(shape: &Shape, text: &str) -> Result<Self, SetupError> {
        let text = text.trim_end_matches(|c: char| c == ';' || c.is_whitespace());
        if text.is_empty() || text.contains('\0') {
            return Err(SetupError::new(shape.key, "expected a SELECT statement"));
        }
        let template = Template::parse(shape.key, text)?;
        let mut subquery = String::new();
        let mut fields = Vec::new();
        let mut parts = template.parts().peekable();
        let mut skipped = 0;
        while let Some((literal, field)) = parts.next() {
            subquery.push_str(&literal[skipped..]);
            skipped = 0;
            let Some(field) = field else {
                continue;
            };
            // Queries from older versions of EMQX have quotes around their placeholders.
            let following = parts.peek().map_or("", |(literal, _)| *literal);
            let is_quote = |c: char| matches!(c, '\'' | '"') && following.starts_with(c);
            if subquery.ends_with(is_quote) {
                subquery.pop();
                skipped = 1;
            }
            fields.push(field);
            subquery.push_str(&format!("${}", fields.len()));
        }
        let spelling = shape
            .checks_spelling
            .then(|| spelling_check(&mut subquery, &mut fields));
        let statement = shape.statement(&subquery, spelling);
        Ok(Self { statement, fields })
    }

    pub(super) fn uses(&self, field: Field) -> bool {
        self.fields.contains(&field)
    }

    /// Returns `None` if a value is not text that PostgreSQL can hold.
    pub(super) fn bind(&self, login: &Login) -> Option<Parameters> {
        let parameters = self.fields.iter().map(|field| {
            let text = String::from_utf8(field.value(login).into_owned()).ok()?;
            (!text.contains('\0')).then_some(Parameter(text))
        });
        parameters.collect()
    }

    /// Sends its request when it is first polled.
    pub(super) async fn run(
        &self,
        client: &Client,
        parameters: &[Parameter],
    ) -> Result<Vec<Row>, Error> {
        let mut typed: Vec<(&(dyn ToSql + Sync), Type)> = Vec::new();
        for parameter in parameters {
            typed.push((parameter, Type::UNKNOWN));
        }
        let mut rows = Vec::new();
        for row in client.query_typed(&self.statement, &typed).await? {
            let mut values = Vec::new();
            for index in 0..row.len() {
                let value: Option<String> = row.try_get(index)?;
                values.push(value.unwrap_or_default());
            }
            rows.push(Row(values));
        }
        Ok(rows)
    }
}

/// An expression for whether the client's name differs from the name in its row. That is its user
/// name or, if the query does not use it, its client ID. Adds the parameter and the column that it
/// needs. The server rejects it if `subquery` is not plain and has no column called like that
/// placeholder, because nothing else tells how many names find that row.
fn spelling_check(subquery: &mut String, fields: &mut Vec<Field>) -> String {
    let (field, name_column) = if fields.contains(&Field::UserName) {
        (Field::UserName, "username")
    } else if fields.contains(&Field::ClientId) {
        (Field::ClientId, "clientid")
    } else {
        return "false::text".to_owned();
    };
    fields.push(field);
    let sent = format!("${}::text", fields.len());
    // The column's own collation may ignore case. The cast drops the padding of a `char(n)`.
    let differs_from = |column: &str| {
        format!("{sent} IS DISTINCT FROM (query_result.{column}::text COLLATE \"C\")")
    };
    let Some(extended) = add_name_to_plain_query(subquery) else {
        return format!("({})::text", differs_from(name_column));
    };
    *subquery = extended;
    // Here, that column is optional. As JSON, a `char(n)` keeps its padding.
    let selected = format!("to_json(query_result) ->> '{name_column}'");
    let differs = differs_from(ADDED_NAME);
    format!("({differs} OR {sent} NOT IN ({selected}, rtrim({selected})))::text")
}

/// Makes a *plain* query also return the column that it searches, so that EMQX's usual one works as
/// it is. That is `SELECT columns FROM table WHERE column = $1`, with or without `LIMIT 1`.
fn add_name_to_plain_query(subquery: &str) -> Option<String> {
    let text = subquery.to_ascii_lowercase().replace('=', " = ");
    let (head, tail) = text.split_once("$1")?;
    // Without quotes and comments, neither case nor spacing has a meaning.
    let is_plain =
        |c: char| c.is_ascii_alphanumeric() || c.is_ascii_whitespace() || "_.,*=".contains(c);
    let tail = Vec::from_iter(tail.split_whitespace());
    if !head.chars().all(is_plain) || !matches!(tail.as_slice(), [] | ["limit", "1"]) {
        return None;
    }
    let head = Vec::from_iter(head.split_whitespace());
    let ["select", columns @ .., "from", table, "where", name, "="] = head.as_slice() else {
        return None;
    };
    let columns = columns.join(" ");
    Some(format!(
        "select {columns}, {name} AS {ADDED_NAME} from {table} where {name} = $1"
    ))
}

impl Shape {
    /// Of all values in a result. A character takes up to four bytes.
    pub(super) const fn max_bytes(&self) -> usize {
        let columns = self.required.len() + self.optional.len() + self.as_json.len();
        self.max_rows * columns * VALUE_LIMIT * 4
    }

    fn statement(&self, subquery: &str, last_column: Option<String>) -> String {
        let required = self.required.iter();
        let required = required.map(|name| format!("query_result.{name}::text"));
        // Unlike a column, a field of a JSON object may be missing.
        let optional = self.optional.iter();
        let optional = optional.map(|name| format!("to_json(query_result) ->> '{name}'"));
        let as_json = self.as_json.iter();
        let as_json = as_json.map(|name| format!("(to_json(query_result) -> '{name}')::text"));
        let values = required.chain(optional).chain(as_json).chain(last_column);
        let columns = values.map(|value| format!("left({value}, {VALUE_LIMIT})"));
        let columns = Vec::from_iter(columns).join(", ");
        let max_rows = self.max_rows;
        // The line break ends a comment on the last line.
        format!("SELECT {columns} FROM ({subquery}\n) AS query_result LIMIT {max_rows}")
    }
}

impl Row {
    /// `N` is the number of columns in the query's [`Shape`].
    pub(super) fn values<const N: usize>(&self) -> Result<[&str; N], &'static str> {
        if self.0.iter().any(|value| value.len() >= VALUE_LIMIT) {
            return Err("a value is too long");
        }
        let values = Vec::from_iter(self.0.iter().map(String::as_str));
        values.try_into().map_err(|_| "it has unexpected columns")
    }
}

/// Shows nothing, because the value may be a password.
impl std::fmt::Debug for Parameter {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Parameter")
    }
}

impl ToSql for Parameter {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn StdError + Sync + Send>> {
        out.extend_from_slice(self.0.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}
