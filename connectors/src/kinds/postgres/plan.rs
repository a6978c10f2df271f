//! Derives the statements of one edition from its settings and the server's description of its
//! table. They contain only names that the server has quoted itself.

use std::collections::BTreeSet;

use quorate_model::session::event::{CONNECTED_PATTERN, DISCONNECTED_PATTERN};
use quorate_rules::{Rule, TENANT_FIELD};
use serde::Deserialize;

use super::errors::{INPUT_CODES, NO_PRIVILEGE, ROW_CLASSES};
use crate::settings::{InvalidSetting, OptionSpec, Settings};
use crate::sparkplug::has_standard_columns;

pub(super) const TABLE: OptionSpec = OptionSpec::new(
    "table",
    "Table to fill; initially mqtt_messages, mqtt_clients for client events, or sparkplug_metrics",
)
.shaping();
pub(super) const UPSERT_KEY: OptionSpec = OptionSpec::new(
    "upsert_key",
    "Unique columns, separated by commas; a message replaces the row with the same key",
)
.shaping();
pub(super) const UPSERT_VERSION: OptionSpec = OptionSpec::new(
    "upsert_version",
    "Column that must increase for a row to be replaced",
)
.shaping();

/// A table that the sink can create. Its columns are named after the fields that fill them.
struct Layout {
    name: &'static str,
    /// For a sink over all tenants, whose table also has the column `tenant`.
    spanning_name: &'static str,
    /// Has no constraint for `upsert_key`.
    definition: &'static str,
    /// An existing table without these would lose the essence of the messages.
    required: &'static [&'static str],
    upsert_key: Option<&'static str>,
    upsert_version: Option<&'static str>,
}

const MESSAGES: Layout = Layout {
    name: "mqtt_messages",
    spanning_name: "mqtt_messages_by_tenant",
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
    spanning_name: "mqtt_clients_by_tenant",
    definition: "clientid text NOT NULL, connected boolean NOT NULL, username text, node text, \
                 peerhost inet, connected_at timestamptz, disconnected_at timestamptz, \
                 reason text, epoch bigint NOT NULL, version bigint NOT NULL",
    required: &["clientid", "connected", "version"],
    upsert_key: Some("clientid"),
    upsert_version: Some("version"),
};

const METRICS: Layout = Layout {
    name: "sparkplug_metrics",
    spanning_name: "sparkplug_metrics_by_tenant",
    definition: "id text COLLATE \"C\" PRIMARY KEY, time timestamptz NOT NULL, \
                 group_id text NOT NULL, node_id text NOT NULL, device_id text, \
                 message_type text NOT NULL, name text, alias numeric(20), type text, value text, \
                 number double precision",
    required: &[],
    upsert_key: None,
    upsert_version: None,
};

/// Returns a [`Description`] as JSON. A type has no length, because a cast would truncate a value
/// where an assignment rejects it. No column counts as mandatory if a rewrite rule or a `BEFORE
/// INSERT` row trigger (`tgtype` 7), also of a partition, could fill it. TimescaleDB's fills none.
/// `tgtype` 20 stands for `INSERT` or `UPDATE`.
///
/// A domain has its base type's length, so a column is described by that base type, and the
/// assignment checks the domain. `layers` unwraps each column's domains and arrays. An array of a
/// domain over an array has no such equivalent and keeps its type, whose input function rejects
/// long values. `parts` is planned first, because its error for an invalid name is the clearest.
pub(super) const DESCRIBE: &str = "WITH RECURSIVE
    parts AS MATERIALIZED (SELECT part FROM unnest(parse_ident($1)) part),
    layers (number, layer, arrays) AS (
    SELECT attnum, atttypid, 0 FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0
    UNION ALL SELECT number, wrapped.oid, arrays + (wrapper.typtype <> 'd')::int
    FROM layers JOIN pg_type wrapper ON wrapper.oid = layer JOIN pg_type wrapped
    ON wrapped.oid = CASE wrapper.typtype WHEN 'd' THEN wrapper.typbasetype ELSE wrapper.typelem END
    WHERE wrapper.typtype = 'd' OR wrapped.typarray = wrapper.oid)
SELECT json_build_object(
    'table', (SELECT string_agg(quote_ident(part), '.') FROM parts),
    'exists', to_regclass($1) IS NOT NULL,
    'has_row_security', row_security_active(to_regclass($1)::oid) IS TRUE,
    'has_plpgsql', EXISTS (
        SELECT FROM pg_language WHERE lanname = 'plpgsql' AND has_language_privilege(oid, 'USAGE')),
    'observes_order', EXISTS (
        WITH RECURSIVE tree (member) AS (SELECT to_regclass($1)::oid
            UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = member)
        SELECT FROM tree JOIN pg_class ON pg_class.oid = member
        WHERE relkind NOT IN ('r', 'p')
        OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = member AND tgtype & 20 <> 0
            AND NOT tgisinternal AND tgenabled <> 'D' AND tgname <> 'ts_insert_blocker')
        OR EXISTS (SELECT FROM pg_constraint WHERE conrelid = member AND confrelid = member)
        OR 1 < (SELECT count(*) FROM pg_index
            WHERE indrelid = member AND (indisunique OR indisexclusion))),
    'columns', ARRAY(
        SELECT json_build_array(attname, quote_ident(attname), format_type(coalesce((
            SELECT CASE arrays WHEN 0 THEN layer WHEN 1 THEN typarray END
            FROM layers JOIN pg_type ON pg_type.oid = layer WHERE number = attnum AND typtype <> 'd'
            ORDER BY arrays DESC LIMIT 1), atttypid), -1))
        FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped
        AND attgenerated = '' ORDER BY attnum),
    'mandatory_columns', ARRAY(
        SELECT attname FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
        JOIN pg_class ON pg_class.oid = attrelid
        WHERE attrelid = to_regclass($1) AND attnum > 0 AND (attnotnull OR attnum IN (
            SELECT number FROM layers JOIN pg_type ON pg_type.oid = layer
            WHERE arrays = 0 AND typnotnull))
        AND NOT atthasdef AND attidentity = '' AND typdefault IS NULL
        AND relkind IN ('r', 'p') AND NOT relhasrules AND NOT EXISTS (
            WITH RECURSIVE tree (member) AS (SELECT to_regclass($1)::oid
                UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = member)
            SELECT FROM pg_trigger JOIN tree ON tgrelid = member
            WHERE tgtype & 7 = 7 AND tgenabled <> 'D' AND tgname <> 'ts_insert_blocker')
        ORDER BY attnum),
    'unique_keys', ARRAY(
        SELECT json_agg(quote_ident(attname)) FROM pg_index JOIN pg_attribute
        ON attrelid = indrelid AND attnum = ANY((indkey::int2[])[0:indnkeyatts - 1])
        WHERE indrelid = to_regclass($1) AND indisunique AND indisvalid AND indimmediate
        AND indpred IS NULL AND indexprs IS NULL GROUP BY indexrelid ORDER BY count(*)))::text";

/// Follows [`Plan::isolate`]. Returns the index, SQLSTATE and message of each rejected row.
pub(super) const LIST_REJECTED: &str = "SELECT (item->>0)::bigint, item->>1, item->>2 \
    FROM unnest(current_setting('quorate.rejected')::json[]) item";

/// The server cuts the message of a rejected row to this length.
const MAX_REASON_CHARS: usize = 500;
/// Of a row of [`LIST_REJECTED`].
pub(super) const MAX_REJECTION_BYTES: usize = 4 * MAX_REASON_CHARS + 32;
/// PostgreSQL's own limit.
const MAX_COLUMNS: usize = 1_600;

/// A chunk that fails is split this many ways, and then into single rows.
const FAN_OUT: usize = 6;
const CHUNK_ROWS: usize = FAN_OUT * FAN_OUT;

#[derive(Deserialize)]
pub(super) struct Description {
    /// Quoted.
    table: String,
    pub(super) exists: bool,
    has_row_security: bool,
    has_plpgsql: bool,
    observes_order: bool,
    /// The name, the quoted name and the type without domains.
    columns: Vec<(String, String, String)>,
    /// Every row that omits one of these is rejected.
    mandatory_columns: Vec<String>,
    unique_keys: Vec<Vec<String>>,
}

/// What an edition's settings say about its table.
pub(super) struct TableSpec<'a> {
    settings: &'a Settings,
    layout: &'static Layout,
    pub(super) name: &'a str,
    upsert_key: Option<String>,
    upsert_version: Option<&'a str>,
}

pub(super) struct Plan {
    /// Quoted.
    pub(super) table: String,
    pub(super) columns: Vec<Column>,
    pub(super) conflict: Conflict,
    /// A trigger, or a constraint between rows other than the key, could tell if the rows of an
    /// upsert were reordered or merged. `insert` then fails if it changes a row twice.
    pub(super) observes_order: bool,
    /// Whether the user may run `isolate`.
    pub(super) has_plpgsql: bool,
    /// Inserts all rows or none. It takes one array of text for each column.
    pub(super) insert: String,
    /// Takes the same arrays, and opens a cursor over their chunks: a `DO` block has no parameters.
    pub(super) declare: String,
    /// Inserts the rows of that cursor in order, apart from those that the table rejects.
    pub(super) isolate: String,
}

pub(super) struct Column {
    pub(super) name: String,
    pub(super) quoted: String,
    pub(super) type_name: String,
    /// The field of the rule's output that fills it.
    pub(super) field: String,
    /// The message's field, if the rule passes that on unchanged.
    pub(super) input: Option<String>,
}

/// What happens to a row whose key exists.
pub(super) enum Conflict {
    Reject,
    /// Only for a key with the message ID. Ignoring any other would hide a lost message.
    Ignore {
        key: String,
    },
    /// The numbers are indexes of columns.
    Replace {
        key: Vec<usize>,
        version: Option<usize>,
    },
}

impl Description {
    /// By repeating a column, a hostile server could have each payload copied thousands of times.
    fn is_possible(&self) -> bool {
        let mut names = BTreeSet::new();
        self.columns.len().max(self.mandatory_columns.len()) <= MAX_COLUMNS
            && self.columns.iter().all(|(name, _, _)| names.insert(name))
    }
}

impl Layout {
    fn key(&self, settings: &Settings) -> Option<String> {
        let key = self.upsert_key?;
        if settings.spans_tenants {
            return Some(format!("{TENANT_FIELD},{key}"));
        }
        Some(key.to_owned())
    }
}

impl<'a> TableSpec<'a> {
    pub(super) fn new(settings: &'a Settings) -> Result<Self, InvalidSetting> {
        if settings.get(UPSERT_VERSION).is_some() && settings.get(UPSERT_KEY).is_none() {
            return Err(UPSERT_VERSION.invalid("it needs `upsert_key`"));
        }
        let layout = default_layout(settings);
        let default_name = if settings.spans_tenants {
            layout.spanning_name
        } else {
            layout.name
        };
        let given_key = settings.get(UPSERT_KEY).map(str::to_owned);
        Ok(Self {
            settings,
            layout,
            name: settings.get(TABLE).unwrap_or(default_name),
            upsert_key: given_key.or_else(|| layout.key(settings)),
            upsert_version: settings.get(UPSERT_VERSION).or(layout.upsert_version),
        })
    }

    /// Without a version, the last message for a key wins, whichever client has published it.
    pub(super) const fn needs_total_order(&self) -> bool {
        self.upsert_key.is_some() && self.upsert_version.is_none()
    }

    /// `None` if the table exists, or its columns are for the operator to choose.
    pub(super) fn create_statement(&self, description: &Description) -> Option<String> {
        let has_own_columns = self.settings.reshapes() && self.layout.name != METRICS.name;
        if description.exists || has_own_columns {
            return None;
        }
        let table = &description.table;
        let mut definition = self.layout.definition.to_owned();
        if self.settings.spans_tenants {
            definition = format!("{TENANT_FIELD} text NOT NULL, {definition}");
        }
        if let Some(key) = self.layout.key(self.settings) {
            definition = format!("{definition}, PRIMARY KEY ({key})");
        }
        Some(format!("CREATE TABLE IF NOT EXISTS {table} ({definition})"))
    }

    pub(super) fn plan(&self, description: &Description) -> Result<Plan, String> {
        let table = &description.table;
        if !description.exists {
            return Err(format!(
                "there is no table {table}; create one with the rule's columns, and name it in \
                 `table`"
            ));
        }
        if !description.is_possible() {
            return Err(format!(
                "the server describes {table} with columns that no table can have"
            ));
        }
        let columns = self.map_columns(description);
        self.check_columns(table, &columns)?;
        for name in &description.mandatory_columns {
            if !columns.iter().any(|column| column.name == *name) {
                return Err(format!(
                    "column `{name}` of {table} is NOT NULL, but the sink does not fill it; give \
                     it a default, or name it with AS in the rule"
                ));
            }
        }
        let conflict = self.conflict(description, &columns)?;
        let parameters = list(&columns, |number, _| format!("${number}"));
        let slices = list(&columns, |number, _| {
            format!("quorate_chunk.c{number}[quorate_done + 1:quorate_done + quorate_step]")
        });
        let insert_slice = insert_statement(description, &columns, &conflict, &slices);
        Ok(Plan {
            table: table.clone(),
            observes_order: description.observes_order,
            has_plpgsql: description.has_plpgsql,
            insert: insert_statement(description, &columns, &conflict, &parameters),
            declare: declare_statement(&columns),
            isolate: isolate_statement(&insert_slice, description.has_row_security),
            columns,
            conflict,
        })
    }

    /// Returns those of the table's columns that the rule's output has a field for.
    fn map_columns(&self, description: &Description) -> Vec<Column> {
        let settings = self.settings;
        let selected = settings.rule.as_ref().map_or(&[][..], Rule::columns);
        let selects_all = settings.rule.as_ref().is_none_or(Rule::selects_all);
        let mut columns = Vec::new();
        for (name, quoted, type_name) in &description.columns {
            let name = name.as_str();
            let item = selected
                .iter()
                .find(|item| item.name.eq_ignore_ascii_case(name));
            let (field, input) = match item {
                Some(item) => (item.name.as_str(), item.field.as_deref()),
                None if selects_all && settings.input_fields().contains(&name) => {
                    (name, Some(name))
                }
                None if name == TENANT_FIELD && settings.adds_tenant() => (name, Some(name)),
                None => continue,
            };
            columns.push(Column {
                name: name.to_owned(),
                quoted: quoted.clone(),
                type_name: type_name.clone(),
                field: field.to_owned(),
                input: input.map(str::to_owned),
            });
        }
        columns
    }

    fn check_columns(&self, table: &str, columns: &[Column]) -> Result<(), String> {
        let selected = self.settings.rule.iter().flat_map(Rule::columns);
        let mut required: Vec<&str> = selected.map(|column| column.name.as_str()).collect();
        let has_default_output = required.is_empty() || self.settings.adds_tenant();
        if required.is_empty() {
            required.extend(self.layout.required);
        }
        if has_default_output && self.settings.spans_tenants {
            required.push(TENANT_FIELD);
        }
        for field in required {
            if !columns.iter().any(|column| column.field == field) {
                return Err(format!(
                    "table {table} has no column `{field}`; add it, or name a column with AS in \
                     the rule"
                ));
            }
        }
        Ok(())
    }

    fn conflict(&self, description: &Description, columns: &[Column]) -> Result<Conflict, String> {
        let table = &description.table;
        let find = |name: &str| {
            let index = columns.iter().position(|column| column.name == name.trim());
            index.ok_or_else(|| format!("the sink fills no column `{name}` of {table}"))
        };
        if let Some(key) = &self.upsert_key {
            let key: Vec<usize> = key.split(',').map(find).collect::<Result<_, _>>()?;
            let has_tenant = key.iter().any(|index| columns[*index].holds(TENANT_FIELD));
            if self.settings.spans_tenants && !has_tenant {
                return Err(String::from(
                    "one tenant's row would replace another's; add a column with the field \
                     `tenant` to `upsert_key`",
                ));
            }
            return Ok(Conflict::Replace {
                key,
                version: self.upsert_version.map(find).transpose()?,
            });
        }
        for key in &description.unique_keys {
            let is_id = |column: &Column| column.holds("id") && key.contains(&column.quoted);
            if columns.iter().any(is_id) {
                let key = key.join(", ");
                return Ok(Conflict::Ignore { key });
            }
        }
        Ok(Conflict::Reject)
    }
}

impl Column {
    pub(super) fn holds(&self, input: &str) -> bool {
        self.input.as_deref() == Some(input)
    }
}

fn default_layout(settings: &Settings) -> &'static Layout {
    let mut topics: Vec<&str> = settings.topics.iter().map(|topic| topic.as_str()).collect();
    topics.sort_unstable();
    if topics == [CONNECTED_PATTERN, DISCONNECTED_PATTERN] && !settings.reshapes() {
        &CLIENTS
    } else if settings.rule.as_ref().is_some_and(has_standard_columns) {
        &METRICS
    } else {
        &MESSAGES
    }
}

/// `arrays` has an expression for each column.
fn insert_statement(
    description: &Description,
    columns: &[Column],
    conflict: &Conflict,
    arrays: &str,
) -> String {
    let table = &description.table;
    let names = list(columns, |_, column| column.quoted.clone());
    let casts = list(columns, |_, column| {
        format!("{0}::{1} AS {0}", column.quoted, column.type_name)
    });
    let insert = format!("INSERT INTO {table} AS stored ({names})");
    let batch = format!("unnest({arrays}) WITH ORDINALITY AS batch ({names}, quorate_order)");
    let plain = format!("{insert} SELECT {casts} FROM {batch} ORDER BY quorate_order");
    let (key, version) = match conflict {
        Conflict::Reject => return plain,
        Conflict::Ignore { key } => return format!("{plain} ON CONFLICT ({key}) DO NOTHING"),
        Conflict::Replace { key, version } => (key, version),
    };
    let key: Vec<&str> = key
        .iter()
        .map(|index| columns[*index].quoted.as_str())
        .collect();
    let key = key.join(", ");
    // One statement cannot change a row twice, so it takes only the last message for each key. Rows
    // with a NULL in the key do not conflict, so each is a group of its own.
    let group = format!("{key}, CASE WHEN num_nulls({key}) > 0 THEN quorate_order END");
    let mut order = group.clone();
    let mut condition = String::new();
    if let Some(index) = version {
        let version = &columns[*index].quoted;
        order = format!("{group}, {version} DESC NULLS LAST");
        condition =
            format!("WHERE stored.{version} IS NULL OR stored.{version} < excluded.{version}");
    }
    let assignments = list(columns, |_, column| {
        format!("{0} = excluded.{0}", column.quoted)
    });
    let update = format!("ON CONFLICT ({key}) DO UPDATE SET {assignments} {condition}");
    if description.observes_order {
        return format!("{plain} {update}");
    }
    format!(
        "{insert} SELECT {names} FROM (SELECT DISTINCT ON ({group}) {casts}, quorate_order \
         FROM {batch} ORDER BY {order}, quorate_order DESC) latest ORDER BY quorate_order {update}"
    )
}

fn declare_statement(columns: &[Column]) -> String {
    let slices = list(columns, |number, _| {
        format!("${number}[base + 1:base + {CHUNK_ROWS}] AS c{number}")
    });
    format!(
        "DECLARE quorate_rows NO SCROLL CURSOR FOR SELECT base, {slices} \
         FROM generate_series(0, cardinality($1) - 1, {CHUNK_ROWS}) base"
    )
}

/// The first step inserts no row, so an error of the statement itself fails the whole block.
fn isolate_statement(insert_slice: &str, has_row_security: bool) -> String {
    let mut codes = ROW_CLASSES.map(|class| format!("{class}000")).to_vec();
    codes.extend(INPUT_CODES.map(String::from));
    if has_row_security {
        codes.push(NO_PRIVILEGE.into());
    }
    let codes = codes.join("' OR SQLSTATE '");
    let body = format!(
        "DECLARE
            quorate_rows refcursor := 'quorate_rows';
            quorate_chunk record;
            quorate_done integer;
            quorate_step integer := 0;
            quorate_rejected json[] := ARRAY[]::json[];
        BEGIN
            SET LOCAL plan_cache_mode = force_generic_plan;
            LOOP
                FETCH quorate_rows INTO quorate_chunk;
                EXIT WHEN NOT FOUND;
                quorate_done := 0;
                WHILE quorate_done < cardinality(quorate_chunk.c1) LOOP
                    BEGIN
                        {insert_slice};
                    EXCEPTION WHEN SQLSTATE '{codes}' THEN
                        IF quorate_step = 0 OR SQLSTATE IN ('XX001', 'XX002') THEN
                            RAISE;
                        ELSIF quorate_step > 1 THEN
                            quorate_step := quorate_step / {FAN_OUT};
                            CONTINUE;
                        END IF;
                        quorate_rejected := quorate_rejected || json_build_array(
                            quorate_chunk.base + quorate_done, SQLSTATE,
                            left(SQLERRM, {MAX_REASON_CHARS}));
                    END;
                    quorate_done := quorate_done + quorate_step;
                    quorate_step := CASE
                        WHEN quorate_done % {CHUNK_ROWS} = 0 THEN {CHUNK_ROWS}
                        WHEN quorate_done % {FAN_OUT} = 0 THEN {FAN_OUT}
                        ELSE 1 END;
                END LOOP;
            END LOOP;
            PERFORM set_config('quorate.rejected', quorate_rejected::text, true);
        END"
    );
    // A column may be named like a variable, such as `found`, or contain any dollar quote.
    let literal = body.replace('\\', "\\\\").replace('\'', "''");
    format!("DO E'#variable_conflict use_column\n{literal}'")
}

/// Numbers the columns from 1.
fn list(columns: &[Column], format: impl Fn(usize, &Column) -> String) -> String {
    let items = (1..)
        .zip(columns)
        .map(|(number, column)| format(number, column));
    items.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use quorate_model::object::{ConnectorSpec, Options};
    use quorate_model::topic::filter::TopicFilter;

    use super::*;
    use crate::settings::Context;

    #[test]
    fn upsert_over_all_tenants_needs_the_tenant_in_its_key() {
        let mut topics = Vec::new();
        for pattern in [CONNECTED_PATTERN, DISCONNECTED_PATTERN] {
            let filter = TopicFilter::new(pattern).unwrap();
            topics.extend([filter.for_all_tenants().unwrap(), filter]);
        }
        let column = |name: &str| (name.to_owned(), name.to_owned(), String::from("text"));
        let names = ["tenant", "clientid", "connected", "version"];
        let description = Description {
            table: String::from("t"),
            exists: true,
            has_row_security: false,
            has_plpgsql: true,
            observes_order: false,
            columns: names.map(column).to_vec(),
            mandatory_columns: Vec::new(),
            unique_keys: Vec::new(),
        };
        let insert = |spec: &ConnectorSpec| {
            let settings = Settings::new(spec, &Options::default(), &topics, Context::offline());
            let settings = settings.unwrap();
            let table = TableSpec::new(&settings).unwrap();
            assert_eq!(table.name, "mqtt_clients_by_tenant");
            table.plan(&description).map(|plan| plan.insert)
        };
        let mut spec = ConnectorSpec {
            url: String::from("postgres://host/db"),
            ..ConnectorSpec::default()
        };
        let statement = insert(&spec).unwrap();
        assert!(statement.contains("ON CONFLICT (tenant, clientid)"));
        spec.options.set(UPSERT_KEY.name, "clientid");
        assert!(insert(&spec).unwrap_err().contains("`upsert_key`"));
    }

    #[test]
    fn description_that_repeats_a_column_is_refused() {
        let column = |name: &str| (name.to_owned(), name.to_owned(), String::from("text"));
        let description = Description {
            table: String::from("t"),
            exists: true,
            has_row_security: false,
            has_plpgsql: true,
            observes_order: false,
            columns: ["id", "payload", "payload"].map(column).to_vec(),
            mandatory_columns: Vec::new(),
            unique_keys: Vec::new(),
        };
        let spec = ConnectorSpec {
            url: String::from("postgres://host/db"),
            ..ConnectorSpec::default()
        };
        let topics = [TopicFilter::new("a").unwrap()];
        let settings = Settings::new(&spec, &Options::default(), &topics, Context::offline());
        let settings = settings.unwrap();
        let plan = TableSpec::new(&settings).unwrap().plan(&description);
        assert!(plan.is_err_and(|reason| reason.contains("no table can have")));
    }
}
