//! Splits a rule into tokens.

use winnow::Parser;
use winnow::ascii::{digit1, multispace1};
use winnow::combinator::{alt, delimited, opt};
use winnow::token::{one_of, take_till, take_while};

use crate::error::{ParseResult, SyntaxError};

const MAX_SOURCE_BYTES: usize = 16 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Word,
    Number,
    Quoted,
    Symbol,
    Blank,
    End,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Token<'s> {
    pub(crate) kind: Kind,
    /// As written, including any quotes.
    pub(crate) text: &'s str,
    /// In bytes from the start of the rule.
    pub(crate) offset: usize,
}

impl Token<'_> {
    /// Whether this is the given keyword or symbol.
    pub(crate) fn is(&self, text: &str) -> bool {
        self.text.eq_ignore_ascii_case(text)
    }

    pub(crate) fn unquoted(&self) -> String {
        if self.kind == Kind::Quoted {
            unquote(self.text)
        } else {
            self.text.to_owned()
        }
    }
}

pub(crate) fn check_length(source: &str) -> ParseResult<()> {
    if source.len() > MAX_SOURCE_BYTES {
        let message = format!("the text is longer than {MAX_SOURCE_BYTES} bytes");
        return Err(SyntaxError::at(source, 0, message));
    }
    Ok(())
}

/// The tokens of `source`, without white space and comments.
pub(crate) fn tokenize(source: &str) -> ParseResult<Vec<Token<'_>>> {
    check_length(source)?;
    let mut tokens = Vec::new();
    let mut rest = source;
    while let Some(first) = rest.chars().next() {
        let offset = source.len() - rest.len();
        let Ok(kind) = token(&mut rest) else {
            let message = match first {
                '\'' | '"' => format!("the string has no closing {first}"),
                _ => format!("unexpected character {first:?}"),
            };
            return Err(SyntaxError::at(source, offset, message));
        };
        if kind != Kind::Blank {
            let text = &source[offset..source.len() - rest.len()];
            tokens.push(Token { kind, text, offset });
        }
    }
    Ok(tokens)
}

fn token(input: &mut &str) -> winnow::Result<Kind> {
    alt((
        blank.value(Kind::Blank),
        number.value(Kind::Number),
        word.value(Kind::Word),
        quoted.value(Kind::Quoted),
        symbol.value(Kind::Symbol),
    ))
    .parse_next(input)
}

fn blank(input: &mut &str) -> winnow::Result<()> {
    alt((multispace1.void(), ("--", take_till(0.., '\n')).void())).parse_next(input)
}

fn number(input: &mut &str) -> winnow::Result<()> {
    (digit1, opt(('.', digit1)), opt(exponent))
        .void()
        .parse_next(input)
}

fn exponent(input: &mut &str) -> winnow::Result<()> {
    (one_of(['e', 'E']), opt(one_of(['+', '-'])), digit1)
        .void()
        .parse_next(input)
}

fn word<'s>(input: &mut &'s str) -> winnow::Result<&'s str> {
    take_while(1.., |c: char| c.is_alphanumeric() || c == '_').parse_next(input)
}

fn symbol<'s>(input: &mut &'s str) -> winnow::Result<&'s str> {
    alt((
        "!=",
        "<>",
        "<=",
        ">=",
        "=~",
        "..",
        take_while(1..=1, |c: char| "+-*/=<>()[],.;".contains(c)),
    ))
    .parse_next(input)
}

/// A string with its quotes. A doubled quote does not end it.
pub(crate) fn quoted<'s>(input: &mut &'s str) -> winnow::Result<&'s str> {
    let start = *input;
    let mark = if start.starts_with('"') { '"' } else { '\'' };
    loop {
        enclosed(input, mark)?;
        if !input.starts_with(mark) {
            return Ok(&start[..start.len() - input.len()]);
        }
    }
}

fn enclosed<'s>(input: &mut &'s str, mark: char) -> winnow::Result<&'s str> {
    delimited(mark, take_till(0.., mark), mark).parse_next(input)
}

/// The contents of a string that [`quoted`] has recognized.
pub(crate) fn unquote(text: &str) -> String {
    let mark = &text[..1];
    let contents = &text[1..text.len() - 1];
    contents.replace(&mark.repeat(2), mark)
}
