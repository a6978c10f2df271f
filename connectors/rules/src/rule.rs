//! A parsed rule and the shape of its output.

use crate::error::{EvalError, SyntaxError};
use crate::evaluator::Evaluator;
use crate::expression::{Expr, Item, Statement};
use crate::functions::Environment;
use crate::parser::{Parser, Schema};
use crate::value::Value;

/// A top-level field of a rule's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    /// The input field, if the column is exactly that field, as in `id AS msg_id`.
    pub field: Option<String>,
}

/// A `SELECT` statement that filters and reshapes messages.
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
        let columns = columns(&statement.items);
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

    /// Whether the rule selects `*`.
    pub fn selects_all(&self) -> bool {
        self.statement.selects_all
    }

    /// Whether the rule has a `WHERE` clause.
    pub fn has_filter(&self) -> bool {
        self.statement.filter.is_some()
    }

    /// Maps an input object to an output object, or to `None` if `WHERE` filters it out. Matching
    /// the `FROM` topics is left to the caller.
    pub fn evaluate<'a>(
        &'a self,
        input: &Value<'a>,
        env: &Environment,
    ) -> Result<Option<Value<'a>>, EvalError> {
        Evaluator::new(input, env).run(&self.statement)
    }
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
