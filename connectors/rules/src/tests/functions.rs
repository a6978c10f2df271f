//! The built-in functions, and their list in the reference.

use proptest::collection::vec;
use proptest::prelude::any;
use proptest::proptest;
use proptest::sample::select;

use super::{assert_contains, cases, evaluate, outputs, words};
use crate::Context;
use crate::functions::{Function, UNSUPPORTED};

#[track_caller]
fn assert_results(table: &str) {
    for (expression, expected) in cases(table) {
        assert_eq!(
            evaluate(expression),
            format!("{{\"x\":{expected}}}"),
            "{expression}"
        );
    }
}

#[test]
fn strings() {
    assert_results(
        r#"
        [ascii('A'), reverse('aé'), rm_prefix(topic, 'a/'), rm_prefix(topic, 'b')] => [65,"éa","b","a/b"]
        [trim('-+a-', '+-'), ltrim(' a '), rtrim('0100', '0')] => ["a","a ","01"]
        [find('a=b=c', '='), find('a=b=c', '=', 'trailing'), find('a', 'z')] => ["=b=c","=c",""]
        [pad('é', 2), pad('7', 3, 'leading', '0'), pad('a', 4, 'both'), pad('abc', 1)] => ["é ","007"," a  ","abc"]
        [join_to_string('-', ['a', 1]), join_to_string(payload.a)] => ["a-1","1, 2, 3"]
        sprintf('~s=~p ~.2f~~~n', topic, payload.a, payload.t) => "a/b=[1,2,3] 21.50~\n"
        unescape('a\t\xe9\\n') => "a\té\\n"
        [regex_extract('v1.20', '(\d+)\.(\d+)'), regex_extract('v', '(\d)')] => [["1","20"],[]]
        "#,
    );
}

#[test]
fn arrays_and_maps() {
    assert_results(
        r#"
        [[1..3], [-1..qos], [2..1]] => [[1,2,3],[-1,0,1],[]]
        [payload.a[2..3], payload.a[-2..-1], payload.a[2..9], payload.a[3..1], payload.a[2..3][1]] => [[2,3],[2,3],[2,3],[],2]
        [sublist(2, payload.a), sublist(2, 9, payload.a), sublist(9, 1, payload.a)] => [[1,2],[2,3],[]]
        [is_empty([]), is_empty('{}'), is_empty(payload.o), is_empty('')] => [true,true,false,true]
        [map_keys(payload.o), map_values(payload.o), map_size(payload)] => [["k-1"],["v"],5]
        map_to_entries(map('{"a":1}')) => [{"key":"a","value":1}]
        map_keys(map_put('gone', payload.no, map_new())) => []
        map_put('a', 3, '{"a":1,"b":0,"a":2}') => {"b":0,"a":3}
        map_put('a', payload.no, '{"a":1,"a":2}') => {}
        map_put('a.b', 3, '{"a":{"b":1},"a":{"c":2}}') => {"a":{"c":2,"b":3}}
        [mput('a.b', 1, '{}'), mput(['a', 2], 1, '{}')] => [{"a.b":1},{"a":{"2":1}}]
        [mget(['o', 'k-1'], payload), mget('o.k-1', payload, 0)] => ["v",0]
        "#,
    );
}

#[test]
fn numbers_and_types() {
    assert_results(
        r#"
        [exp(0), log(1), log2(8), log10(100), fmod(-7.5, 2), cos(0), atan(0)] => [1.0,0.0,3.0,2.0,-1.5,1.0,0.0]
        [float2str(2.50, 4), float2str(2, 3), float2str(100.4, 0)] => ["2.5","2.0","100"]
        [is_null_var(payload.n), is_not_null_var(payload.no), coalesce_ne('', null, 'a')] => [true,false,"a"]
        [random() >= 0, random() < 1, random() = random(), strlen(uuid_v4_no_hyphen())] => [true,true,false,32]
        "#,
    );
}

/// The packed numbers are from Python's `struct`.
#[test]
fn bits() {
    assert_results(
        r#"
        [bitand(12, -8), bitor(12, 1), bitxor(12, 5), bitnot(0), bitsl(-3, 2), bitsr(-3, 200)] => [8,13,9,-1,-12,-1]
        [bitsize('é'), bytesize(hexstr2bin('ff00'))] => [16,2]
        [subbits(hexstr2bin('a5c3'), 3), subbits(hexstr2bin('a5c3'), 5, 8), subbits(hexstr2bin('a5c3'), 16, 1)] => [5,92,1]
        subbits(hexstr2bin('00feff'), 9, 16, 'integer', 'signed', 'little') => -2
        subbits(hexstr2bin('a5c3'), 1, 12, 'integer', 'unsigned', 'little') => 3237
        [subbits(hexstr2bin('c100'), 1, 16, 'float'), subbits(hexstr2bin('3ff8000000000000'), 1, 64, 'float')] => [-2.5,1.5]
        subbits(hexstr2bin('cdcca841'), 1, 32, 'float', 'signed', 'little') => 21.1
        bin2hexstr(subbits(hexstr2bin('a5c3'), 5, 8, 'bits')) => "5C"
        "#,
    );
}

/// The digests are the test vectors of RFC 1321 and FIPS 180.
#[test]
fn encodings_and_hashes() {
    assert_results(
        r#"
        md5('abc') => "900150983cd24fb0d6963f7d28e17f72"
        sha('abc') => "a9993e364706816aba3e25717850c26c9cd0d89d"
        sha256('abc') => "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
        [base64_encode(hexstr2bin('ff'), 'urlsafe', 'no_padding'), base64_decode('YQ', 'no_padding')] => ["_w","a"]
        [url_encode('a b/é-'), url_decode('a%20%C3%A9')] => ["a%20b%2F%C3%A9-","a é"]
        "#,
    );
}

#[test]
fn times() {
    assert_results(
        r#"
        date_to_unix_ts('millisecond', '%Y-%m-%d %H:%M:%S.%3N%:z', '2023-11-14 23:13:20.12+01:00') => 1700000000120
        date_to_unix_ts('second', '-01:00', '%Y%m%d%H%z', '1970010200') => 90000
        [timezone_to_offset_seconds('-02:30'), timezone_to_second('Z')] => [-9000,0]
        "#,
    );
}

#[test]
fn wrong_arguments_are_errors() {
    let table = r"
        subbits('a', 2, 8) => the data has 8 bits, not 9
        subbits('ab', 1, 9, 'bits') => whole number of bytes
        bitsl(1, 127) => out of range
        log(0) => not a finite number
        sprintf('~s') => too few arguments
        sprintf('~10s', 1) => not a valid format
        unescape('\q') => escape sequence
        date_to_unix_ts('second', '%Y-%m-%d', '2023-02-30') => not a valid time of the format
        pad('a', 1000000000) => budget
        [1..int(1e38)] => budget
    ";
    for (expression, expected) in cases(table) {
        assert_contains(&evaluate(expression), expected);
    }
}

#[test]
fn each_omitted_function_is_refused_with_its_reason() {
    for (reason, names) in UNSUPPORTED {
        for name in names.split(' ') {
            let expected = format!("`{name}` is not supported: {reason}");
            assert_contains(&evaluate(&format!("{name}(payload)")), &expected);
        }
    }
}

#[test]
fn reference_names_every_function() {
    let reference = include_str!("../../../../docs/reference/rules.md");
    let unsupported = UNSUPPORTED.iter().flat_map(|(_, names)| names.split(' '));
    for name in Function::all()
        .map(|function| function.name)
        .chain(unsupported)
    {
        let is_named = ['(', '`']
            .iter()
            .any(|end| reference.contains(&format!("`{name}{end}")));
        assert!(is_named, "{name}");
    }
}

const ARGUMENTS: &str = r"0 1 -1 8 127 128 9999999999 18446744073709551615 int(1e38) int(-1e38) 1e308 0.5
    '' 'é' '\' '\x' '~' '~.9f~s' '%' '%Y%N%z' '(é)?' '99' 'second' 'Z' 'both' 'float' 'bits' 'signed'
    hexstr2bin('ff0a') null true [] [[],'é'] payload payload.a payload.o payload.no";

proptest! {
    #[test]
    fn no_function_panics_or_exceeds_the_budget(arguments in vec(select(words(ARGUMENTS)), 6)) {
        for function in Function::all() {
            for count in 0..=arguments.len() {
                if function.check_arity(count).is_ok() {
                    let call = format!("{}({})", function.name, arguments[..count].join(","));
                    assert!(evaluate(&call).len() < 64 * 1024, "{call}");
                }
            }
        }
    }

    #[test]
    fn no_payload_makes_a_function_panic_or_exceed_the_budget(
        payload in vec(any::<u8>(), 0..64),
        mut arguments in vec(select(words(ARGUMENTS)), 6),
        position in 0..3_usize,
        is_text in any::<bool>(),
    ) {
        let text = String::from_utf8_lossy(&payload);
        let bytes = if is_text { text.as_bytes() } else { &payload[..] };
        arguments[position] = "payload";
        for function in Function::all() {
            for count in position + 1..=arguments.len() {
                if function.check_arity(count).is_ok() {
                    let list = arguments[..count].join(",");
                    let sql = format!("SELECT {}({list}) AS x FROM 't'", function.name);
                    assert!(outputs(&sql, bytes, Context::default()).len() < 512 * 1024, "{sql}");
                }
            }
        }
    }
}
