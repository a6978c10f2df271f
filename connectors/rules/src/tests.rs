//! Tests of the language through the public API.

mod foreach;
mod functions;
mod protobuf;
mod sparkplug;

use proptest::collection::vec;
use proptest::prelude::{Strategy, any};
use proptest::proptest;
use proptest::sample::{Index, select};

use crate::{Context, Environment, Rule, Schema, SyntaxError, Template, UnixTime, Value};

const FIELDS: &[&str] = &["id", "topic", "qos", "payload"];
const SCHEMA: Schema<'static> = Schema {
    fields: FIELDS,
    unsupported: &[("peerhost", "it is not stored")],
};
const ENVIRONMENT: Environment = Environment {
    now_ms: 1_700_000_000_123,
    seed: 7,
};
const PAYLOAD: &str = r#"{"t":21.5,"a":[1,2,3],"o":{"k-1":"v"},"n":null,"u":18446744073709551615}"#;

fn parse(sql: &str) -> Result<Rule, SyntaxError> {
    Rule::parse(sql, &|_| Ok(()), &|_| SCHEMA)
}

fn message(payload: &(impl AsRef<[u8]> + ?Sized)) -> Value<'_> {
    Value::Object(vec![
        ("topic".into(), Value::from("a/b")),
        ("qos".into(), Value::Int(1)),
        ("payload".into(), Value::from_bytes(payload.as_ref())),
    ])
}

/// The output as JSON, `filtered`, or the error.
fn run(sql: &str, payload: &str) -> String {
    let rule = match parse(sql) {
        Ok(rule) => rule,
        Err(error) => return error.to_string(),
    };
    match rule.evaluate(&message(payload), &ENVIRONMENT) {
        Ok(Some(output)) => json(&output),
        Ok(None) => "filtered".to_owned(),
        Err(error) => error.to_string(),
    }
}

/// The index and the JSON of each output, `none`, or the error.
fn outputs(sql: &str, payload: &[u8], context: Context<'_, '_>) -> String {
    let rule = match parse(sql) {
        Ok(rule) => rule,
        Err(error) => return error.to_string(),
    };
    let outputs = match rule.outputs(&message(payload), &ENVIRONMENT, context) {
        Ok(outputs) if outputs.is_empty() => return "none".to_owned(),
        Ok(outputs) => outputs,
        Err(error) => return error.to_string(),
    };
    let texts = outputs
        .iter()
        .map(|output| format!("{} {}", output.index, json(&output.value)));
    texts.collect::<Vec<_>>().join("; ")
}

fn json(value: &Value<'_>) -> String {
    serde_json::to_string(value).unwrap()
}

/// A few positions and new bytes. Small bytes are more often valid as tags, lengths and types.
fn edits() -> impl Strategy<Value = Vec<(Index, u8)>> {
    let byte = (0_u8..20).boxed().prop_union(any::<u8>().boxed());
    vec((any::<Index>(), byte), 0..4)
}

fn damage(original: &[u8], edits: &[(Index, u8)]) -> Vec<u8> {
    let mut bytes = original.to_vec();
    for (position, byte) in edits {
        *position.get_mut(&mut bytes) = *byte;
    }
    bytes
}

fn evaluate(expression: &str) -> String {
    run(&format!("SELECT {expression} AS x FROM 't'"), PAYLOAD)
}

/// Splits lines of the form `input => expected`.
fn cases(table: &str) -> Vec<(&str, &str)> {
    table
        .trim()
        .lines()
        .map(|line| line.trim().split_once(" => ").unwrap())
        .collect()
}

#[track_caller]
fn assert_contains(actual: &str, expected: &str) {
    assert!(actual.contains(expected), "{actual:?} lacks {expected:?}");
}

#[test]
fn operators_and_functions() {
    let table = r#"
        [1 + 2 * -3, 7 / 2, 7 div 2, 7 mod 2, 5 - 2 - 1, 1e2] => [-5,3.5,3,1,2,100.0]
        'it''s ' + qos => "it's 1"
        payload.u + 1 => 18446744073709551616
        [payload.a[1], payload.a[-1], payload.a[4], payload.o.'k-1'] => [1,3,null,"v"]
        [payload.no != 1, '10' > 9, 1 = 1.0, payload.a = [1, 2, 3]] => [false,true,true,true]
        [qos IN (0, 1), qos NOT IN (1), payload.no NOT IN (1)] => [true,false,false]
        [payload.n IS NULL, is_null(payload.n), NOT qos = 2] => [true,false,true]
        [topic =~ '+/b/#', topic =~ '+', '$a' =~ '#'] => [true,false,false]
        ['aabé' LIKE '%ab_', 'ab' LIKE 'a', 'ab' LIKE 'a\_'] => [true,false,false]
        [CASE qos WHEN 1 THEN 2 END, CASE WHEN qos > 1 THEN 1 / 0 ELSE 3 END] => [2,3]
        [nth(2, split(topic, '/')), tokens('a,;b', ';,')[2]] => ["b","b"]
        [split('/a', '/'), split('/a', '/', 'notrim')] => [["a"],["","a"]]
        concat(upper(trim(' a ')), substr('héllo', 1, 2), replace('aa', 'a', 'b')) => "Aélbb"
        [regex_match(topic, '^a'), regex_replace('a1b2', '(\d)', '<\1&>')] => [true,"a<11>b<22>"]
        [length(payload.a), contains(2, payload.a), coalesce(payload.n, 4)] => [3,true,4]
        [map_put('a.b', 1, map_new()), map_get('z', payload.o, 0)] => [{"a":{"b":1}},0]
        [int('-1.5'), float(1), round(payload.t), str(1), bool(0)] => [-2,1.0,22,"1",false]
        [bin2hexstr(base64_decode('/w==')), hexstr2bin('ff')] => ["FF","/w=="]
        json_decode(json_encode(payload.o)) => {"k-1":"v"}
        now_rfc3339('millisecond') => "2023-11-14T22:13:20.123Z"
        rfc3339_to_unix_ts(unix_ts_to_rfc3339(now_timestamp())) => 1700000000
        format_date('second', '-01:30', '%Y-%m-%d %H:%M%:z', 0) => "1969-12-31 22:30-01:30"
        [uuid_v4() = uuid_v4(), substr(uuid_v4(), 13, 2)] => [false,"-4"]
    "#;
    for (expression, expected) in cases(table) {
        assert_eq!(
            evaluate(expression),
            format!("{{\"x\":{expected}}}"),
            "{expression}"
        );
    }
}

#[test]
fn statements_shape_and_filter() {
    let table = r#"
        select payload.t, payload.no, qos from "t"; -- note => {"payload":{"t":21.5},"qos":1}
        SELECT qos AS a.b, a.b + 1 AS a.c FROM 't' WHERE a.c = 2 => {"a":{"b":1,"c":2}}
        SELECT *, payload.t AS payload FROM 't' => {"topic":"a/b","qos":1,"payload":21.5}
        SELECT qos + 1 FROM 't' => {"qos + 1":2}
        SELECT payload AS p FROM 't' WHERE p.t > 30 => filtered
        SELECT 1 / 0 AS x FROM 't' WHERE qos = 0 => filtered
        SELECT 1 / 0 AS x FROM 't' WHERE qos = 0 AND x > 1 => filtered
    "#;
    for (sql, expected) in cases(table) {
        assert_eq!(run(sql, PAYLOAD), expected, "{sql}");
    }
}

#[test]
fn errors_name_the_cause() {
    let table = "
        SELECT lowr(topic) FROM 't' => column 8: unknown function `lowr`; did you mean `lower`?
        SELECT lower() FROM 't' => takes 1 argument, not 0
        SELECT topci FROM 't' => did you mean `topic`?
        SELECT temp FROM 't' => did you mean `payload.temp`?
        SELECT peerhost FROM 't' => it is not stored
        SELECT count(*) FROM 't' => aggregate
        SELECT * FROM 't' GROUP BY qos => GROUP BY is not supported
        FOREACH payload FROM 't' => `FOREACH` cannot be used here
        SELECT (SELECT 1) FROM 't' => subquery
        SELECT regex_match(topic, topic) FROM 't' => string literal
        SELECT regex_match(topic, '(a{99}){99}') FROM 't' => size limit
        SELECT payload.x FROM 't' => not valid JSON
        SELECT 1 mod 0 FROM 't' => division by zero
        SELECT sqrt(-1) FROM 't' => not a finite number
        SELECT int(1e38) * 2 FROM 't' => out of range
    ";
    for (sql, expected) in cases(table) {
        assert_contains(&run(sql, "text"), expected);
    }
    assert_contains(&run("SELECT\n'é' ?", ""), "line 2, column 5");
}

#[test]
fn columns_are_distinct_and_name_their_field() {
    let rule = parse("SELECT qos AS q, payload.a, payload.b, * FROM 'a', 'b'").unwrap();
    let columns: Vec<_> = rule
        .columns()
        .iter()
        .map(|column| (column.name.as_str(), column.field.as_deref()))
        .collect();
    assert_eq!(columns, [("q", Some("qos")), ("payload", None)]);
    assert_eq!(rule.topics(), ["a", "b"]);
    assert!(rule.selects_all());
}

#[test]
fn additions_to_the_language_need_version_4() {
    let table = "
        SELECT trim(topic), concat(1, 2), [1, 2], payload.a[-1] => false
        SELECT trim(topic, '/') => true
        SELECT md5(topic) => true
        SELECT [1..2] => true
        SELECT payload.a[1..2] => true
        FOREACH payload => true
    ";
    for (start, expected) in cases(table) {
        let rule = parse(&format!("{start} FROM 't'")).unwrap();
        assert_eq!(rule.needs_version_4().to_string(), expected, "{start}");
    }
}

#[test]
fn long_chains_work_and_nesting_is_limited() {
    assert_eq!(
        evaluate(&("qos = 0 OR ".repeat(1000) + "true")),
        r#"{"x":true}"#
    );
    assert_eq!(evaluate(&("1+".repeat(7000) + "1")), r#"{"x":7001}"#);
    let open = "false OR true AND 1 = 0 + 1 * int(".repeat(31);
    let close = ")".repeat(31);
    assert_eq!(evaluate(&format!("{open}1{close}")), r#"{"x":true}"#);
    for prefix in ["(", "[", "- ", "NOT ", "abs(", "CASE "] {
        assert_contains(&evaluate(&prefix.repeat(2000)), "nested");
    }
}

#[test]
fn growth_through_aliases_is_limited() {
    let payload = "a".repeat(10_000);
    let table = "
        x + x => budget
        [x, x] => budget
        replace(payload, 'a', payload) => budget
        regex_match(payload, 'a{500}b') => budget
        [[[[x]]]] => nested too deeply
    ";
    for (step, expected) in cases(table) {
        let steps = format!(", {step} AS x").repeat(40);
        let sql = format!("SELECT topic AS x{steps} FROM 't'");
        assert_contains(&run(&sql, &payload), expected);
    }
}

#[test]
fn cached_value_cannot_start_a_topic_with_a_dollar_sign() {
    let input = message(r#"{"x":"$SYS"}"#);
    let template = Template::parse("${qos}${payload.x}", FIELDS, crate::Escape::Topic).unwrap();
    let mut cache = crate::RenderCache::default();
    for (prefix, expected) in [("a", "a$SYS"), ("", "%24SYS"), ("b", "b$SYS")] {
        let output = Value::Object(vec![("qos".into(), prefix.into())]);
        let rendered = template.render_with(&[&output, &input], Some(&mut cache));
        assert_eq!(String::from_utf8(rendered.unwrap()).unwrap(), expected);
    }
}

#[test]
fn templates_take_values_from_the_first_scope_that_has_them() {
    let output = Value::from_json(br#"{"qos":2,"payload":"text"}"#).unwrap();
    let input = message(PAYLOAD);
    let table = r#"
        ${qos}/${.topic}/${$}{x} => 2/a/b/${x}
        ${payload.a[-1]} ${payload.o.k-1} ${payload.o.'k-1'} ${payload.n} => 3 v v null
        ${.} => {"qos":2,"payload":"text"}
    "#;
    for (text, expected) in cases(table) {
        let template = Template::parse(text, FIELDS, crate::Escape::None).unwrap();
        let rendered = template.render(&[&output, &input]).unwrap();
        assert_eq!(String::from_utf8(rendered).unwrap(), expected);
    }
    let template = Template::parse("${payload.no}", FIELDS, crate::Escape::None).unwrap();
    let error = template.render(&[&input]).unwrap_err();
    assert_eq!(error.to_string(), "`payload.no`: the value is missing");
    for text in ["${", "${}", "${other}", "${qos.}", "${qos[0]}"] {
        assert!(
            Template::parse(text, FIELDS, crate::Escape::None).is_err(),
            "{text}"
        );
    }
}

#[test]
fn json_integers_beyond_64_bits_keep_their_digits() {
    let iccid = "89014103211118510721";
    let huge = "9".repeat(40);
    let payload = format!(r#"{{"a":{iccid},"huge":{huge},"b":1}}"#);
    let select = |expression: &str| run(&format!("SELECT {expression} AS v FROM 't'"), &payload);
    assert_eq!(select("payload.a"), format!(r#"{{"v":{iccid}}}"#));
    assert_eq!(select("int(payload.a)"), format!(r#"{{"v":{iccid}}}"#));
    assert_eq!(select("payload.huge"), format!(r#"{{"v":"{huge}"}}"#));
    assert_eq!(select("payload.b"), r#"{"v":1}"#);
    let error = select("int(payload.huge)");
    assert!(error.contains("number"), "{error}");
}

#[test]
fn large_json_integer_is_found_among_other_numbers_and_digits() {
    let document = br#"[{"1":"2\"3\\","k":4,"k":-0}, true, 1E+30, 1.5e-3, -9223372036854775809]"#;
    let parsed = Value::from_json(document).unwrap();
    let expected = [
        Value::Float(1e30),
        Value::Float(1.5e-3),
        Value::Int(i128::from(i64::MIN) - 1),
    ];
    assert_eq!(parsed.as_array().unwrap()[2..], expected);
}

#[test]
fn rfc3339_covers_four_digit_years() {
    for (json, expected) in [
        ("-0.001", Some("1969-12-31T23:59:59.999000Z")),
        ("1700000000.123456", Some("2023-11-14T22:13:20.123456Z")),
        ("1700000000123.5", Some("2023-11-14T22:13:20.123500Z")),
        ("1700000000123456", Some("2023-11-14T22:13:20.123456Z")),
        ("1700000000123456789", Some("2023-11-14T22:13:20.123456Z")),
        ("253402300799999", Some("9999-12-31T23:59:59.999000Z")),
        (
            r#""2024-03-01T10:00:00+01:00""#,
            Some("2024-03-01T09:00:00.000000Z"),
        ),
        (
            r#""2024-03-01T10:00:00.5""#,
            Some("2024-03-01T10:00:00.500000Z"),
        ),
        (r#""noon""#, None),
        ("1e300", None),
        ("-1e300", None),
    ] {
        let time = UnixTime::parse(&Value::from_json(json.as_bytes()).unwrap());
        assert_eq!(time.and_then(UnixTime::to_rfc3339).as_deref(), expected);
    }
}

fn words(text: &'static str) -> Vec<&'static str> {
    text.split_whitespace().collect()
}

const TOKENS: &str = "( ) [ ] , . .. ' é 0 1 - * = NOT IN CASE WHEN THEN END AS payload ${ }";
const OPERANDS: &str = "0 -1 1e308 int(1e38) '' 'é%' 'second' 'Z' null payload payload.a qos.z";
const OPERATORS: &str = "+ - * / div mod = < =~ LIKE";
const NAMES: &str = "substr split tokens replace nth map_put unix_ts_to_rfc3339 format_date";

proptest! {
    #[test]
    fn arbitrary_tokens_do_not_panic(tokens in vec(select(words(TOKENS)), 0..8)) {
        run(&format!("SELECT {} FROM 't'", tokens.join(" ")), PAYLOAD);
        let text = format!("${{payload{}}}", tokens.concat());
        if let Ok(template) = Template::parse(&text, FIELDS, crate::Escape::None) {
            let _ = template.render(&[&message(PAYLOAD)]);
        }
    }

    #[test]
    fn arbitrary_operands_do_not_panic(
        name in select(words(NAMES)),
        operator in select(words(OPERATORS)),
        operands in vec(select(words(OPERANDS)), 2..5),
    ) {
        evaluate(&format!("{name}({})", operands.join(",")));
        evaluate(&operands.join(&format!(" {operator} ")));
    }
}
