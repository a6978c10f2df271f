//! Functions on strings.

use super::{ANY, Call, Function, Output, Role, define};
use crate::error::{EvalError, EvalResult};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Function] = &[
    define("concat", 1, ANY, concat),
    define("lower", 1, 1, |call| change_case(call, str::to_lowercase)),
    define("upper", 1, 1, |call| change_case(call, str::to_uppercase)),
    define("trim", 1, 2, |call| {
        trim(call, |text, strip| text.trim_matches(strip))
    }),
    define("ltrim", 1, 2, |call| {
        trim(call, |text, strip| text.trim_start_matches(strip))
    }),
    define("rtrim", 1, 2, |call| {
        trim(call, |text, strip| text.trim_end_matches(strip))
    }),
    define("rm_prefix", 2, 2, rm_prefix),
    define("strlen", 1, 1, strlen),
    define("ascii", 1, 1, ascii),
    define("reverse", 1, 1, reverse),
    define("split", 1, 3, split),
    define("tokens", 2, 3, tokens),
    define("substr", 2, 3, substr),
    define("find", 2, 3, find),
    define("replace", 3, 4, replace),
    define("pad", 2, 4, pad),
    define("join_to_string", 1, 2, join_to_string),
    define("sprintf", 1, ANY, sprintf),
    define("unescape", 1, 1, unescape),
    define("regex_match", 2, 2, regex_match).with_role(Role::Regex),
    define("regex_replace", 3, 3, regex_replace).with_role(Role::Regex),
    define("regex_extract", 2, 2, regex_extract).with_role(Role::Regex),
];

/// Removes the characters for which the predicate holds from one or both ends.
type Trim = for<'t> fn(&'t str, &dyn Fn(char) -> bool) -> &'t str;

pub(super) fn concat<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let mut out = Vec::new();
    for argument in call.arguments {
        call.budget.write_plain(argument, &mut out)?;
    }
    Ok(Value::from_vec(out))
}

fn change_case<'a>(call: &Call<'_, 'a>, change: fn(&str) -> String) -> Output<'a> {
    let text = call.text(0)?;
    if !text.is_ascii() {
        // A character can triple in length.
        call.budget.charge_each(text.len(), 2)?;
    }
    Ok(Value::from(change(text)))
}

fn trim<'a>(call: &Call<'_, 'a>, trim: Trim) -> Output<'a> {
    let text = call.text(0)?;
    if !call.has(1) {
        return Ok(call.substring(trim(text, &char::is_whitespace)));
    }
    let characters = call.text(1)?;
    call.budget.charge_each(text.len(), characters.len())?;
    Ok(call.substring(trim(text, &|c| characters.contains(c))))
}

fn rm_prefix<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    Ok(call.substring(text.strip_prefix(call.text(1)?).unwrap_or(text)))
}

fn strlen<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    Ok(Value::Int(text.chars().count() as i128))
}

fn ascii<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let first = call.text(0)?.chars().next();
    let first = first.ok_or_else(|| EvalError::new("the string is empty"))?;
    Ok(Value::from(u64::from(first)))
}

fn reverse<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let reversed: String = call.text(0)?.chars().rev().collect();
    Ok(Value::from(reversed))
}

fn split<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    let separator = call.text_or(1, " ")?;
    if separator.is_empty() {
        return Err(EvalError::new("the separator is empty"));
    }
    let option = call.text_or(2, "all")?;
    let keep_empty = option.ends_with("notrim");
    match option {
        "all" | "notrim" => call.substrings(text.split(separator), keep_empty),
        "leading" | "leading_notrim" => call.substrings(text.splitn(2, separator), keep_empty),
        "trailing" | "trailing_notrim" => {
            let mut parts: Vec<&str> = text.rsplitn(2, separator).collect();
            parts.reverse();
            call.substrings(parts.into_iter(), keep_empty)
        }
        _ => Err(EvalError::invalid("option", option)),
    }
}

fn tokens<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    let separators = call.text(1)?;
    let line_breaks = match call.text_or(2, "")? {
        "" => "",
        "nocrlf" => "\r\n",
        other => return Err(EvalError::invalid("option", other)),
    };
    call.budget.charge_each(text.len(), separators.len())?;
    let parts = text.split(|c: char| separators.contains(c) || line_breaks.contains(c));
    call.substrings(parts, false)
}

fn substr<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    let start = byte_offset(text, call.count(1)?);
    let mut part = &text[start..];
    if call.has(2) {
        let end = byte_offset(part, call.count(2)?);
        part = &part[..end];
    }
    Ok(call.substring(part))
}

fn byte_offset(text: &str, characters: usize) -> usize {
    let found = text.char_indices().nth(characters);
    found.map_or(text.len(), |(offset, _)| offset)
}

fn find<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    let wanted = call.text(1)?;
    let start = match call.text_or(2, "leading")? {
        "leading" => text.find(wanted),
        "trailing" => text.rfind(wanted),
        other => return Err(EvalError::invalid("option", other)),
    };
    Ok(call.substring(&text[start.unwrap_or(text.len())..]))
}

fn replace<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    let old = call.text(1)?;
    let new = call.text(2)?;
    if old.is_empty() {
        return Ok(call.substring(text));
    }
    let around = match call.text_or(3, "all")? {
        "all" => {
            call.budget
                .charge_each(text.matches(old).count(), new.len())?;
            return Ok(Value::from(text.replace(old, new)));
        }
        "leading" => text.split_once(old),
        "trailing" => text.rsplit_once(old),
        other => return Err(EvalError::invalid("option", other)),
    };
    match around {
        Some((before, after)) => Ok(Value::from(format!("{before}{new}{after}"))),
        None => Ok(call.substring(text)),
    }
}

fn pad<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    let lacking = call.count(1)?.saturating_sub(text.chars().count());
    let before = match call.text_or(2, "trailing")? {
        "trailing" => 0,
        "leading" => lacking,
        "both" => lacking / 2,
        other => return Err(EvalError::invalid("option", other)),
    };
    let filler = call.text_or(3, " ")?;
    call.budget.charge_each(lacking, filler.len())?;
    Ok(Value::from(
        filler.repeat(before) + text + &filler.repeat(lacking - before),
    ))
}

fn join_to_string<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let separator = if call.has(1) { call.text(0)? } else { ", " };
    let items = call.array(call.arguments.len() - 1)?;
    call.budget.charge_each(items.len(), 1 + separator.len())?;
    let mut out = Vec::new();
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.extend_from_slice(separator.as_bytes());
        }
        call.budget.write_plain(item, &mut out)?;
    }
    Ok(Value::from_vec(out))
}

/// The common control sequences of Erlang's `io:format`.
fn sprintf<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let format = call.text(0)?;
    let invalid = || EvalError::invalid("format", format);
    let mut arguments = call.arguments[1..].iter();
    let mut next = || {
        arguments
            .next()
            .ok_or_else(|| EvalError::new("too few arguments"))
    };
    let mut out = Vec::new();
    let mut rest = format;
    while let Some((literal, after)) = rest.split_once('~') {
        out.extend_from_slice(literal.as_bytes());
        let end = after
            .find(['~', 'n', 's', 'p', 'w', 'b', 'B', 'f'])
            .ok_or_else(invalid)?;
        match &after[..=end] {
            "~" => out.push(b'~'),
            "n" => out.push(b'\n'),
            "s" | "ts" | "p" | "tp" | "w" | "b" | "B" => {
                call.budget.write_plain(next()?, &mut out)?;
            }
            float => {
                let decimals = float_decimals(float).ok_or_else(invalid)?;
                let text = fixed_point(call, next()?.as_float()?, decimals.into())?;
                out.extend_from_slice(text.as_bytes());
            }
        }
        rest = &after[end + 1..];
    }
    out.extend_from_slice(rest.as_bytes());
    if arguments.next().is_some() {
        return Err(EvalError::new("too many arguments"));
    }
    Ok(Value::from_vec(out))
}

/// Parses `f` or `.2f`.
fn float_decimals(control: &str) -> Option<u8> {
    match control.strip_suffix('f')? {
        "" => Some(6),
        precision => precision.strip_prefix('.')?.parse().ok(),
    }
}

pub(super) fn fixed_point(call: &Call<'_, '_>, number: f64, decimals: usize) -> EvalResult<String> {
    if decimals > 253 {
        return Err(EvalError::new("there can be at most 253 decimals"));
    }
    let text = format!("{number:.decimals$}");
    call.budget.charge(text.len())?;
    Ok(text)
}

fn unescape<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let mut rest = call.text(0)?;
    let mut out = String::with_capacity(rest.len());
    while let Some((literal, after)) = rest.split_once('\\') {
        out.push_str(literal);
        let (character, length) =
            escaped(after).ok_or_else(|| EvalError::invalid("escape sequence", after))?;
        out.push(character);
        rest = &after[length..];
    }
    Ok(Value::from(out + rest))
}

/// The character that the text after a backslash stands for, and how many bytes of it do.
fn escaped(text: &str) -> Option<(char, usize)> {
    let character = match text.chars().next()? {
        'n' => '\n',
        't' => '\t',
        'r' => '\r',
        'a' => '\x07',
        'b' => '\x08',
        'v' => '\x0b',
        'f' => '\x0c',
        same @ ('\'' | '"' | '\\' | '?') => same,
        'x' => {
            let length = 1 + text
                .bytes()
                .skip(1)
                .take_while(u8::is_ascii_hexdigit)
                .count();
            let code = u32::from_str_radix(&text[1..length], 16).ok()?;
            return Some((char::from_u32(code)?, length));
        }
        _ => return None,
    };
    Some((character, 1))
}

fn regex_match<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let Value::Text(text) = call.value(0) else {
        return Ok(Value::Bool(false));
    };
    call.regex().is_match(text, call.budget).map(Value::Bool)
}

fn regex_replace<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    let replacement = call.text(2)?;
    let replaced = call.regex().replace(text, replacement, call.budget)?;
    Ok(Value::from(replaced))
}

fn regex_extract<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let groups = call.regex().groups(call.text(0)?, call.budget)?;
    call.substrings(groups.into_iter(), true)
}
