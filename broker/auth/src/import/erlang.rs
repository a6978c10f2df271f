//! A parser for the Erlang terms that occur in EMQX's `acl.conf`.

use super::ImportError;

/// Bounds the recursion of the parser and of all code that walks a term.
const MAX_DEPTH: usize = 32;

pub(super) enum Term {
    Atom(String),
    /// A string or a binary.
    Text(String),
    Integer(i64),
    Tuple(Vec<Term>),
    List(Vec<Term>),
}

pub(super) struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
}

impl Term {
    pub(super) fn as_atom(&self) -> Option<&str> {
        match self {
            Self::Atom(name) => Some(name),
            _ => None,
        }
    }

    /// The parts of `{atom, Value}`.
    pub(super) fn as_tagged(&self) -> Option<(&str, &Self)> {
        match self {
            Self::Tuple(items) if items.len() == 2 => Some((items[0].as_atom()?, &items[1])),
            _ => None,
        }
    }

    /// The items of a list. Any other term counts as a list of one.
    pub(super) fn items(&self) -> &[Self] {
        match self {
            Self::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }
}

impl<'a> Parser<'a> {
    pub(super) const fn new(text: &'a str) -> Self {
        Self { text, rest: text }
    }

    /// Parses a term and its full stop. Returns the term with the byte offset at which it starts,
    /// or `None` at the end of the text.
    pub(super) fn next_term(&mut self) -> Result<Option<(usize, Term)>, ImportError> {
        self.skip_blanks();
        if self.rest.is_empty() {
            return Ok(None);
        }
        let start = self.offset();
        let term = self.term(0)?;
        let end = self.offset();
        if self.eat(".") {
            Ok(Some((start, term)))
        } else {
            Err(ImportError::at(
                self.text,
                end,
                "expected `.` after the rule",
            ))
        }
    }

    fn term(&mut self, depth: usize) -> Result<Term, ImportError> {
        if depth > MAX_DEPTH {
            return Err(self.error("the rule is nested too deeply; split it into several rules"));
        }
        if self.eat("{") {
            self.sequence("}", depth).map(Term::Tuple)
        } else if self.eat("[") {
            self.sequence("]", depth).map(Term::List)
        } else if self.eat("<<") {
            self.binary().map(Term::Text)
        } else if self.eat("\"") {
            self.quoted('"').map(Term::Text)
        } else if self.eat("'") {
            self.quoted('\'').map(Term::Atom)
        } else {
            let word = self.take_while(usize::MAX, |c| c.is_ascii_alphanumeric() || c == b'_');
            if word.starts_with(|c: char| c.is_ascii_lowercase()) {
                return Ok(Term::Atom(word.to_owned()));
            }
            let expected = "expected a tuple, a list, a quoted string, an atom or an integer";
            word.parse()
                .map(Term::Integer)
                .map_err(|_| self.error(expected))
        }
    }

    fn sequence(&mut self, close: &str, depth: usize) -> Result<Vec<Term>, ImportError> {
        let mut items = Vec::new();
        while !self.eat(close) {
            if !items.is_empty() && !self.eat(",") {
                return Err(self.error(format!("expected `,` or `{close}`")));
            }
            items.push(self.term(depth + 1)?);
        }
        Ok(items)
    }

    fn binary(&mut self) -> Result<String, ImportError> {
        if !self.eat("\"") {
            return Err(self.error("expected a quoted string after `<<`"));
        }
        let text = self.quoted('"')?;
        // Without the suffix, Erlang truncates each character to one byte.
        if !self.eat("/utf8") && !text.is_ascii() {
            return Err(self.error("a binary that is not ASCII needs `/utf8` after its string"));
        }
        if self.eat(">>") {
            Ok(text)
        } else {
            Err(self.error("expected `>>`"))
        }
    }

    /// Reads up to the closing quote, which must be on the same line.
    fn quoted(&mut self, quote: char) -> Result<String, ImportError> {
        let start = self.offset();
        let mut text = String::new();
        let message = loop {
            match self.next_char() {
                None | Some('\n') => break "the closing quote is missing",
                Some('\\') => match self.escape() {
                    Some(character) => text.push(character),
                    None => break "invalid escape sequence; write a backslash as `\\\\`",
                },
                Some(character) if character == quote => return Ok(text),
                Some(character) => text.push(character),
            }
        };
        Err(ImportError::at(self.text, start, message))
    }

    fn escape(&mut self) -> Option<char> {
        let code = |digits: &str, radix| char::from_u32(u32::from_str_radix(digits, radix).ok()?);
        let octal = self.take_while(3, |c| matches!(c, b'0'..=b'7'));
        if !octal.is_empty() {
            return code(octal, 8);
        }
        match self.next_char()? {
            'x' if self.rest.starts_with('{') => {
                self.next_char();
                let digits = self.take_while(8, |c| c.is_ascii_hexdigit());
                self.rest = self.rest.strip_prefix('}')?;
                code(digits, 16)
            }
            'x' => {
                let digits = self.take_while(2, |c| c.is_ascii_hexdigit());
                code(digits, 16).filter(|_| digits.len() == 2)
            }
            '^' => {
                let letter = self.next_char().filter(char::is_ascii_alphabetic)?;
                char::from_u32(u32::from(letter) & 0x1f)
            }
            'b' => Some('\x08'),
            'd' => Some('\x7f'),
            'e' => Some('\x1b'),
            'f' => Some('\x0c'),
            'n' => Some('\n'),
            'r' => Some('\r'),
            's' => Some(' '),
            't' => Some('\t'),
            'v' => Some('\x0b'),
            other => Some(other),
        }
    }

    /// Skips white space and comments, then `token` if it is next.
    fn eat(&mut self, token: &str) -> bool {
        self.skip_blanks();
        let after = self.rest.strip_prefix(token);
        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }

    fn skip_blanks(&mut self) {
        self.rest = self.rest.trim_ascii_start();
        while self.rest.starts_with('%') {
            let after = self.rest.split_once('\n').map_or("", |(_, after)| after);
            self.rest = after.trim_ascii_start();
        }
    }

    /// Takes at most `limit` bytes. `accepts` must accept only ASCII.
    fn take_while(&mut self, limit: usize, accepts: fn(u8) -> bool) -> &'a str {
        let bytes = self.rest.bytes().take(limit);
        let (taken, rest) = self
            .rest
            .split_at(bytes.take_while(|c| accepts(*c)).count());
        self.rest = rest;
        taken
    }

    fn next_char(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let next = characters.next();
        self.rest = characters.as_str();
        next
    }

    fn offset(&self) -> usize {
        self.text.len() - self.rest.len()
    }

    fn error(&self, message: impl Into<String>) -> ImportError {
        ImportError::at(self.text, self.offset(), message)
    }
}
