//! Checks the paths of a statement against the Protobuf types that it decodes.
//!
//! A path is refused only if it is missing in every possible message. A field that is declared but
//! unset is therefore fine, and so is one that only some of a value's possible types have.

use crate::error::{nearest, quote};
use crate::expression::{Case, Expr, Predicate, Statement};
use crate::path::Segment;
use crate::protobuf::{Field, Kind, Label, SchemaError, Schemas, Types};
use crate::value::Value;

/// A value with more possible types is not checked, because each alias can double their number.
const MAX_SHAPES: usize = 64;
const MAX_LISTED_FIELDS: usize = 20;

/// The type of a decoded value.
#[derive(Clone, Copy)]
struct Shape<'a> {
    types: &'a Types,
    kind: Kind,
    container: Container,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Container {
    Single,
    Array,
    Map,
}

/// What an expression can evaluate to, besides missing and `null`.
#[derive(Clone)]
enum Inferred<'a> {
    Anything,
    OneOf(Vec<Shape<'a>>),
}

type Checked<'a> = Result<Inferred<'a>, SchemaError>;

pub(crate) fn check(statement: &Statement, schemas: &Schemas) -> Result<(), SchemaError> {
    let mut checker = Checker {
        schemas,
        aliases: Vec::new(),
        element: Inferred::Anything,
        do_aliases: Vec::new(),
    };
    for item in &statement.items {
        let inferred = checker.infer(&item.expr)?;
        checker.aliases.push(inferred);
    }
    checker.check_all(&statement.filter)?;
    let Some(foreach) = &statement.foreach else {
        return Ok(());
    };
    checker.element = checker.element_of(&foreach.array)?;
    for item in &foreach.items {
        let inferred = checker.infer(&item.expr)?;
        checker.do_aliases.push(inferred);
    }
    checker.check_all(&foreach.filter)
}

struct Checker<'a> {
    schemas: &'a Schemas,
    aliases: Vec<Inferred<'a>>,
    element: Inferred<'a>,
    do_aliases: Vec<Inferred<'a>>,
}

impl<'a> Checker<'a> {
    fn infer(&self, expr: &Expr) -> Checked<'a> {
        match expr {
            Expr::Literal(Value::Missing | Value::Null) => return Ok(Inferred::OneOf(Vec::new())),
            Expr::Alias(index) => return Ok(self.aliases[*index].clone()),
            Expr::DoAlias(index) => return Ok(self.do_aliases[*index].clone()),
            Expr::Element => return Ok(self.element.clone()),
            Expr::Access(base, path) => return self.infer(base)?.follow(path),
            Expr::Call(function, arguments, _) => return self.call(function.name, arguments),
            Expr::Case(case) => return self.case(case),
            Expr::Array(elements) => {
                let element = self.any_of(elements)?;
                return Ok(element.convert(Container::Single, Container::Array));
            }
            Expr::Literal(_) | Expr::Field(..) => {}
            Expr::Range(first, last) => self.check_all([&**first, &**last])?,
            Expr::Not(operand) => self.check_all([&**operand])?,
            Expr::And(operands) | Expr::Or(operands) => self.check_all(operands)?,
            Expr::Arithmetic(first, rest) => {
                self.infer(first)?;
                self.check_all(rest.iter().map(|(_, operand)| operand))?;
            }
            Expr::Test(subject, predicate) => {
                self.infer(subject)?;
                self.predicate(predicate)?;
            }
        }
        Ok(Inferred::Anything)
    }

    fn check_all<'e>(&self, list: impl IntoIterator<Item = &'e Expr>) -> Result<(), SchemaError> {
        self.any_of(list).map(drop)
    }

    fn any_of<'e>(&self, list: impl IntoIterator<Item = &'e Expr>) -> Checked<'a> {
        let mut union = Inferred::OneOf(Vec::new());
        for expr in list {
            union = union.or(self.infer(expr)?);
        }
        Ok(union)
    }

    fn element_of(&self, array: &Expr) -> Checked<'a> {
        let array = self.infer(array)?;
        Ok(array.convert(Container::Array, Container::Single))
    }

    fn predicate(&self, predicate: &Predicate) -> Result<(), SchemaError> {
        match predicate {
            Predicate::Compare(_, other)
            | Predicate::MatchesTopic(other)
            | Predicate::Like { pattern: other, .. } => self.check_all([other]),
            Predicate::In { list, .. } => self.check_all(list),
            Predicate::IsNull { .. } => Ok(()),
        }
    }

    fn case(&self, case: &Case) -> Checked<'a> {
        self.check_all(&case.subject)?;
        self.check_all(case.branches.iter().map(|(when, _)| when))?;
        let results = case.branches.iter().map(|(_, then)| then);
        self.any_of(results.chain([&case.otherwise]))
    }

    fn call(&self, name: &str, arguments: &[Expr]) -> Checked<'a> {
        match (name, arguments) {
            (
                "schema_decode",
                [
                    Expr::Literal(Value::Text(schema)),
                    bytes,
                    Expr::Literal(Value::Text(message_type)),
                ],
            ) => {
                self.infer(bytes)?;
                let (types, index) = self.schemas.find(schema, message_type)?;
                Ok(Inferred::OneOf(vec![Shape {
                    types,
                    kind: Kind::Message(index),
                    container: Container::Single,
                }]))
            }
            ("first" | "last" | "coalesce" | "coalesce_ne", [array]) => self.element_of(array),
            ("nth", [position, array]) => {
                self.infer(position)?;
                self.element_of(array)
            }
            ("coalesce" | "coalesce_ne", _) => self.any_of(arguments),
            ("sublist" | "map", [others @ .., collection]) => {
                self.check_all(others)?;
                self.infer(collection)
            }
            ("map_values", [map]) => {
                let map = self.infer(map)?;
                Ok(map.convert(Container::Map, Container::Array))
            }
            // A call with a default is not checked: its author expects the field to be missing.
            ("map_get", [Expr::Literal(Value::Text(key)), map]) => {
                let keys = key.split('.').map(str::to_owned);
                let path: Vec<Segment> = keys.map(Segment::Key).collect();
                self.infer(map)?.follow(&path)
            }
            ("mget", [Expr::Literal(Value::Text(key)), map]) => {
                self.infer(map)?.step(&Segment::Key(key.to_string()))
            }
            _ => {
                self.check_all(arguments)?;
                Ok(Inferred::Anything)
            }
        }
    }
}

impl Inferred<'_> {
    fn or(self, other: Self) -> Self {
        match (self, other) {
            (Self::OneOf(mut shapes), Self::OneOf(more))
                if shapes.len() + more.len() <= MAX_SHAPES =>
            {
                shapes.extend(more);
                Self::OneOf(shapes)
            }
            _ => Self::Anything,
        }
    }

    /// The same contents in another container. Nothing is known unless all of them are in `from`.
    fn convert(self, from: Container, to: Container) -> Self {
        let Self::OneOf(mut shapes) = self else {
            return Self::Anything;
        };
        for shape in &mut shapes {
            if shape.container != from {
                return Self::Anything;
            }
            shape.container = to;
        }
        Self::OneOf(shapes)
    }

    fn follow(self, path: &[Segment]) -> Result<Self, SchemaError> {
        path.iter().try_fold(self, Self::step)
    }

    fn step(self, segment: &Segment) -> Result<Self, SchemaError> {
        let Self::OneOf(shapes) = self else {
            return Ok(Self::Anything);
        };
        if shapes.iter().any(|shape| shape.can_be_json()) {
            return Ok(Self::Anything);
        }
        let found: Vec<_> = shapes
            .iter()
            .filter_map(|shape| shape.step(segment))
            .collect();
        if found.is_empty() && !shapes.is_empty() {
            return Err(SchemaError(refusal(&shapes, segment)));
        }
        Ok(Self::OneOf(found))
    }
}

impl<'a> Shape<'a> {
    fn can_be_json(self) -> bool {
        self.container == Container::Single && self.kind == Kind::String
    }

    /// `None` if the result is always missing.
    fn step(self, segment: &Segment) -> Option<Self> {
        match (self.container, segment) {
            (Container::Array, Segment::Range(..)) => Some(self),
            (Container::Array, Segment::Index(_)) | (Container::Map, Segment::Key(_)) => {
                Some(Self {
                    container: Container::Single,
                    ..self
                })
            }
            (Container::Single, Segment::Key(name)) => {
                let Kind::Message(index) = self.kind else {
                    return None;
                };
                let field = self.types.messages[index].field_named(name)?;
                Some(Self::of_field(self.types, field))
            }
            _ => None,
        }
    }

    fn of_field(types: &'a Types, field: &Field) -> Self {
        let (kind, container) = match (field.label, field.kind) {
            (Label::Map, Kind::Message(entry)) => {
                // Loading the schema has checked that a map's entry has a key and a value.
                let value = &types.messages[entry].fields()[1];
                (value.kind, Container::Map)
            }
            (Label::Repeated, kind) => (kind, Container::Array),
            (_, kind) => (kind, Container::Single),
        };
        Self {
            types,
            kind,
            container,
        }
    }
}

fn refusal(shapes: &[Shape<'_>], segment: &Segment) -> String {
    let Some(name) = segment.key() else {
        return "the rule indexes a value that is not repeated in its Protobuf schema".to_owned();
    };
    let mut names: Vec<&str> = Vec::new();
    for shape in shapes {
        if let (Container::Single, Kind::Message(index)) = (shape.container, shape.kind) {
            let fields = shape.types.messages[index].fields();
            names.extend(fields.iter().map(|field| field.name.as_str()));
        }
    }
    let is_array = shapes.iter().all(|each| each.container == Container::Array);
    let hint = match nearest(name, &names) {
        Some(other) => format!("did you mean `{other}`?"),
        None if is_array => "the value is an array, so use an index or `FOREACH`".to_owned(),
        None if names.is_empty() => "the value has no fields".to_owned(),
        None => {
            names.truncate(MAX_LISTED_FIELDS);
            format!("the fields include: {}", names.join(", "))
        }
    };
    let name = quote(name);
    format!("the rule names the field {name}, which its Protobuf schema lacks; {hint}")
}
