//! Text with `${...}` placeholders.

use std::cell::LazyCell;
use std::{mem, ptr};

use winnow::Parser;
use winnow::ascii::dec_int;
use winnow::combinator::{alt, delimited, preceded};
use winnow::token::take_till;

use crate::budget::{Budget, batch_budget, memory_bytes};
use crate::error::{EvalError, EvalResult, SyntaxError, quote, unknown_field};
use crate::escape::{Encoding, Escape, STAND_IN};
use crate::lexer::{check_length, quoted, unquote};
use crate::path::{MAX_SEGMENTS, Segment, descend, lookup};
use crate::value::Value;

/// However many outputs a message has, a template may take this much from it for each.
const FREE_REPEATED_BYTES: usize = 1_024;
/// Beyond its part of the message's budget, a result may have this many times its own output, which
/// the rule has paid for. One large element thus fits among many small ones.
const OUTPUT_FACTOR: usize = 2;

/// Text in which `${a.b}` stands for an escaped value, and `${raw(a.b)}` for the value as it is.
/// In a URL's path, `${path(a.b)}` stands for an escaped value that may contain slashes.
#[derive(Clone, Debug)]
pub struct Template {
    placeholders: Vec<Placeholder>,
    /// The literal text after the last placeholder.
    suffix: String,
}

#[derive(Clone, Debug)]
struct Placeholder {
    /// The literal text since the previous placeholder.
    prefix: String,
    /// For error messages.
    name: String,
    /// Empty for `${.}`.
    path: Vec<Segment>,
    encoding: Encoding,
}

/// What placeholders have taken from one scope. Finding that can mean parsing a whole payload.
#[derive(Debug)]
pub struct RenderCache {
    values: Vec<CachedValue>,
    max_repeated_bytes: usize,
}

#[derive(Debug)]
struct CachedValue {
    path: Vec<Segment>,
    encoding: Encoding,
    /// An encoding can be stricter at the start of the result.
    is_at_start: bool,
    text: Vec<u8>,
    result: WriteResult,
}

/// Fails if the lookup does. Has the result of writing, if the scope has the path.
type WriteResult = EvalResult<Option<EvalResult<()>>>;

impl Default for RenderCache {
    fn default() -> Self {
        Self {
            values: Vec::new(),
            max_repeated_bytes: usize::MAX,
        }
    }
}

impl RenderCache {
    /// For the outputs that `FOREACH` has made of `input`. Together, they may repeat as much of it
    /// as the rule could have. Each has an equal part, so no result depends on the earlier ones.
    pub fn for_outputs(input: &Value<'_>, outputs: usize) -> Self {
        let part = batch_budget(input) / outputs.max(1);
        Self {
            values: Vec::new(),
            max_repeated_bytes: part.saturating_add(FREE_REPEATED_BYTES),
        }
    }

    /// The most that one result may take from the cached scope.
    pub const fn max_repeated_bytes(&self) -> usize {
        self.max_repeated_bytes
    }
}

impl Template {
    /// The first segment of every path must be one of `fields`.
    pub fn parse(text: &str, fields: &[&str], escape: Escape) -> Result<Self, SyntaxError> {
        check_length(text)?;
        let mut placeholders = Vec::new();
        let mut literal = String::new();
        let mut outline = String::new();
        // The index of each placeholder whose place decides its encoding, and its offset there.
        let mut escaped = Vec::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once("${") {
            let offset = text.len() - rest.len() + before.len();
            literal.push_str(before);
            let Some((inside, after)) = after.split_once('}') else {
                return Err(SyntaxError::at(
                    text,
                    offset,
                    "the placeholder has no closing brace",
                ));
            };
            rest = after;
            if inside == "$" {
                literal.push('$');
                continue;
            }
            outline.push_str(&literal);
            let mut encoding = Encoding::Raw;
            let mut reference = inside;
            if let Some(argument) = argument_of("raw(", inside) {
                reference = argument;
            } else if let Some(argument) = argument_of("path(", inside) {
                if escape != Escape::Url || outline.contains('?') {
                    let message = "`path(...)` is allowed only in the path of a URL";
                    return Err(SyntaxError::at(text, offset, message));
                }
                reference = argument;
                encoding = Encoding::Path(&[]);
            } else {
                escaped.push((placeholders.len(), outline.len()));
            }
            outline.push(STAND_IN);
            let path = parse_path(reference.trim(), fields)
                .map_err(|message| SyntaxError::at(text, offset, message))?;
            placeholders.push(Placeholder {
                prefix: mem::take(&mut literal),
                name: quote(inside),
                path,
                encoding,
            });
        }
        literal.push_str(rest);
        outline.push_str(&literal);
        for (index, offset) in escaped {
            let placeholder = &mut placeholders[index];
            let field = match placeholder.path.as_slice() {
                [only] => only.key(),
                _ => None,
            };
            placeholder.encoding = escape.encoding(&outline, offset, field);
        }
        Ok(Self {
            placeholders,
            suffix: literal,
        })
    }

    /// The rendered text, if there are no placeholders.
    pub fn as_literal(&self) -> Option<&str> {
        self.placeholders.is_empty().then_some(self.suffix.as_str())
    }

    /// Whether a placeholder's path starts with `field`.
    pub fn uses(&self, field: &str) -> bool {
        let mut paths = self.placeholders.iter().map(|each| each.path.first());
        paths.any(|first| first.and_then(Segment::key) == Some(field))
    }

    /// Whether a value can make a body end within quotes, or with a backslash.
    pub fn can_leave_quote_open(&self) -> bool {
        let mut placeholders = self.placeholders.iter();
        placeholders.any(|each| each.encoding.keeps_quotes())
    }

    /// The text with a digit for each placeholder, to validate its literal parts.
    pub fn outline(&self) -> String {
        let mut outline = String::new();
        for placeholder in &self.placeholders {
            outline.push_str(&placeholder.prefix);
            outline.push(STAND_IN);
        }
        outline + &self.suffix
    }

    /// Takes each value from the first scope that has it. `${.}` is the first scope as JSON.
    pub fn render(&self, scopes: &[&Value<'_>]) -> Result<Vec<u8>, EvalError> {
        self.render_with(scopes, None)
    }

    /// Like [`Self::render`]. All calls with one `cache` must have the same last scope.
    pub fn render_with(
        &self,
        scopes: &[&Value<'_>],
        mut cache: Option<&mut RenderCache>,
    ) -> Result<Vec<u8>, EvalError> {
        if let Some(bytes) = self.verbatim(scopes) {
            return Ok(bytes.to_vec());
        }
        let mut renderer = Renderer {
            budget: Budget::new(scopes),
            documents: Vec::new(),
            repeated_bytes: 0,
            out: Vec::new(),
        };
        let part = cache.as_deref().map(RenderCache::max_repeated_bytes);
        let limit = LazyCell::new(|| max_inserted_bytes(scopes, part));
        let mut literal_bytes = 0;
        for placeholder in &self.placeholders {
            literal_bytes += placeholder.prefix.len();
            renderer
                .out
                .extend_from_slice(placeholder.prefix.as_bytes());
            renderer
                .write_first(scopes, placeholder, cache.as_deref_mut())
                .map_err(|error| error.within(&placeholder.name))?;
            let inserted_bytes = renderer.out.len() - literal_bytes;
            if inserted_bytes > FREE_REPEATED_BYTES && inserted_bytes > *limit {
                return Err(EvalError::new(format!(
                    "the message's budget allows only {} bytes of values for this output; insert \
                     less",
                    *limit
                )));
            }
        }
        renderer.out.extend_from_slice(self.suffix.as_bytes());
        Ok(renderer.out)
    }

    /// The result, if it is a literal or one string field of the first scope. Copying that needs no
    /// budget, which costs more to compute.
    fn verbatim<'v>(&'v self, scopes: &[&'v Value<'_>]) -> Option<&'v [u8]> {
        let [placeholder] = self.placeholders.as_slice() else {
            return self.as_literal().map(str::as_bytes);
        };
        let [Segment::Key(field)] = placeholder.path.as_slice() else {
            return None;
        };
        let is_alone = placeholder.prefix.is_empty() && self.suffix.is_empty();
        if !is_alone || placeholder.encoding != Encoding::Raw {
            return None;
        }
        scopes.first()?.get(field).as_bytes()
    }
}

/// The first scope is an output, and the last its message. `part` is what the output gets of the
/// message's budget, unless it is the only one.
fn max_inserted_bytes(scopes: &[&Value<'_>], part: Option<usize>) -> usize {
    let (Some(output), Some(input)) = (scopes.first(), scopes.last()) else {
        return 0;
    };
    let part = part.unwrap_or_else(|| Budget::new(&[*input]).remaining());
    part.saturating_add(OUTPUT_FACTOR * memory_bytes(output))
}

struct Renderer<'v> {
    budget: Budget,
    /// The strings parsed as JSON so far, identified by their address.
    documents: Vec<(&'v [u8], EvalResult<Value<'v>>)>,
    /// How much of `out` is from the cached scope.
    repeated_bytes: usize,
    out: Vec<u8>,
}

impl<'v> Renderer<'v> {
    fn write_first(
        &mut self,
        scopes: &[&'v Value<'v>],
        placeholder: &Placeholder,
        mut cache: Option<&mut RenderCache>,
    ) -> EvalResult<()> {
        // A string that is not JSON is an error only if no later scope has the path.
        let mut failure = None;
        for (index, scope) in scopes.iter().enumerate() {
            let result = match cache.take_if(|_| index + 1 == scopes.len()) {
                Some(cache) => self.write_cached(scope, placeholder, cache),
                None => self.write(scope, placeholder),
            };
            match result {
                Ok(Some(written)) => return written,
                Ok(None) => {}
                Err(error) => failure = Some(error),
            }
            // A spent budget may have cut the lookup short, so no other scope may be tried.
            self.budget.charge(1)?;
        }
        Err(failure.unwrap_or_else(|| EvalError::new("the value is missing")))
    }

    fn write_cached(
        &mut self,
        scope: &'v Value<'v>,
        placeholder: &Placeholder,
        cache: &mut RenderCache,
    ) -> WriteResult {
        let Placeholder { path, encoding, .. } = placeholder;
        let is_at_start = self.out.is_empty();
        let is_same = |value: &&CachedValue| {
            value.path == *path && value.encoding == *encoding && value.is_at_start == is_at_start
        };
        if let Some(value) = cache.values.iter().find(is_same) {
            self.count_repeated(value.text.len(), cache.max_repeated_bytes)?;
            self.budget.charge(value.text.len())?;
            self.out.extend_from_slice(&value.text);
            return value.result.clone();
        }
        let start = self.out.len();
        let result = self.write(scope, placeholder);
        cache.values.push(CachedValue {
            path: path.clone(),
            encoding: encoding.clone(),
            is_at_start,
            text: self.out[start..].to_vec(),
            result: result.clone(),
        });
        self.count_repeated(self.out.len() - start, cache.max_repeated_bytes)?;
        result
    }

    fn count_repeated(&mut self, bytes: usize, limit: usize) -> EvalResult<()> {
        self.repeated_bytes += bytes;
        if self.repeated_bytes > limit {
            return Err(EvalError::new(format!(
                "the message has so many outputs that each can repeat only {limit} bytes of it; \
                 insert less, or publish shorter arrays"
            )));
        }
        Ok(())
    }

    fn write(&mut self, scope: &'v Value<'v>, placeholder: &Placeholder) -> WriteResult {
        let Placeholder { path, encoding, .. } = placeholder;
        let (reached, rest) = descend(scope, path, &self.budget)?;
        let base = match reached.as_bytes() {
            Some(bytes) if !rest.is_empty() => {
                let index = self.parse_once(bytes);
                self.documents[index].1.as_ref().map_err(EvalError::clone)?
            }
            _ => reached,
        };
        let value = lookup(base, rest, &self.budget)?;
        if value.is_missing() {
            return Ok(None);
        }
        Ok(Some(encoding.write(&value, &self.budget, &mut self.out)))
    }

    /// Returns an index into `documents`.
    fn parse_once(&mut self, bytes: &'v [u8]) -> usize {
        let known = self
            .documents
            .iter()
            .position(|(source, _)| ptr::eq(*source, bytes));
        if let Some(index) = known {
            return index;
        }
        self.documents.push((bytes, self.budget.parse_json(bytes)));
        self.documents.len() - 1
    }
}

fn argument_of<'t>(opening: &str, inside: &'t str) -> Option<&'t str> {
    inside.trim().strip_prefix(opening)?.strip_suffix(')')
}

fn parse_path(text: &str, fields: &[&str]) -> Result<Vec<Segment>, String> {
    if text == "." {
        return Ok(Vec::new());
    }
    let invalid = || format!("expected a path such as `a.b[1]`, found {}", quote(text));
    let mut rest = text.strip_prefix('.').unwrap_or(text);
    let field = key(&mut rest).map_err(|_| invalid())?;
    if !fields.contains(&field.as_str()) {
        return Err(unknown_field(&field, fields));
    }
    let mut path = vec![Segment::Key(field)];
    while !rest.is_empty() {
        if path.len() == MAX_SEGMENTS {
            return Err(format!("the path has more than {MAX_SEGMENTS} segments"));
        }
        let next = segment(&mut rest).map_err(|_| invalid())?;
        if matches!(next, Segment::Index(0)) {
            return Err("array indexes start at 1".to_owned());
        }
        path.push(next);
    }
    Ok(path)
}

fn segment(input: &mut &str) -> winnow::Result<Segment> {
    alt((
        preceded('.', key).map(Segment::Key),
        index.map(Segment::Index),
    ))
    .parse_next(input)
}

fn index(input: &mut &str) -> winnow::Result<i128> {
    delimited('[', dec_int, ']').parse_next(input)
}

fn key(input: &mut &str) -> winnow::Result<String> {
    alt((quoted.map(unquote), bare_key.map(str::to_owned))).parse_next(input)
}

fn bare_key<'s>(input: &mut &'s str) -> winnow::Result<&'s str> {
    take_till(1.., |c: char| c.is_whitespace() || ".[](){'\"".contains(c)).parse_next(input)
}
