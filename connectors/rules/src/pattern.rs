//! Text matching: regular expressions, `LIKE` patterns and topic filters.

use quorate_model::topic::filter::pattern_matches;
use regex_lite::{Captures, Regex, RegexBuilder};

use crate::budget::Budget;
use crate::error::EvalResult;

const MAX_COMPILED_BYTES: usize = 32 * 1024;
/// A search needs memory for each group in each state.
const MAX_GROUPS: usize = 16;
/// The approximate size of one state of a compiled expression.
const STATE_BYTES: usize = 32;

/// A regular expression and what it costs to run.
#[derive(Debug)]
pub(crate) struct Pattern {
    regex: Regex,
    /// A search visits each state at most once per byte of text.
    states: usize,
}

impl Pattern {
    pub(crate) fn compile(source: &str) -> Result<Self, String> {
        // `a{500}` is short but has 500 states. regex-lite does not report the compiled size, so
        // raise its limit until the expression fits.
        let mut limit = 4 * STATE_BYTES;
        let regex = loop {
            match RegexBuilder::new(source).size_limit(limit).build() {
                Ok(regex) => break regex,
                Err(error) if limit == MAX_COMPILED_BYTES => {
                    return Err(format!("invalid regular expression: {error}"));
                }
                Err(_) => limit = (limit + limit / 4).min(MAX_COMPILED_BYTES),
            }
        };
        let groups = regex.captures_len() - 1;
        if groups > MAX_GROUPS {
            return Err(format!(
                "more than {MAX_GROUPS} capture groups; use `(?:...)`"
            ));
        }
        Ok(Self {
            regex,
            states: limit / STATE_BYTES,
        })
    }

    pub(crate) fn is_match(&self, text: &str, budget: &Budget) -> EvalResult<bool> {
        budget.charge_each(text.len(), self.states)?;
        Ok(self.regex.is_match(text))
    }

    /// The groups of the first match. A group that took no part in it is empty.
    pub(crate) fn groups<'t>(&self, text: &'t str, budget: &Budget) -> EvalResult<Vec<&'t str>> {
        budget.charge_each(text.len(), self.states)?;
        let Some(captures) = self.regex.captures(text) else {
            return Ok(Vec::new());
        };
        let groups = captures.iter().skip(1);
        let groups: Vec<&str> = groups
            .map(|group| group.map_or("", |found| found.as_str()))
            .collect();
        budget.charge(groups.iter().map(|group| group.len()).sum())?;
        Ok(groups)
    }

    pub(crate) fn replace(
        &self,
        text: &str,
        replacement: &str,
        budget: &Budget,
    ) -> EvalResult<String> {
        let mut out = String::new();
        let mut copied = 0;
        budget.charge_each(text.len(), self.states)?;
        for captures in self.regex.captures_iter(text) {
            let Some(found) = captures.get(0) else {
                break;
            };
            budget.push_str(&text[copied..found.start()], &mut out)?;
            expand(replacement, &captures, budget, &mut out)?;
            copied = found.end();
            // The next search may read all the remaining text, however early its match ends.
            budget.charge_each(text.len() - copied, self.states)?;
        }
        budget.push_str(&text[copied..], &mut out)?;
        Ok(out)
    }
}

/// As in Erlang, `&` is the match, `\1` is a group, and `\` escapes any other character.
fn expand(
    replacement: &str,
    captures: &Captures<'_>,
    budget: &Budget,
    out: &mut String,
) -> EvalResult<()> {
    budget.charge(replacement.len())?;
    let group = |index: usize| captures.get(index).map_or("", |found| found.as_str());
    let mut characters = replacement.chars();
    while let Some(character) = characters.next() {
        match character {
            '&' => budget.push_str(group(0), out)?,
            '\\' => {
                let escaped = characters.next().unwrap_or('\\');
                match escaped.to_digit(10) {
                    Some(index) => budget.push_str(group(index as usize), out)?,
                    None => out.push(escaped),
                }
            }
            _ => out.push(character),
        }
    }
    Ok(())
}

pub(crate) fn like(text: &str, pattern: &str, budget: &Budget) -> EvalResult<bool> {
    let mut text = text.chars();
    let mut pattern = pattern.chars();
    // The positions after the latest `%`. Earlier ones never need to be retried.
    let mut retry = None;
    loop {
        budget.charge(1)?;
        let matched = match pattern.next() {
            Some('%') if pattern.as_str().is_empty() => return Ok(true),
            Some('%') => {
                retry = Some((text.clone(), pattern.clone()));
                true
            }
            Some('_') => text.next().is_some(),
            Some('\\') => text.next() == Some(pattern.next().unwrap_or('\\')),
            Some(expected) => text.next() == Some(expected),
            None if text.as_str().is_empty() => return Ok(true),
            None => false,
        };
        if matched {
            continue;
        }
        let Some((retry_text, retry_pattern)) = &mut retry else {
            return Ok(false);
        };
        if retry_text.next().is_none() {
            return Ok(false);
        }
        text = retry_text.clone();
        pattern = retry_pattern.clone();
    }
}

pub(crate) fn topic_matches(topic: &str, filter: &str, budget: &Budget) -> EvalResult<bool> {
    budget.charge(topic.len() + filter.len())?;
    Ok(pattern_matches(filter, topic))
}
