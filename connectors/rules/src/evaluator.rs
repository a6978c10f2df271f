//! Applies a statement to one message.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};

use crate::budget::{Budget, NODE_BYTES};
use crate::error::{EvalError, EvalResult, quote};
use crate::expression::{
    Case, Expr, Foreach, ID, Item, PAYLOAD, Predicate, Statement, TENANT_FIELD,
};
use crate::functions::{Call, Context, Environment, Function};
use crate::operators::{Arithmetic, Comparison, same};
use crate::path::{self, Segment};
use crate::pattern::{Pattern, like, topic_matches};
use crate::payload_use::PayloadUse;
use crate::value::Value;

/// The longest array that `FOREACH` accepts.
pub const MAX_ELEMENTS: usize = 10_000;

/// One result of a rule.
#[derive(Clone, Debug, PartialEq)]
pub struct Output<'a> {
    /// The position of the element in the array of `FOREACH`, from 0, whatever `INCASE` skips.
    /// Always 0 for `SELECT`.
    pub index: u32,
    pub value: Value<'a>,
}

/// Names the element with this [`Output::index`] in an error. It has both numbers, because paths
/// count from 1 and IDs from 0.
pub fn element_name(index: u32) -> String {
    format!("element {} (ID suffix -{index:04})", index + 1)
}

/// Fields and aliases are borrowed until they become part of another value.
type Evaluated<'s, 'a> = EvalResult<Cow<'s, Value<'a>>>;

/// How much of a statement is evaluated.
#[derive(Clone, Copy)]
pub(crate) enum Extent {
    Whole,
    WithoutPayload,
}

pub(crate) fn run<'a>(
    statement: &'a Statement,
    extent: Extent,
    input: &Value<'a>,
    environment: &Environment,
    context: Context<'_, 'a>,
) -> EvalResult<Vec<Output<'a>>> {
    let decodes = statement.decoders.sparkplug || !statement.decoders.schemas.is_empty();
    let budget = if decodes || statement.foreach.is_some() {
        Budget::for_batch(input)
    } else {
        Budget::new(&[input])
    };
    let evaluator = Evaluator {
        input,
        environment,
        context,
        budget: &budget,
        payload: &OnceCell::new(),
        draws: &Cell::new(0),
        aliases: &[],
        element: None,
    };
    let result = match extent {
        Extent::Whole => evaluator.statement(statement),
        Extent::WithoutPayload => evaluator.statement_without_payload(statement),
    };
    let result = result.and_then(|outputs| {
        let repeats = outputs.len().saturating_sub(1);
        let charged = budget.charge_each(repeats, context.repeated_bytes);
        charged.map_err(|error| error.within("repeating the topic and properties"))?;
        Ok(outputs)
    });
    if let Some(work) = context.work {
        work.set(budget.spent());
    }
    result
}

/// What an expression can refer to. Copies for narrower scopes share the budget.
#[derive(Clone, Copy)]
struct Evaluator<'i, 'a> {
    input: &'i Value<'a>,
    environment: &'i Environment,
    context: Context<'i, 'a>,
    budget: &'i Budget,
    /// The payload as JSON, parsed on first use.
    payload: &'i OnceCell<EvalResult<Value<'a>>>,
    draws: &'i Cell<u64>,
    /// The result of each of the statement's items, or `Missing` until it is evaluated. An error
    /// takes effect only when it is read, so `WHERE` can filter a message out before it reaches a
    /// failed alias.
    aliases: &'i [EvalResult<Value<'a>>],
    element: Option<Element<'i, 'a>>,
}

#[derive(Clone, Copy)]
struct Element<'i, 'a> {
    index: u32,
    value: &'i Value<'a>,
    /// The results of the items of `DO` so far.
    aliases: &'i [Value<'a>],
}

impl<'i, 'a> Evaluator<'i, 'a> {
    fn with_aliases(self, aliases: &'i [EvalResult<Value<'a>>]) -> Self {
        Self { aliases, ..self }
    }

    fn with_element(self, index: u32, value: &'i Value<'a>, aliases: &'i [Value<'a>]) -> Self {
        let element = Element {
            index,
            value,
            aliases,
        };
        Self {
            element: Some(element),
            ..self
        }
    }

    fn statement(&self, statement: &'a Statement) -> EvalResult<Vec<Output<'a>>> {
        let mut results = vec![Ok(Value::Missing); statement.items.len()];
        // Evaluating aliases in order, not on demand, keeps a chain of them off the stack.
        for (index, item) in statement.items.iter().enumerate() {
            if item.used_by_filter {
                results[index] = self.with_aliases(&results).owned(&item.expr);
            }
        }
        let filter = statement.filter.as_ref();
        if !self.with_aliases(&results).passes(filter, "WHERE")? {
            return Ok(Vec::new());
        }
        for (index, item) in statement.items.iter().enumerate() {
            if !item.used_by_filter {
                results[index] = self.with_aliases(&results).owned(&item.expr);
            }
        }
        if let Some(foreach) = &statement.foreach {
            let evaluator = self.with_aliases(&results);
            return evaluator.foreach(foreach, statement.selects_all);
        }
        let mut values = Vec::with_capacity(results.len());
        for (item, result) in statement.items.iter().zip(results) {
            values.push(result.map_err(|error| within_item(&error, item))?);
        }
        let base = if statement.selects_all {
            self.budget.copy(self.input)?
        } else {
            Value::Object(Vec::with_capacity(values.len()))
        };
        let value = assemble(base, &statement.items, values, self.budget)?;
        Ok(vec![Output { index: 0, value }])
    }

    fn statement_without_payload(&self, statement: &'a Statement) -> EvalResult<Vec<Output<'a>>> {
        let usage = PayloadUse::of(statement);
        let mut results = vec![Ok(Value::Missing); statement.items.len()];
        for (index, item) in statement.items.iter().enumerate() {
            if !usage.includes(&item.expr) {
                results[index] = self.with_aliases(&results).owned(&item.expr);
            }
        }
        let evaluator = self.with_aliases(&results);
        let conditions = match &statement.filter {
            Some(Expr::And(operands)) => operands.as_slice(),
            other => other.as_slice(),
        };
        for condition in conditions {
            if !usage.includes(condition) && !evaluator.passes(Some(condition), "WHERE")? {
                return Ok(Vec::new());
            }
        }
        let items = statement.output_items();
        let element = Value::Missing;
        let mut values = Vec::with_capacity(items.len());
        for item in items {
            let mut result = Ok(Value::Missing);
            if !usage.includes(&item.expr) {
                result = evaluator
                    .with_element(0, &element, &values)
                    .owned(&item.expr);
            }
            values.push(result.map_err(|error| within_item(&error, item))?);
        }
        let value = assemble(Value::Object(Vec::new()), items, values, self.budget)?;
        Ok(vec![Output { index: 0, value }])
    }

    fn foreach(&self, foreach: &'a Foreach, selects_all: bool) -> EvalResult<Vec<Output<'a>>> {
        let within_foreach = |error: EvalError| error.within("FOREACH");
        let array = self.collection(&foreach.array).map_err(within_foreach)?;
        let elements = array.as_array().map_err(within_foreach)?;
        if elements.len() > MAX_ELEMENTS {
            let count = elements.len();
            let problem = format!("the array has {count} elements, more than {MAX_ELEMENTS}");
            return Err(within_foreach(EvalError::new(problem)));
        }
        self.budget.charge_each(elements.len(), foreach.cost)?;
        let mut outputs = Vec::new();
        for (index, element) in (0..).zip(elements) {
            let output = self
                .element_output(foreach, selects_all, index, element)
                .map_err(|error| error.within(&element_name(index)))?;
            outputs.extend(output.map(|value| Output { index, value }));
        }
        Ok(outputs)
    }

    /// Evaluates the array of `FOREACH`, and parses it if it is a string.
    fn collection(&self, expr: &'a Expr) -> Evaluated<'_, 'a> {
        let value = self.evaluate(expr)?;
        if value.as_bytes().is_none() {
            return Ok(value);
        }
        self.budget.decode(&value).map(Cow::Owned)
    }

    fn element_output(
        &self,
        foreach: &'a Foreach,
        selects_all: bool,
        index: u32,
        element: &Value<'a>,
    ) -> EvalResult<Option<Value<'a>>> {
        let evaluator = self.with_element(index, element, &[]);
        if !evaluator.passes(foreach.filter.as_ref(), "INCASE")? {
            return Ok(None);
        }
        let mut values = Vec::with_capacity(foreach.items.len());
        for item in &foreach.items {
            let result = self.with_element(index, element, &values).owned(&item.expr);
            values.push(result.map_err(|error| within_item(&error, item))?);
        }
        let base = if selects_all {
            evaluator.fields_without_payload()?
        } else {
            Value::Object(Vec::with_capacity(values.len()))
        };
        assemble(base, &foreach.items, values, self.budget).map(Some)
    }

    /// With the payload in each, the outputs would grow with the square of the batch.
    fn fields_without_payload(&self) -> EvalResult<Value<'a>> {
        let mut copies = Vec::new();
        if let Value::Object(fields) = self.input {
            for (name, _) in fields.iter().filter(|(name, _)| name != PAYLOAD) {
                let value = self.budget.own(self.field(name, &[])?)?;
                self.budget.push_entry(&mut copies, name.clone(), value)?;
            }
        }
        Ok(Value::Object(copies))
    }

    fn passes(&self, condition: Option<&'a Expr>, clause: &str) -> EvalResult<bool> {
        let Some(condition) = condition else {
            return Ok(true);
        };
        self.is_true(condition)
            .map_err(|error| error.within(clause))
    }

    fn current_element(&self) -> Element<'i, 'a> {
        let Some(element) = self.element else {
            unreachable!("the parser resolves the element only in `DO` and `INCASE`");
        };
        element
    }

    fn evaluate(&self, expr: &'a Expr) -> Evaluated<'_, 'a> {
        let computed: EvalResult<Value<'a>> = match expr {
            Expr::Field(name, path) => return self.field(name, path),
            Expr::Alias(index) => return self.alias(*index),
            Expr::Element => return Ok(Cow::Borrowed(self.current_element().value)),
            Expr::DoAlias(index) => {
                return Ok(Cow::Borrowed(&self.current_element().aliases[*index]));
            }
            Expr::Access(base, path) => return self.access(base, path),
            Expr::Arithmetic(first, rest) => return self.arithmetic(first, rest),
            Expr::Case(case) => return self.case(case),
            Expr::Literal(Value::Text(text)) => Ok(Value::from(&text[..])),
            Expr::Literal(scalar) => Ok(scalar.clone()),
            Expr::Array(elements) => self.array(elements),
            Expr::Range(first, last) => self.range(first, last),
            Expr::Call(function, arguments, pattern) => {
                self.call(function, arguments, pattern.as_deref())
            }
            Expr::Test(subject, predicate) => self.test(subject, predicate).map(Value::Bool),
            Expr::Not(operand) => self.is_false(operand).map(Value::Bool),
            Expr::And(operands) => self.all(operands).map(Value::Bool),
            Expr::Or(operands) => self.any(operands).map(Value::Bool),
        };
        computed.map(Cow::Owned)
    }

    fn owned(&self, expr: &'a Expr) -> EvalResult<Value<'a>> {
        let value = self.evaluate(expr)?;
        self.budget.own(value)
    }

    fn is_true(&self, expr: &'a Expr) -> EvalResult<bool> {
        let value = self.evaluate(expr)?;
        Ok(matches!(*value, Value::Bool(true)))
    }

    fn is_false(&self, expr: &'a Expr) -> EvalResult<bool> {
        let value = self.evaluate(expr)?;
        Ok(matches!(*value, Value::Bool(false)))
    }

    fn all(&self, operands: &'a [Expr]) -> EvalResult<bool> {
        for operand in operands {
            if !self.is_true(operand)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn any(&self, operands: &'a [Expr]) -> EvalResult<bool> {
        for operand in operands {
            if self.is_true(operand)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn field(&self, name: &str, path: &[Segment]) -> Evaluated<'_, 'a> {
        if let Some(element) = self.element
            && let Some(element_id) = self.context.element_id
            && name == ID
            && path.is_empty()
        {
            let id = element_id(element.index);
            self.budget.charge(id.len())?;
            return Ok(Cow::Owned(Value::from(id)));
        }
        if let Some(tenant) = self.context.tenant
            && name == TENANT_FIELD
            && path.is_empty()
        {
            self.budget.charge(tenant.len())?;
            return Ok(Cow::Owned(Value::from(tenant.to_owned())));
        }
        let value = self.input.get(name);
        let is_raw_payload = name == PAYLOAD && value.as_bytes().is_some();
        if path.is_empty() || !is_raw_payload {
            return path::lookup(value, path, self.budget);
        }
        match self.payload.get_or_init(|| self.budget.decode(value)) {
            Ok(parsed) => path::lookup(parsed, path, self.budget),
            Err(error) => Err(error.within(PAYLOAD)),
        }
    }

    fn alias(&self, index: usize) -> Evaluated<'_, 'a> {
        match &self.aliases[index] {
            Ok(value) => Ok(Cow::Borrowed(value)),
            Err(error) => Err(error.clone()),
        }
    }

    fn access(&self, base: &'a Expr, path: &[Segment]) -> Evaluated<'_, 'a> {
        match self.evaluate(base)? {
            Cow::Borrowed(base) => path::lookup(base, path, self.budget),
            Cow::Owned(base) => {
                let found = path::lookup(&base, path, self.budget)?;
                let found = self.budget.own(found)?;
                Ok(Cow::Owned(found))
            }
        }
    }

    fn arithmetic(&self, first: &'a Expr, rest: &'a [(Arithmetic, Expr)]) -> Evaluated<'_, 'a> {
        let mut left = self.evaluate(first)?;
        for (operator, operand) in rest {
            let right = self.evaluate(operand)?;
            let result = operator.apply(&left, &right, self.budget)?;
            left = Cow::Owned(result);
        }
        Ok(left)
    }

    fn case(&self, case: &'a Case) -> Evaluated<'_, 'a> {
        let subject = match &case.subject {
            Some(subject) => self.evaluate(subject)?,
            None => Cow::Owned(Value::Bool(true)),
        };
        for (candidate, result) in &case.branches {
            let candidate = self.evaluate(candidate)?;
            if same(&subject, &candidate, self.budget)? {
                return self.evaluate(result);
            }
        }
        self.evaluate(&case.otherwise)
    }

    fn array(&self, elements: &'a [Expr]) -> EvalResult<Value<'a>> {
        self.budget.charge_each(elements.len(), NODE_BYTES)?;
        let mut items = Vec::with_capacity(elements.len());
        for element in elements {
            items.push(self.owned(element)?);
        }
        Ok(Value::Array(items))
    }

    fn range(&self, first: &'a Expr, last: &'a Expr) -> EvalResult<Value<'a>> {
        let first = self.evaluate(first)?.as_int()?;
        let last = self.evaluate(last)?.as_int()?;
        let count = last.saturating_sub(first).saturating_add(1).max(0);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        self.budget.charge_each(count, NODE_BYTES)?;
        Ok(Value::Array((first..=last).map(Value::Int).collect()))
    }

    fn call(
        &self,
        function: &Function,
        arguments: &'a [Expr],
        pattern: Option<&Pattern>,
    ) -> EvalResult<Value<'a>> {
        let mut values = Vec::with_capacity(arguments.len());
        for argument in arguments {
            values.push(self.evaluate(argument)?);
        }
        function.run(&Call {
            arguments: &values,
            pattern,
            budget: self.budget,
            environment: self.environment,
            context: self.context,
            draws: self.draws,
        })
    }

    fn test(&self, subject: &'a Expr, predicate: &'a Predicate) -> EvalResult<bool> {
        let subject = self.evaluate(subject)?;
        match predicate {
            Predicate::Compare(comparison, other) => self.compare(&subject, *comparison, other),
            Predicate::IsNull { negated } => Ok(subject.is_missing_or_null() != *negated),
            Predicate::In { .. } if subject.is_missing() => Ok(false),
            Predicate::In { list, negated } => Ok(self.is_in(&subject, list)? != *negated),
            Predicate::MatchesTopic(filter) => {
                let filter = self.evaluate(filter)?;
                let Value::Text(topic) = &*subject else {
                    return Ok(false);
                };
                let Value::Text(filter) = &*filter else {
                    return Ok(false);
                };
                topic_matches(topic, filter, self.budget)
            }
            Predicate::Like { pattern, negated } => {
                let pattern = self.evaluate(pattern)?;
                let Value::Text(text) = &*subject else {
                    return Ok(false);
                };
                let Value::Text(pattern) = &*pattern else {
                    return Ok(false);
                };
                Ok(like(text, pattern, self.budget)? != *negated)
            }
        }
    }

    fn compare(
        &self,
        subject: &Value<'_>,
        comparison: Comparison,
        other: &'a Expr,
    ) -> EvalResult<bool> {
        let other = self.evaluate(other)?;
        comparison.holds(subject, &other, self.budget)
    }

    fn is_in(&self, subject: &Value<'_>, list: &'a [Expr]) -> EvalResult<bool> {
        for candidate in list {
            let candidate = self.evaluate(candidate)?;
            if same(subject, &candidate, self.budget)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Stores the value of each item in `output`.
fn assemble<'a>(
    mut output: Value<'a>,
    items: &'a [Item],
    values: Vec<Value<'a>>,
    budget: &Budget,
) -> EvalResult<Value<'a>> {
    for (item, value) in items.iter().zip(values) {
        let mut slot = &mut output;
        for key in &item.target {
            slot = path::entry(slot, Cow::Borrowed(key.as_str()), budget)?;
        }
        *slot = value;
    }
    Ok(output)
}

fn within_item(error: &EvalError, item: &Item) -> EvalError {
    error.within(&quote(&item.target.join(".")))
}
