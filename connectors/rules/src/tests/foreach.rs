//! `FOREACH`, `DO` and `INCASE`.

use super::{ENVIRONMENT, assert_contains, cases, message, outputs, parse};
use crate::{Context, MAX_ELEMENTS, Value};

const BATCH: &str = r#"{"at":7,"r":[{"n":"a","v":1},{"n":"b","v":2},{"n":"c","v":0}],"s":"[4]"}"#;

fn run(sql: &str, payload: &str) -> String {
    outputs(sql, payload.as_bytes(), Context::default())
}

fn readings(count: usize) -> String {
    let reading = r#"{"n":"t","v":1}"#;
    format!(r#"{{"at":7,"r":[{}]}}"#, vec![reading; count].join(","))
}

#[test]
fn each_output_has_the_index_of_its_element() {
    let table = r#"
        FOREACH payload.r DO item.n AS n FROM 't' => 0 {"n":"a"}; 1 {"n":"b"}; 2 {"n":"c"}
        foreach payload.r as r do r.n as n, payload.at as at incase r.v > 1 from 't' => 1 {"n":"b","at":7}
        FOREACH payload.s FROM 't' => 0 {"topic":"a/b","qos":1,"item":4}
        FOREACH payload.s AS s DO *, s + 1 AS qos FROM 't' => 0 {"topic":"a/b","qos":5,"s":4}
        FOREACH payload AS p, p.at AS at, p.r[2..2] AS r DO at, r.v FROM 't' WHERE at = 7 => 0 {"at":7,"r":{"v":2}}
        FOREACH payload.r[1..2] DO item.v AS v, abs(v * 2) AS w FROM 't' => 0 {"v":1,"w":2}; 1 {"v":2,"w":4}
        FOREACH [2..length(payload.r)] AS i DO nth(i, payload.r).n AS n FROM 't' => 0 {"n":"b"}; 1 {"n":"c"}
        FOREACH payload.s DO CASE WHEN item = 4 THEN 1 ELSE sqrt(-1) END AS x FROM 't' => 0 {"x":1}
        FOREACH [] FROM 't' => none
        FOREACH spb_decode(payload) AS d, d.metrics FROM 't' WHERE qos = 0 => none
    "#;
    for (sql, expected) in cases(table) {
        assert_eq!(run(sql, BATCH), expected, "{sql}");
    }
    assert_eq!(
        run("FOREACH payload AS r DO r.v AS v FROM 't'", r#"[{"v":3}]"#),
        r#"0 {"v":3}"#
    );
}

#[test]
fn errors_name_the_clause_and_the_element() {
    let table = "
        FOREACH payload.no FROM 't' => FOREACH: expected an array, found a missing value
        FOREACH payload.r DO 1 / item.v AS x FROM 't' => element 3 (ID suffix -0002): `x`: division by zero
        FOREACH payload.r INCASE item.n > 1 FROM 't' => element 1 (ID suffix -0000): INCASE: `a` is not a valid number
        FOREACH payload.r FROM 't' WHERE item.v = 1 => `item` cannot be used here
        FOREACH payload.r DO item.v AS v INCASE v = 1 FROM 't' => `v` cannot be used here
        FOREACH payload.r AS a.b FROM 't' => cannot be a path
        SELECT qos DO qos FROM 't' => expected `FROM`
    ";
    for (sql, expected) in cases(table) {
        assert_contains(&run(sql, BATCH), expected);
    }
}

#[test]
fn id_and_random_values_differ_between_elements_but_not_between_retries() {
    let sql = "FOREACH [1, 2] DO upper(id) AS id, lower(uuid_v4()) AS u FROM 't'";
    let rule = parse(sql).unwrap();
    let context = Context {
        element_id: Some(&|index| format!("m-{index}")),
        ..Context::default()
    };
    let evaluate = || rule.outputs(&message(""), &ENVIRONMENT, context).unwrap();
    let outputs = evaluate();
    assert_eq!(*outputs[1].value.get("id"), Value::from("M-1"));
    assert_ne!(outputs[0].value.get("u"), outputs[1].value.get("u"));
    assert_eq!(outputs, evaluate());
}

#[test]
fn columns_are_those_of_do() {
    let names = |sql| -> Vec<String> {
        let rule = parse(sql).unwrap();
        rule.columns()
            .iter()
            .map(|column| column.name.clone())
            .collect()
    };
    assert_eq!(
        names("FOREACH qos AS q, payload.r DO lower(topic) AS t FROM 't'"),
        ["t"]
    );
    assert_eq!(names("FOREACH payload.r AS r FROM 't'"), ["r"]);
}

#[test]
fn largest_batch_is_parsed_once_and_fits_the_budget() {
    let sql = "FOREACH payload.r AS r
        DO nth(2, split(topic, '/')) AS device, json_decode(payload).at AS at, r.n AS name,
            r.v * 1.8 + 32 AS value, qos
        INCASE r.v > 0 FROM 't'";
    assert_contains(&run(sql, &readings(MAX_ELEMENTS)), "; 9999 {");
    assert_contains(&run(sql, &readings(MAX_ELEMENTS + 1)), "10001 elements");
}

#[test]
fn names_of_outputs_count_towards_the_budget() {
    let long = "x".repeat(10_000);
    for clauses in [format!("AS {long}"), format!("DO 1 + --{long}\n1")] {
        let sql = format!("FOREACH [1..payload.n] {clauses} FROM 't'");
        assert_contains(&run(&sql, r#"{"n":1}"#), "0 {");
        assert_contains(&run(&sql, r#"{"n":20}"#), "budget");
    }
}

#[test]
fn elements_share_one_budget() {
    let literal = format!("'{}'", "x".repeat(10_000));
    for body in ["payload", "payload.r", "[1..500]", &literal] {
        let sql = format!("FOREACH payload.r DO {body} AS x FROM 't'");
        assert_contains(&run(&sql, &readings(1)), "0 {");
        assert_contains(&run(&sql, &readings(5000)), "budget");
    }
}
