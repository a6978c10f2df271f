//! A parsed rule and the shape of its output.

use crate::error::{EvalError, SyntaxError};
use crate::evaluator::{self, Extent, Output};
use crate::expression::{Expr, Item, SchemaUse, Statement};
use crate::field_check;
use crate::functions::{Context, Environment};
use crate::parser::{Parser, Schema};
use crate::path::Segment;
use crate::payload_use::PayloadUse;
use crate::protobuf::{SchemaError, Schemas};
use crate::value::Value;

/// A top-level field of a rule's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    /// The input field, if the column is exactly that field, as in `id AS msg_id`.
    pub field: Option<String>,
}

/// A `SELECT` or `FOREACH` statement that filters, splits and reshapes messages.
#[derive(Debug)]
pub struct Rule {
    statement: Statement,
    columns: Vec<Column>,
}

impl Rule {
    /// `check_topic` validates each `FROM` topic. `schema` is then given all of them.
    pub fn parse(
        sql: &str,
        check_topic: &dyn Fn(&str) -> Result<(), String>,
        schema: &dyn Fn(&[String]) -> Schema<'static>,
    ) -> Result<Self, SyntaxError> {
        let statement = Parser::new(sql)?.statement(check_topic, schema)?;
        let columns = columns(statement.output_items());
        Ok(Self { statement, columns })
    }

    /// The topics after `FROM`.
    pub fn topics(&self) -> &[String] {
        &self.statement.topics
    }

    /// The distinct output names in order, without those that `*` adds.
    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    pub fn has_column(&self, name: &str) -> bool {
        self.columns.iter().any(|column| column.name == name)
    }

    /// Whether the rule selects `*`. With `FOREACH`, that does not include the payload.
    pub fn selects_all(&self) -> bool {
        self.statement.selects_all
    }

    /// Whether the rule has a `WHERE` or an `INCASE`.
    pub fn has_filter(&self) -> bool {
        let mut foreach = self.statement.foreach.iter();
        self.statement.filter.is_some() || foreach.any(|foreach| foreach.filter.is_some())
    }

    /// Whether a message can have several outputs.
    pub fn is_foreach(&self) -> bool {
        self.statement.foreach.is_some()
    }

    /// Whether a node of cluster version 3 could not parse the rule.
    pub fn needs_version_4(&self) -> bool {
        self.statement.needs_version_4
    }

    /// Whether the rule calls `spb_decode`, and so has a use for [`Context::aliases`].
    pub fn decodes_sparkplug(&self) -> bool {
        self.statement.decoders.sparkplug
    }

    /// Whether the column is the time of a Sparkplug metric, which counts milliseconds.
    ///
    /// That is `coalesce(metric.timestamp, message.timestamp, timestamp)` in a rule that calls
    /// `spb_decode`, whatever the element and the decoded payload are called.
    pub fn is_metric_time(&self, column: &str) -> bool {
        let mut items = self.statement.output_items().iter();
        let last = items.rfind(|item| item.target[0] == column);
        self.decodes_sparkplug() && last.is_some_and(|item| coalesces_timestamps(&item.expr))
    }

    /// The distinct schemas and types that the rule decodes.
    pub fn schema_uses(&self) -> &[SchemaUse] {
        &self.statement.decoders.schemas
    }

    /// Checks that `schemas` has every schema and type that the rule decodes.
    pub fn check_schemas(&self, schemas: &Schemas) -> Result<(), SchemaError> {
        for used in self.schema_uses() {
            schemas.find(&used.schema, &used.message_type)?;
        }
        Ok(())
    }

    /// Checks that the types in `schemas` have the fields that the rule reads from them. An
    /// evaluation would treat any other field as missing.
    pub fn check_fields(&self, schemas: &Schemas) -> Result<(), SchemaError> {
        field_check::check(&self.statement, schemas)
    }

    /// Maps an input object to output objects. If one element of `FOREACH` fails, the message has
    /// no output at all. Matching the `FROM` topics is left to the caller.
    pub fn outputs<'a>(
        &'a self,
        input: &Value<'a>,
        env: &Environment,
        context: Context<'_, 'a>,
    ) -> Result<Vec<Output<'a>>, EvalError> {
        evaluator::run(&self.statement, Extent::Whole, input, env, context)
    }

    /// The names of the columns that depend on the payload, or on the element of `FOREACH`.
    pub fn payload_columns(&self) -> impl Iterator<Item = &str> {
        let usage = PayloadUse::of(&self.statement);
        let items = self.statement.output_items().iter();
        items
            .filter(move |item| usage.includes(&item.expr))
            .map(|item| item.target[0].as_str())
    }

    /// The one output for a message whose payload means nothing. It lacks the
    /// [payload's columns](Self::payload_columns), and what `*` adds. Of the conditions that `WHERE`
    /// joins with `AND`, only those that do not depend on the payload can filter it out.
    pub fn output_without_payload<'a>(
        &'a self,
        input: &Value<'a>,
        env: &Environment,
        context: Context<'_, 'a>,
    ) -> Result<Option<Value<'a>>, EvalError> {
        let extent = Extent::WithoutPayload;
        let mut outputs = evaluator::run(&self.statement, extent, input, env, context)?;
        Ok(outputs.pop().map(|output| output.value))
    }

    /// The output of a `SELECT` rule that needs no [`Context`], unless `WHERE` filters it out.
    pub fn evaluate<'a>(
        &'a self,
        input: &Value<'a>,
        env: &Environment,
    ) -> Result<Option<Value<'a>>, EvalError> {
        if self.is_foreach() {
            return Err(EvalError::new("`FOREACH` cannot be used here"));
        }
        let mut outputs = self.outputs(input, env, Context::default())?;
        Ok(outputs.pop().map(|output| output.value))
    }
}

fn coalesces_timestamps(expr: &Expr) -> bool {
    let Expr::Call(function, arguments, _) = expr else {
        return false;
    };
    let [metric, message, Expr::Field(field, _)] = arguments.as_slice() else {
        return false;
    };
    let reads_both = reads_timestamp(metric) && reads_timestamp(message);
    function.name == "coalesce" && reads_both && field == "timestamp"
}

fn reads_timestamp(expr: &Expr) -> bool {
    let Expr::Access(_, path) = expr else {
        return false;
    };
    matches!(path.as_slice(), [Segment::Key(key)] if key == "timestamp")
}

fn columns(items: &[Item]) -> Vec<Column> {
    let mut columns: Vec<Column> = Vec::new();
    for item in items {
        let name = item.target[0].clone();
        let is_top_level = item.target.len() == 1;
        let field = match &item.expr {
            Expr::Field(field, path) if is_top_level && path.is_empty() => Some(field.clone()),
            _ => None,
        };
        match columns.iter().position(|column| column.name == name) {
            Some(index) => columns[index].field = field,
            None => columns.push(Column { name, field }),
        }
    }
    columns
}
