//! Applies a statement to one message.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};

use crate::budget::{Budget, NODE_BYTES};
use crate::error::{EvalResult, quote};
use crate::expression::{Case, Expr, Item, PAYLOAD, Predicate, Statement};
use crate::functions::{Call, Environment, Function};
use crate::operators::{Arithmetic, Comparison, same};
use crate::path::{self, Segment};
use crate::pattern::{Pattern, like, topic_matches};
use crate::value::Value;

/// Fields and aliases are borrowed until they become part of another value.
type Evaluated<'s, 'a> = EvalResult<Cow<'s, Value<'a>>>;

pub(crate) struct Evaluator<'i, 'a> {
    input: &'i Value<'a>,
    environment: &'i Environment,
    budget: Budget,
    /// The payload as JSON, parsed on first use.
    payload: OnceCell<EvalResult<Value<'a>>>,
    /// The result of each item, or `Missing` until it is evaluated. An error takes effect only
    /// when it is read, so `WHERE` can filter a message out before it reaches a failed alias.
    results: Vec<EvalResult<Value<'a>>>,
    uuids: Cell<u64>,
}

impl<'i, 'a> Evaluator<'i, 'a> {
    pub(crate) fn new(input: &'i Value<'a>, environment: &'i Environment) -> Self {
        Self {
            input,
            environment,
            budget: Budget::new(&[input]),
            payload: OnceCell::new(),
            results: Vec::new(),
            uuids: Cell::new(0),
        }
    }

    pub(crate) fn run(mut self, statement: &'a Statement) -> EvalResult<Option<Value<'a>>> {
        self.results
            .resize(statement.items.len(), Ok(Value::Missing));
        // Evaluating aliases in order, not on demand, keeps a chain of them off the stack.
        for (index, item) in statement.items.iter().enumerate() {
            if item.used_by_filter {
                self.results[index] = self.owned(&item.expr);
            }
        }
        if let Some(filter) = &statement.filter {
            let passes = self
                .is_true(filter)
                .map_err(|error| error.within("WHERE"))?;
            if !passes {
                return Ok(None);
            }
        }
        for (index, item) in statement.items.iter().enumerate() {
            if !item.used_by_filter {
                self.results[index] = self.owned(&item.expr);
            }
            if let Err(error) = &self.results[index] {
                return Err(error.within(&quote(&item.target.join("."))));
            }
        }
        let mut output = if statement.selects_all {
            self.budget.copy(self.input)?
        } else {
            Value::Object(Vec::with_capacity(statement.items.len()))
        };
        for (item, result) in statement.items.iter().zip(self.results) {
            store(&mut output, item, result?, &self.budget)?;
        }
        Ok(Some(output))
    }

    fn evaluate(&self, expr: &'a Expr) -> Evaluated<'_, 'a> {
        let computed: EvalResult<Value<'a>> = match expr {
            Expr::Field(name, path) => return self.field(name, path),
            Expr::Alias(index) => return self.alias(*index),
            Expr::Access(base, path) => return self.access(base, path),
            Expr::Arithmetic(first, rest) => return self.arithmetic(first, rest),
            Expr::Case(case) => return self.case(case),
            Expr::Literal(Value::Text(text)) => Ok(Value::from(&text[..])),
            Expr::Literal(scalar) => Ok(scalar.clone()),
            Expr::Array(elements) => self.array(elements),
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
        let value = self.input.get(name);
        let is_raw_payload = name == PAYLOAD && value.as_bytes().is_some();
        if path.is_empty() || !is_raw_payload {
            return path::lookup(value, path, &self.budget);
        }
        match self.payload.get_or_init(|| self.budget.decode(value)) {
            Ok(parsed) => path::lookup(parsed, path, &self.budget),
            Err(error) => Err(error.within(PAYLOAD)),
        }
    }

    fn alias(&self, index: usize) -> Evaluated<'_, 'a> {
        match &self.results[index] {
            Ok(value) => Ok(Cow::Borrowed(value)),
            Err(error) => Err(error.clone()),
        }
    }

    fn access(&self, base: &'a Expr, path: &[Segment]) -> Evaluated<'_, 'a> {
        match self.evaluate(base)? {
            Cow::Borrowed(base) => path::lookup(base, path, &self.budget),
            Cow::Owned(base) => {
                let found = path::lookup(&base, path, &self.budget)?;
                let found = self.budget.own(found)?;
                Ok(Cow::Owned(found))
            }
        }
    }

    fn arithmetic(&self, first: &'a Expr, rest: &'a [(Arithmetic, Expr)]) -> Evaluated<'_, 'a> {
        let mut left = self.evaluate(first)?;
        for (operator, operand) in rest {
            let right = self.evaluate(operand)?;
            let result = operator.apply(&left, &right, &self.budget)?;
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
            if same(&subject, &candidate, &self.budget)? {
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
            budget: &self.budget,
            environment: self.environment,
            uuids: &self.uuids,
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
                topic_matches(topic, filter, &self.budget)
            }
            Predicate::Like { pattern, negated } => {
                let pattern = self.evaluate(pattern)?;
                let Value::Text(text) = &*subject else {
                    return Ok(false);
                };
                let Value::Text(pattern) = &*pattern else {
                    return Ok(false);
                };
                Ok(like(text, pattern, &self.budget)? != *negated)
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
        comparison.holds(subject, &other, &self.budget)
    }

    fn is_in(&self, subject: &Value<'_>, list: &'a [Expr]) -> EvalResult<bool> {
        for candidate in list {
            let candidate = self.evaluate(candidate)?;
            if same(subject, &candidate, &self.budget)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn store<'a>(
    output: &mut Value<'a>,
    item: &'a Item,
    value: Value<'a>,
    budget: &Budget,
) -> EvalResult<()> {
    let mut slot = output;
    for key in &item.target {
        slot = path::entry(slot, Cow::Borrowed(key.as_str()), budget)?;
    }
    *slot = value;
    Ok(())
}
