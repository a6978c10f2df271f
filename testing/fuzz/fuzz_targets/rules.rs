//! Fuzzes the rule parser with arbitrary text, and the evaluator with nested calls of the functions
//! that the reference names. Neither may panic, and an evaluation may not use too much memory.
#![no_main]

use std::sync::LazyLock;

use arbitrary::{Result, Unstructured};
use libfuzzer_sys::fuzz_target;
use quorate_fuzz::memory::{CountingAllocator, assert_peak_below, rule_limit};
use quorate_rules::{Context, Environment, Rule, Schema, SyntaxError, Value};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const REFERENCE: &str = include_str!("../../../docs/reference/rules.md");
const OPERATORS: &[&str] = &["+", "-", "*", "/", "div", "mod", "=", "<", "=~", "LIKE"];
const OPERANDS: &[&str] = &[
    "payload",
    "payload.a",
    "item",
    "null",
    "true",
    "1e308",
    "0.5",
];
const MAX_ARGUMENTS: usize = 6;

/// The start of each piece of code in the reference that is a function, with a valid number of
/// arguments.
static FUNCTIONS: LazyLock<Vec<(&str, usize)>> = LazyLock::new(|| {
    let mut functions = Vec::new();
    for piece in REFERENCE.split('`') {
        let name = piece.split('(').next().unwrap_or(piece);
        if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || c == '_') {
            continue;
        }
        for count in 0..=MAX_ARGUMENTS {
            let arguments = vec!["'a'"; count].join(",");
            if parse(&format!("SELECT {name}({arguments}) FROM 't'")).is_ok() {
                functions.push((name, count));
            }
        }
    }
    functions.sort_unstable();
    functions.dedup();
    functions
});

/// The string literals in the reference, which include the options of every function.
static OPTIONS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let is_literal = |piece: &&str| piece.starts_with('\'') && piece.ends_with('\'');
    REFERENCE.split('`').filter(is_literal).collect()
});

fuzz_target!(|input: (&str, &[u8], &[u8])| {
    let (text, payload, choices) = input;
    evaluate(text, payload);
    evaluate(&format!("FOREACH {text} FROM 't'"), payload);
    if let Ok(body) = expression(&mut Unstructured::new(choices), 4) {
        evaluate(&format!("SELECT 1 AS item, {body} AS x FROM 't'"), payload);
        evaluate(&format!("FOREACH [1..9] DO {body} AS x FROM 't'"), payload);
    }
});

fn expression(choices: &mut Unstructured<'_>, depth: u32) -> Result<String> {
    let kinds = if depth == 0 { 5 } else { 12 };
    Ok(match choices.choose_index(kinds)? {
        0 => (*choices.choose(OPERANDS)?).to_owned(),
        1 => (*choices.choose(&OPTIONS)?).to_owned(),
        2 => choices.arbitrary::<i8>()?.to_string(),
        3 => choices.arbitrary::<i128>()?.to_string(),
        4 => format!("'{}'", choices.arbitrary::<&str>()?.replace('\'', "''")),
        5 => format!("[{}]", list(choices, depth, 2, ",")?),
        6 => format!("[{}]", list(choices, depth, 2, " .. ")?),
        7 => {
            let operator = format!(" {} ", choices.choose(OPERATORS)?);
            format!("({})", list(choices, depth, 2, &operator)?)
        }
        _ => {
            let (name, count) = choices.choose(&FUNCTIONS)?;
            format!("{name}({})", list(choices, depth, *count, ",")?)
        }
    })
}

fn list(
    choices: &mut Unstructured<'_>,
    depth: u32,
    count: usize,
    separator: &str,
) -> Result<String> {
    let parts: Result<Vec<_>> = (0..count).map(|_| expression(choices, depth - 1)).collect();
    Ok(parts?.join(separator))
}

fn parse(sql: &str) -> Result<Rule, SyntaxError> {
    let schema = Schema {
        fields: &["payload"],
        unsupported: &[],
    };
    Rule::parse(sql, &|_| Ok(()), &|_| schema)
}

fn evaluate(sql: &str, payload: &[u8]) {
    let Ok(rule) = parse(sql) else {
        return;
    };
    let input = Value::Object(vec![("payload".into(), Value::from_bytes(payload))]);
    let environment = Environment { now_ms: 0, seed: 0 };
    // The items of the rule, and the searches of its regular expressions, need memory too.
    let limit = rule_limit(payload.len() + 16) + 1024 * sql.len() + (1 << 20);
    let _ = assert_peak_below(limit, || {
        rule.outputs(&input, &environment, Context::default())
    });
}
