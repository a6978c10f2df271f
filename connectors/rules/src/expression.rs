//! The syntax tree of a rule, with its names resolved.

use crate::functions::Function;
use crate::operators::{Arithmetic, Comparison};
use crate::path::Segment;
use crate::pattern::Pattern;
use crate::value::Value;

pub(crate) const PAYLOAD: &str = "payload";

/// Operator chains are lists, so the parser's nesting limit also bounds the depth of the tree.
#[derive(Debug)]
pub(crate) enum Expr {
    Literal(Value<'static>),
    Array(Vec<Expr>),
    /// An input field and a path into it.
    Field(String, Vec<Segment>),
    /// The value of an earlier item, by its index in [`Statement::items`].
    Alias(usize),
    Access(Box<Expr>, Vec<Segment>),
    Call(&'static Function, Vec<Expr>, Option<Box<Pattern>>),
    /// Applied from left to right.
    Arithmetic(Box<Expr>, Vec<(Arithmetic, Expr)>),
    Test(Box<Expr>, Box<Predicate>),
    Not(Box<Expr>),
    And(Vec<Expr>),
    Or(Vec<Expr>),
    Case(Box<Case>),
}

#[derive(Debug)]
pub(crate) enum Predicate {
    Compare(Comparison, Expr),
    MatchesTopic(Expr),
    In { list: Vec<Expr>, negated: bool },
    Like { pattern: Expr, negated: bool },
    IsNull { negated: bool },
}

#[derive(Debug)]
pub(crate) struct Case {
    pub(crate) subject: Option<Expr>,
    pub(crate) branches: Vec<(Expr, Expr)>,
    pub(crate) otherwise: Expr,
}

/// An item of the `SELECT` list other than `*`.
#[derive(Debug)]
pub(crate) struct Item {
    pub(crate) expr: Expr,
    /// The keys under which the value appears in the output. Never empty.
    pub(crate) target: Vec<String>,
    pub(crate) has_alias: bool,
    /// The earlier items that `expr` refers to.
    pub(crate) dependencies: Vec<usize>,
    /// Whether `WHERE` refers to this item, directly or through another.
    pub(crate) used_by_filter: bool,
}

#[derive(Debug)]
pub(crate) struct Statement {
    pub(crate) selects_all: bool,
    pub(crate) items: Vec<Item>,
    pub(crate) topics: Vec<String>,
    pub(crate) filter: Option<Expr>,
}
