//! A recursive-descent parser for rules, which also resolves fields, aliases and functions.

use std::mem;

use crate::error::{ParseResult, SyntaxError, quote, unknown_field};
use crate::expression::{
    Case, Decoders, Expr, Foreach, ID, Item, PAYLOAD, Predicate, SchemaUse, Statement, TENANT_FIELD,
};
use crate::functions::{Function, Role};
use crate::lexer::{Kind, Token, tokenize};
use crate::operators::{Arithmetic, Comparison};
use crate::path::{MAX_SEGMENTS, Segment};
use crate::pattern::Pattern;
use crate::value::Value;

const MAX_NESTING: usize = 32;
const MAX_PATTERNS: usize = 64;
/// What the evaluation of one token costs for each element of `FOREACH`, besides its length.
const TOKEN_COST: usize = 8;

const RESERVED: &[&str] = &[
    "AND", "AS", "CASE", "DISTINCT", "ELSE", "END", "FROM", "IN", "IS", "LIKE", "NOT", "OR",
    "SELECT", "THEN", "WHEN", "WHERE",
];

/// The name of each unsupported construct, and the tokens that start it.
const UNSUPPORTED: &[(&str, &[&str])] = &[
    ("JOIN", &["JOIN", "INNER", "LEFT", "RIGHT", "FULL", "CROSS"]),
    ("GROUP BY", &["GROUP"]),
    ("ORDER BY", &["ORDER"]),
    ("HAVING", &["HAVING"]),
    ("LIMIT", &["LIMIT"]),
    ("DISTINCT", &["DISTINCT"]),
    ("UNION", &["UNION"]),
    ("BETWEEN", &["BETWEEN"]),
    ("a subquery or second statement", &["SELECT", "WITH"]),
];

/// The input fields that a rule may refer to.
#[derive(Clone, Copy, Debug)]
pub struct Schema<'a> {
    pub fields: &'a [&'a str],
    /// Fields that a user may expect, each with the reason why it is not available.
    pub unsupported: &'a [(&'a str, &'a str)],
}

pub(crate) struct Parser<'s> {
    source: &'s str,
    tokens: Vec<Token<'s>>,
    position: usize,
    nesting: usize,
    patterns: usize,
    items: Vec<Item>,
    /// The items that the current item or condition refers to.
    dependencies: Vec<usize>,
    /// References to input fields. They are checked last, because `FROM` determines the schema.
    fields: Vec<Token<'s>>,
    decoders: Decoders,
    needs_version_4: bool,
    /// Present within `DO` and `INCASE`.
    body: Option<Body>,
    /// Names that exist only in the body of `FOREACH`, for error messages.
    body_names: Vec<String>,
    /// Counts the expressions that can differ from one element to the next.
    varying: usize,
}

/// The names in the body of `FOREACH`.
struct Body {
    element: String,
    items: Vec<Item>,
}

impl<'s> Parser<'s> {
    pub(crate) fn new(source: &'s str) -> ParseResult<Self> {
        Ok(Self {
            source,
            tokens: tokenize(source)?,
            position: 0,
            nesting: 0,
            patterns: 0,
            items: Vec::new(),
            dependencies: Vec::new(),
            fields: Vec::new(),
            decoders: Decoders::default(),
            needs_version_4: false,
            body: None,
            body_names: Vec::new(),
            varying: 0,
        })
    }

    pub(crate) fn statement(
        mut self,
        check_topic: &dyn Fn(&str) -> Result<(), String>,
        schema: &dyn Fn(&[String]) -> Schema<'static>,
    ) -> ParseResult<Statement> {
        let (selects_all, foreach) = if self.accept("SELECT") {
            (self.output_list()?, None)
        } else if self.accept("FOREACH") {
            let (selects_all, foreach) = self.foreach()?;
            (selects_all, Some(foreach))
        } else {
            return Err(self.unexpected("`SELECT` or `FOREACH`"));
        };
        self.require("FROM")?;
        let mut topics = vec![self.topic(check_topic)?];
        while self.accept(",") {
            topics.push(self.topic(check_topic)?);
        }
        let filter = if self.accept("WHERE") {
            Some(self.filter()?)
        } else {
            None
        };
        self.accept(";");
        if self.peek().kind != Kind::End {
            return Err(self.unexpected("the end of the rule"));
        }
        self.check_fields(schema(&topics))?;
        Ok(Statement {
            selects_all,
            items: self.items,
            foreach,
            topics,
            filter,
            decoders: self.decoders,
            needs_version_4: self.needs_version_4,
        })
    }

    /// Parses the list of `SELECT` or `DO`. Returns whether it has `*`.
    fn output_list(&mut self) -> ParseResult<bool> {
        let mut selects_all = false;
        loop {
            if self.accept("*") {
                selects_all = true;
            } else {
                let item = self.item()?;
                match &mut self.body {
                    Some(body) => body.items.push(item),
                    None => self.items.push(item),
                }
            }
            if !self.accept(",") {
                return Ok(selects_all);
            }
        }
    }

    /// Parses up to `FROM`. Also returns whether `DO` has `*`, or is absent.
    fn foreach(&mut self) -> ParseResult<(bool, Foreach)> {
        self.needs_version_4 = true;
        let mut array = self.item()?;
        while self.accept(",") {
            self.items.push(array);
            array = self.item()?;
        }
        let element = match array.target.as_slice() {
            _ if !array.has_alias => "item".to_owned(),
            [name] => name.clone(),
            _ => {
                let name = self.tokens[self.position - 1];
                return Err(self.error(name, "the name of the element cannot be a path"));
            }
        };
        self.body_names.push(element.clone());
        self.body = Some(Body {
            element: element.clone(),
            items: Vec::new(),
        });
        let start = self.position;
        let selects_all = !self.accept("DO") || self.output_list()?;
        // As in EMQX, `INCASE` is tested first, and does not see the aliases of `DO`.
        let body_items = self.body.as_mut().map(|body| mem::take(&mut body.items));
        let mut items = body_items.unwrap_or_default();
        let aliases = items.iter().filter(|item| item.has_alias);
        self.body_names
            .extend(aliases.map(|item| item.target[0].clone()));
        let filter = if self.accept("INCASE") {
            Some(self.expression()?)
        } else {
            None
        };
        self.body = None;
        self.dependencies.clear();
        if selects_all && !items.iter().any(|item| item.target[0] == element) {
            items.push(unaliased(Expr::Element, element));
        }
        let body_tokens = self.tokens[start..self.position].iter();
        let token_cost: usize = body_tokens.map(|token| TOKEN_COST + token.text.len()).sum();
        // A name can be longer than these tokens: it may include comments, or be the element's.
        let name_bytes: usize = items.iter().map(|item| item.target[0].len()).sum();
        let foreach = Foreach {
            array: array.expr,
            items,
            filter,
            cost: token_cost.max(name_bytes),
        };
        Ok((selects_all, foreach))
    }

    fn item(&mut self) -> ParseResult<Item> {
        let start = self.position;
        let expr = self.expression()?;
        let has_alias = self.accept("AS");
        let target = if has_alias {
            self.alias()?
        } else {
            self.default_target(start)
        };
        Ok(Item {
            expr,
            target,
            has_alias,
            dependencies: mem::take(&mut self.dependencies),
            used_by_filter: false,
        })
    }

    fn alias(&mut self) -> ParseResult<Vec<String>> {
        let start = self.peek();
        if start.is("FROM") {
            return Err(self.unexpected("a name"));
        }
        let mut keys = vec![self.name()?];
        for segment in self.segments()? {
            let Segment::Key(key) = segment else {
                return Err(self.error(start, "an index in an alias is not supported"));
            };
            keys.push(key);
        }
        Ok(keys)
    }

    /// Names the item from token `start` to here: by its keys if it is a path without indexes,
    /// otherwise by its text.
    fn default_target(&self, start: usize) -> Vec<String> {
        let tokens = &self.tokens[start..self.position];
        let is_path = tokens.iter().skip(1).step_by(2).all(|token| token.is("."));
        if is_path {
            return tokens.iter().step_by(2).map(Token::unquoted).collect();
        }
        let last = self.tokens[self.position - 1];
        let end = last.offset + last.text.len();
        vec![self.source[tokens[0].offset..end].to_owned()]
    }

    fn topic(&mut self, check: &dyn Fn(&str) -> Result<(), String>) -> ParseResult<String> {
        let token = self.peek();
        if token.is("(") {
            return Err(self.error(token, "a subquery is not supported"));
        }
        if token.kind != Kind::Quoted {
            return Err(self.unexpected("a topic filter in quotes"));
        }
        self.position += 1;
        let topic = token.unquoted();
        check(&topic).map_err(|message| self.error(token, message))?;
        Ok(topic)
    }

    fn filter(&mut self) -> ParseResult<Expr> {
        let condition = self.expression()?;
        let mut pending = mem::take(&mut self.dependencies);
        while let Some(index) = pending.pop() {
            let item = &mut self.items[index];
            if !item.used_by_filter {
                item.used_by_filter = true;
                pending.extend_from_slice(&item.dependencies);
            }
        }
        Ok(condition)
    }

    fn check_fields(&self, schema: Schema<'s>) -> ParseResult<()> {
        let unknown = self
            .fields
            .iter()
            .find(|token| !schema.fields.contains(&token.text));
        let Some(&token) = unknown else {
            return Ok(());
        };
        let name = token.text;
        let unsupported = schema.unsupported.iter().find(|(field, _)| *field == name);
        let is_alias = self
            .items
            .iter()
            .any(|item| item.has_alias && item.target[0] == name);
        let message = match unsupported {
            Some((_, reason)) => format!("the field `{name}` is not supported: {reason}"),
            None if self.body_names.iter().any(|other| other == name) => format!(
                "`{name}` cannot be used here: `WHERE` sees only the message, `INCASE` also the \
                 element, and `DO` also its own earlier aliases"
            ),
            None if is_alias => {
                let problem = unknown_field(name, schema.fields);
                format!("{problem} (an alias is usable after its item, by its full name)")
            }
            None => unknown_field(name, schema.fields),
        };
        Err(self.error(token, message))
    }

    /// Every recursion of the grammar passes through here.
    fn nested(&mut self, parse: fn(&mut Self) -> ParseResult<Expr>) -> ParseResult<Expr> {
        if self.nesting == MAX_NESTING {
            let message = format!("expressions are nested more than {MAX_NESTING} deep");
            return Err(self.error(self.peek(), message));
        }
        self.nesting += 1;
        let result = parse(self);
        self.nesting -= 1;
        result
    }

    fn expression(&mut self) -> ParseResult<Expr> {
        self.nested(Self::disjunction)
    }

    fn disjunction(&mut self) -> ParseResult<Expr> {
        let mut operands = self.separated("OR", Self::conjunction)?;
        if operands.len() == 1 {
            return Ok(operands.remove(0));
        }
        Ok(Expr::Or(operands))
    }

    fn conjunction(&mut self) -> ParseResult<Expr> {
        let mut operands = self.separated("AND", Self::test)?;
        if operands.len() == 1 {
            return Ok(operands.remove(0));
        }
        Ok(Expr::And(operands))
    }

    fn test(&mut self) -> ParseResult<Expr> {
        if self.accept("NOT") {
            let operand = self.nested(Self::test)?;
            return Ok(Expr::Not(Box::new(operand)));
        }
        let subject = self.sum()?;
        match self.predicate()? {
            Some(predicate) => Ok(Expr::Test(Box::new(subject), Box::new(predicate))),
            None => Ok(subject),
        }
    }

    fn predicate(&mut self) -> ParseResult<Option<Predicate>> {
        if let Some(comparison) = Comparison::from_symbol(self.peek().text) {
            self.position += 1;
            return Ok(Some(Predicate::Compare(comparison, self.sum()?)));
        }
        if self.accept("=~") {
            return Ok(Some(Predicate::MatchesTopic(self.sum()?)));
        }
        if self.accept("IS") {
            let negated = self.accept("NOT");
            self.require("NULL")?;
            return Ok(Some(Predicate::IsNull { negated }));
        }
        let negated = self.accept("NOT");
        if self.accept("IN") {
            let list = self.parenthesized_list()?;
            return Ok(Some(Predicate::In { list, negated }));
        }
        if self.accept("LIKE") {
            let pattern = self.sum()?;
            return Ok(Some(Predicate::Like { pattern, negated }));
        }
        if negated {
            return Err(self.unexpected("`IN` or `LIKE`"));
        }
        Ok(None)
    }

    fn sum(&mut self) -> ParseResult<Expr> {
        self.chain(&Arithmetic::ADDITIVE, Self::product)
    }

    fn product(&mut self) -> ParseResult<Expr> {
        self.chain(&Arithmetic::MULTIPLICATIVE, Self::signed)
    }

    fn chain(
        &mut self,
        operators: &[Arithmetic],
        operand: fn(&mut Self) -> ParseResult<Expr>,
    ) -> ParseResult<Expr> {
        let first = operand(self)?;
        let mut rest = Vec::new();
        while let Some(operator) = self.accept_operator(operators) {
            rest.push((operator, operand(self)?));
        }
        if rest.is_empty() {
            return Ok(first);
        }
        Ok(Expr::Arithmetic(Box::new(first), rest))
    }

    fn signed(&mut self) -> ParseResult<Expr> {
        let sign = match self.accept_operator(&Arithmetic::ADDITIVE) {
            Some(Arithmetic::Subtract) => -1,
            Some(_) => 1,
            None => return self.primary(),
        };
        let operand = self.nested(Self::signed)?;
        let factor = (Arithmetic::Multiply, Expr::Literal(Value::Int(sign)));
        Ok(Expr::Arithmetic(Box::new(operand), vec![factor]))
    }

    fn primary(&mut self) -> ParseResult<Expr> {
        if let Some(value) = self.literal()? {
            return Ok(Expr::Literal(value));
        }
        if self.accept("CASE") {
            return self.case();
        }
        let token = self.peek();
        let is_reserved = RESERVED.iter().any(|word| token.is(word));
        let base = if self.accept("(") {
            let inner = self.expression()?;
            self.require(")")?;
            inner
        } else if self.accept("[") {
            self.array()?
        } else if token.kind == Kind::Word && !is_reserved {
            self.position += 1;
            if !self.peek().is("(") {
                return self.reference(token);
            }
            self.call(token)?
        } else {
            return Err(self.unexpected("an expression"));
        };
        let path = self.segments()?;
        Ok(access(base, path))
    }

    /// Parses the rest of `[a, b]` or `[first..last]`.
    fn array(&mut self) -> ParseResult<Expr> {
        if self.accept("]") {
            return Ok(Expr::Array(Vec::new()));
        }
        let mut elements = self.separated(",", Self::expression)?;
        let array = if elements.len() == 1 && self.accept("..") {
            self.needs_version_4 = true;
            let last = self.expression()?;
            Expr::Range(Box::new(elements.remove(0)), Box::new(last))
        } else {
            Expr::Array(elements)
        };
        self.require("]")?;
        Ok(array)
    }

    fn literal(&mut self) -> ParseResult<Option<Value<'static>>> {
        let token = self.peek();
        let value = match token.kind {
            Kind::Quoted => Value::from(token.unquoted()),
            Kind::Number => Value::parse_number(token.text)
                .map_err(|_| self.error(token, "the number is out of range"))?,
            Kind::Word if token.is("TRUE") => Value::Bool(true),
            Kind::Word if token.is("FALSE") => Value::Bool(false),
            Kind::Word if token.is("NULL") => Value::Null,
            _ => return Ok(None),
        };
        self.position += 1;
        Ok(Some(value))
    }

    fn case(&mut self) -> ParseResult<Expr> {
        let subject = if self.peek().is("WHEN") {
            None
        } else {
            Some(self.expression()?)
        };
        self.require("WHEN")?;
        let mut branches = Vec::new();
        loop {
            let condition = self.expression()?;
            self.require("THEN")?;
            branches.push((condition, self.expression()?));
            if !self.accept("WHEN") {
                break;
            }
        }
        let otherwise = if self.accept("ELSE") {
            self.expression()?
        } else {
            Expr::Literal(Value::Missing)
        };
        self.require("END")?;
        Ok(Expr::Case(Box::new(Case {
            subject,
            branches,
            otherwise,
        })))
    }

    fn call(&mut self, name: Token<'s>) -> ParseResult<Expr> {
        let function = Function::find(name.text).map_err(|message| self.error(name, message))?;
        let varying_before = self.varying;
        let arguments = self.parenthesized_list()?;
        function
            .check_arity(arguments.len())
            .map_err(|message| self.error(name, message))?;
        self.needs_version_4 |= !function.is_in_version_3(arguments.len());
        let mut pattern = None;
        match function.role {
            Role::Plain => {}
            Role::Random => self.varying += 1,
            Role::Regex => pattern = Some(Box::new(self.pattern(name, &arguments)?)),
            Role::SchemaDecoder => self.record_schema_use(name, &arguments)?,
            Role::SparkplugDecoder => self.decoders.sparkplug = true,
        }
        let call = Expr::Call(function, arguments, pattern);
        if self.body.is_none() || self.varying != varying_before {
            return Ok(call);
        }
        // The result is the same for every element, and may be a whole decoded payload.
        self.items.push(unaliased(call, name.text.to_owned()));
        Ok(Expr::Alias(self.items.len() - 1))
    }

    fn record_schema_use(&mut self, name: Token<'s>, arguments: &[Expr]) -> ParseResult<()> {
        let [
            Expr::Literal(Value::Text(schema)),
            _,
            Expr::Literal(Value::Text(message_type)),
        ] = arguments
        else {
            return Err(self.error(
                name,
                "the schema and the message type must be string literals",
            ));
        };
        let used = SchemaUse {
            schema: schema.to_string(),
            message_type: message_type.to_string(),
        };
        if !self.decoders.schemas.contains(&used) {
            self.decoders.schemas.push(used);
        }
        Ok(())
    }

    fn pattern(&mut self, name: Token<'s>, arguments: &[Expr]) -> ParseResult<Pattern> {
        let Some(Expr::Literal(Value::Text(source))) = arguments.get(1) else {
            return Err(self.error(name, "the regular expression must be a string literal"));
        };
        self.patterns += 1;
        if self.patterns > MAX_PATTERNS {
            let message = format!("the rule has more than {MAX_PATTERNS} regular expressions");
            return Err(self.error(name, message));
        }
        Pattern::compile(source).map_err(|message| self.error(name, message))
    }

    /// A path starts at the latest alias that is a prefix of it, or else at an input field.
    fn reference(&mut self, name: Token<'s>) -> ParseResult<Expr> {
        let mut path = self.segments()?;
        if let Some(body) = &self.body {
            let alias = body
                .items
                .iter()
                .rposition(|item| defines(item, name.text, &path));
            if let Some(index) = alias {
                self.varying += 1;
                let rest = path.split_off(body.items[index].target.len() - 1);
                return Ok(access(Expr::DoAlias(index), rest));
            }
            if name.text == body.element {
                self.varying += 1;
                return Ok(access(Expr::Element, path));
            }
            if name.text == ID {
                self.varying += 1;
            }
        }
        let alias = self
            .items
            .iter()
            .rposition(|item| defines(item, name.text, &path));
        let Some(index) = alias else {
            self.needs_version_4 |= name.text == TENANT_FIELD;
            self.fields.push(name);
            return Ok(Expr::Field(name.text.to_owned(), path));
        };
        let item = &self.items[index];
        let rest = path.split_off(item.target.len() - 1);
        // After `payload AS p`, `p.x` shares the parsed payload with `payload.x`.
        if matches!(&item.expr, Expr::Field(field, inner) if field == PAYLOAD && inner.is_empty()) {
            return Ok(Expr::Field(PAYLOAD.to_owned(), rest));
        }
        self.dependencies.push(index);
        Ok(access(Expr::Alias(index), rest))
    }

    fn segments(&mut self) -> ParseResult<Vec<Segment>> {
        let mut path = Vec::new();
        while path.len() < MAX_SEGMENTS {
            if self.accept(".") {
                path.push(Segment::Key(self.name()?));
            } else if self.accept("[") {
                let first = self.index()?;
                path.push(if self.accept("..") {
                    self.needs_version_4 = true;
                    Segment::Range(first, self.index()?)
                } else {
                    Segment::Index(first)
                });
                self.require("]")?;
            } else {
                return Ok(path);
            }
        }
        let message = format!("the path has more than {MAX_SEGMENTS} segments");
        Err(self.error(self.peek(), message))
    }

    fn index(&mut self) -> ParseResult<i128> {
        let sign = if self.accept("-") { -1 } else { 1 };
        let token = self.peek();
        let Ok(index) = token.text.parse::<i128>() else {
            return Err(self.unexpected("an integer (use `nth` for a computed index)"));
        };
        if index == 0 {
            return Err(self.error(token, "array indexes start at 1"));
        }
        self.position += 1;
        Ok(sign * index)
    }

    fn name(&mut self) -> ParseResult<String> {
        let token = self.peek();
        if !matches!(token.kind, Kind::Word | Kind::Quoted) {
            return Err(self.unexpected("a name"));
        }
        self.position += 1;
        Ok(token.unquoted())
    }

    fn parenthesized_list(&mut self) -> ParseResult<Vec<Expr>> {
        self.require("(")?;
        if self.accept(")") {
            return Ok(Vec::new());
        }
        let list = self.separated(",", Self::expression)?;
        self.require(")")?;
        Ok(list)
    }

    fn separated(
        &mut self,
        separator: &str,
        element: fn(&mut Self) -> ParseResult<Expr>,
    ) -> ParseResult<Vec<Expr>> {
        let mut list = vec![element(self)?];
        while self.accept(separator) {
            list.push(element(self)?);
        }
        Ok(list)
    }

    fn peek(&self) -> Token<'s> {
        let end = Token {
            kind: Kind::End,
            text: "",
            offset: self.source.len(),
        };
        self.tokens.get(self.position).copied().unwrap_or(end)
    }

    fn accept(&mut self, text: &str) -> bool {
        let found = self.peek().is(text);
        if found {
            self.position += 1;
        }
        found
    }

    fn accept_operator(&mut self, operators: &[Arithmetic]) -> Option<Arithmetic> {
        let token = self.peek();
        let operator = operators
            .iter()
            .find(|operator| token.is(operator.symbol()))?;
        self.position += 1;
        Some(*operator)
    }

    fn require(&mut self, text: &str) -> ParseResult<()> {
        if self.accept(text) {
            return Ok(());
        }
        Err(self.unexpected(&quote(text)))
    }

    fn unexpected(&self, expected: &str) -> SyntaxError {
        let token = self.peek();
        for (construct, starts) in UNSUPPORTED {
            if starts.iter().any(|start| token.is(start)) {
                return self.error(token, format!("{construct} is not supported"));
            }
        }
        let found = if token.kind == Kind::End {
            "the end of the rule".to_owned()
        } else {
            quote(token.text)
        };
        self.error(token, format!("expected {expected}, found {found}"))
    }

    fn error(&self, token: Token<'_>, message: impl Into<String>) -> SyntaxError {
        SyntaxError::at(self.source, token.offset, message)
    }
}

fn unaliased(expr: Expr, name: String) -> Item {
    Item {
        expr,
        target: vec![name],
        has_alias: false,
        dependencies: Vec::new(),
        used_by_filter: false,
    }
}

fn access(base: Expr, path: Vec<Segment>) -> Expr {
    if path.is_empty() {
        return base;
    }
    Expr::Access(Box::new(base), path)
}

/// Whether the alias of `item` is a prefix of `name` followed by `path`.
fn defines(item: &Item, name: &str, path: &[Segment]) -> bool {
    if !item.has_alias || item.target[0] != name {
        return false;
    }
    let keys = &item.target[1..];
    let prefix = path.iter().take(keys.len()).map_while(Segment::key);
    prefix.eq(keys.iter().map(String::as_str))
}
