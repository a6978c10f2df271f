//! `spb_decode`, aliases and topics. `pysparkplug` wrote the fixtures.

use std::cell::Cell;
use std::io::Write;

use flate2::write::ZlibEncoder;
use flate2::{Compression, GzBuilder};
use proptest::prelude::ProptestConfig;
use proptest::proptest;

use super::{assert_contains, damage, edits, json, outputs};
use crate::protobuf::{put_bytes, put_varint};
use crate::sparkplug::{Aliases, Kind, Topic, birth_death_seq, decode, seq};
use crate::{Context, MAX_ELEMENTS};

const BIRTH: &[u8] = include_bytes!("../../fixtures/sparkplug-birth.bin");
const BY_ALIAS: &[u8] = include_bytes!("../../fixtures/sparkplug-data-by-alias.bin");
const BY_NAME: &[u8] = include_bytes!("../../fixtures/sparkplug-data-by-name.bin");
const STRUCTURES: &[u8] = include_bytes!("../../fixtures/sparkplug-structures.bin");

const METRICS: &str = r#"
    ["int8","Int8",-128]
    ["int16","Int16",-2]
    ["int32","Int32",-3]
    ["int64","Int64",-9223372036854775808]
    ["uint32","UInt32",4294967295]
    ["uint64","UInt64",18446744073709551615]
    ["float","Float",21.1]
    ["double","Double",-0.1]
    ["boolean","Boolean",false]
    ["string","String","é"]
    ["datetime","DateTime",1700000000000]
    ["bytes","Bytes","aGk="]
    ["int8_array","Int8Array",[-1,2]]
    ["int32_array","Int32Array",[-1,2]]
    ["uint16_array","UInt16Array",[65535]]
    ["uint64_array","UInt64Array",[18446744073709551615]]
    ["float_array","FloatArray",[1.1]]
    ["double_array","DoubleArray",[1.1,2.0]]
    ["boolean_array","BooleanArray",[true,false,false,false,false,false,false,false,true]]
    ["string_array","StringArray",["a","","b"]]
    ["datetime_array","DateTimeArray",[1700000000000]]
    ["text","Text",null]
"#;

fn run(body: &str, payload: &[u8], aliases: Option<&Aliases>) -> String {
    let sql = format!("FOREACH spb_decode(payload) AS d, d.metrics AS m DO {body} FROM 't'");
    let context = Context {
        aliases,
        ..Context::default()
    };
    outputs(&sql, payload, context)
}

/// A payload with one metric, whose fields are an optional name and some integers.
fn metric(name: &str, integers: &[(u32, u64)]) -> Vec<u8> {
    let mut metric = Vec::new();
    if !name.is_empty() {
        put_bytes(1, name.as_bytes(), &mut metric);
    }
    for &(number, value) in integers {
        put_varint(number, value, &mut metric);
    }
    let mut payload = Vec::new();
    put_bytes(2, &metric, &mut payload);
    payload
}

#[test]
fn birth_gives_data_messages_their_names_and_types() {
    let rows = METRICS.split_whitespace().enumerate();
    let rows: Vec<String> = rows
        .map(|(index, row)| format!(r#"{index} {{"x":{row}}}"#))
        .collect();
    let aliases = Aliases::from_birth(BIRTH).unwrap();
    for (payload, aliases) in [
        (BIRTH, None),
        (BY_ALIAS, Some(&aliases)),
        (BY_NAME, Some(&aliases)),
    ] {
        assert_eq!(
            run("[m.name, m.type, m.value] AS x", payload, aliases),
            rows.join("; ")
        );
    }
}

#[test]
fn invalid_string_is_reported_with_the_position_of_its_metric() {
    let mut latin_1 = Vec::new();
    put_bytes(15, b"\xb0C", &mut latin_1);
    let mut payload = metric("valid", &[]);
    put_bytes(2, &latin_1, &mut payload);
    assert_contains(
        &run("m.value AS x", &payload, None),
        "`metrics`[2]: `string_value`: a string is not UTF-8",
    );
}

fn envelope(body: &[u8]) -> Vec<u8> {
    let mut payload = metric("algorithm", &[]);
    put_bytes(4, b"SPBV1.0_COMPRESSED", &mut payload);
    put_bytes(5, body, &mut payload);
    payload
}

/// Makes several blocks.
fn deflate(payload: &[u8]) -> Vec<u8> {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::default());
    let (first, second) = payload.split_at(payload.len() / 2);
    encoder.write_all(first).unwrap();
    encoder.flush().unwrap();
    encoder.write_all(second).unwrap();
    encoder.finish().unwrap()
}

fn gzip(header: GzBuilder, payload: &[u8]) -> Vec<u8> {
    let mut encoder = header.write(Vec::new(), Compression::default());
    encoder.write_all(payload).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn compressed_payload_is_decoded_like_a_plain_one() {
    let header = GzBuilder::new().extra([0_u8, 1]).filename("f").comment("c");
    for body in [
        deflate(BIRTH),
        gzip(GzBuilder::new(), BIRTH),
        gzip(header, BIRTH),
    ] {
        let payload = envelope(&body);
        let expected = run("d.seq AS s, m", BIRTH, None);
        assert_eq!(run("d.seq AS s, m", &payload, None), expected);

        for length in 0..body.len() {
            assert!(decode(&envelope(&body[..length]), None).is_err());
        }
        let mut damaged = body;
        *damaged.last_mut().unwrap() ^= 1;
        assert!(decode(&envelope(&damaged), None).is_err());
    }
    let twice = envelope(&deflate(&envelope(&deflate(BIRTH))));
    assert_contains(&run("m", &twice, None), "compressed twice");
}

#[test]
fn compressed_payload_cannot_exceed_the_budget() {
    let mut large = Vec::new();
    put_bytes(5, &vec![0; 1 << 20], &mut large);
    // Each five bytes are four empty blocks, for which a decoder builds its tables.
    let blocks = [0x02_u8, 0x08, 0x20, 0x80, 0x00].repeat(100);
    let empty = [&[0x78, 0x9c], &blocks[..], &[0x03, 0, 0, 0, 0, 1]].concat();
    for body in [deflate(&large), empty] {
        assert_contains(&run("m", &envelope(&body), None), "exceeds its budget");
    }
}

#[test]
fn thousands_of_similar_metrics_fit_the_budget_when_compressed() {
    let mut birth = Vec::new();
    let mut data = Vec::new();
    for alias in 1..=3_000 {
        let name = format!("Plant/Area1/Line2/Alarms/Alarm{alias}");
        birth.extend(metric(&name, &[(2, alias), (4, 11)]));
        data.extend(metric("", &[(2, alias), (3, 1_700_000_000_000), (14, 0)]));
    }
    let aliases = Aliases::from_birth(&birth).unwrap();
    let body = "topic, m.timestamp AS time, m.name AS name, m.alias AS alias, m.type AS type,
        m.value AS value, CASE WHEN is_num(m.value) THEN m.value END AS number,
        nth(1, split(topic, '/')) AS group_id, nth(2, split(topic, '/')) AS node_id,
        nth(2, split(topic, '/')) AS device_id, nth(1, split(topic, '/')) AS message_type";
    let rows = run(body, &envelope(&deflate(&data)), Some(&aliases));
    assert_contains(&rows, "Alarm3000");
}

#[test]
fn compression_raises_the_budget_only_once_and_by_a_bounded_factor() {
    let mut plain = Vec::new();
    put_bytes(5, &vec![0; 20_000], &mut plain);
    let payload = envelope(&deflate(&plain));
    let sql = "SELECT spb_decode(payload) AS a, spb_decode(payload) AS b,
        pad('', 1000000000) AS c FROM 't'";
    let work = Cell::new(0);
    let context = Context {
        work: Some(&work),
        ..Context::default()
    };
    assert_contains(&outputs(sql, &payload, context), "uncompressed");
    let usual = (64 + 1024) * payload.len();
    assert!((2 * usual..9 * usual).contains(&work.get()), "{work:?}");
}

#[test]
fn fields_have_the_names_of_the_schema() {
    assert_eq!(
        run(
            "d.timestamp AS t, d.seq AS s, m INCASE m.alias = 1",
            BIRTH,
            None
        ),
        concat!(
            r#"1 {"t":1700000000000,"s":0,"m":{"name":"int16","alias":1,"timestamp":1700000000000,"#,
            r#""datatype":2,"int_value":65534,"type":"Int16","value":-2}}"#
        )
    );
}

#[test]
fn data_sets_and_templates_have_typed_values() {
    assert_eq!(
        run(
            "m.value AS v, m.properties.values[1].string_value AS unit",
            STRUCTURES,
            None
        ),
        r#"0 {"v":[{"n":-5,"s":"x"}]}; 1 {"v":{"speed":-9},"unit":"rpm"}"#
    );
}

/// A payload with one template. `members` is like a payload.
fn template(name: &str, alias: u64, members: &[u8]) -> Vec<u8> {
    let mut metric = Vec::new();
    put_bytes(1, name.as_bytes(), &mut metric);
    put_varint(2, alias, &mut metric);
    put_bytes(18, members, &mut metric);
    let mut payload = Vec::new();
    put_bytes(2, &metric, &mut payload);
    payload
}

#[test]
fn members_of_a_template_take_their_types_from_its_birth() {
    let signed = metric("n", &[(4, 3)]);
    let members = [signed.clone(), template("inner", 1, &signed)];
    let birth = [
        template("signed", 1, &members.concat()),
        template("unsigned", 2, &metric("n", &[(4, 7)])),
    ];
    let aliases = Aliases::from_birth(&birth.concat()).unwrap();
    assert_eq!(Aliases::from_birth(&aliases.to_birth()).unwrap(), aliases);
    let value = metric("n", &[(10, u32::MAX.into())]);
    let members = [value.clone(), template("inner", 1, &value)];
    let data = [template("", 1, &members.concat()), template("", 2, &value)];
    assert_eq!(
        run("m.value AS v", &data.concat(), Some(&aliases)),
        r#"0 {"v":{"n":-1,"inner":{"n":-1}}}; 1 {"v":{"n":4294967295}}"#
    );
}

#[test]
fn templates_count_towards_the_bounds_of_a_birth() {
    let wide = template("t", 1, &metric("a", &[]).repeat(25_000)).repeat(2);
    assert!(Aliases::from_birth(&wide).is_err());
    let deep = (0..1_000).fold(Vec::new(), |members, _| template("t", 1, &members));
    assert!(Aliases::from_birth(&deep).unwrap().to_birth().len() < 300);
}

#[test]
fn sequence_numbers_are_read_without_decoding() {
    assert_eq!(seq(BIRTH), Some(0));
    assert_eq!(seq(&metric("a", &[(3, 7)])), None);
    let death = [metric("a", &[(11, 1)]), metric("bdSeq", &[(11, 9)])];
    assert_eq!(birth_death_seq(&death.concat()), Some(9));
    assert_eq!(birth_death_seq(BIRTH), None);
}

#[test]
fn unknown_and_ambiguous_aliases_get_no_name() {
    let birth = [
        metric("a", &[(2, 1)]),
        metric("b", &[(2, 1)]),
        metric("c", &[(2, 2)]),
    ];
    let aliases = Aliases::from_birth(&birth.concat()).unwrap();
    let data = [
        metric("", &[(2, 1)]),
        metric("", &[(2, 2)]),
        metric("", &[(2, 3)]),
        metric("", &[]),
        metric("own", &[(2, 2)]),
    ];
    assert_eq!(
        run("m.name AS n", &data.concat(), Some(&aliases)),
        r#"0 {}; 1 {"n":"c"}; 2 {}; 3 {}; 4 {"n":"own"}"#
    );
}

#[test]
fn largest_batch_of_small_metrics_fits_the_budget() {
    let name = "Line 4/Press 2/Hydraulics/Oil temperature";
    let aliases = Aliases::from_birth(&metric(name, &[(2, 1), (4, 3)])).unwrap();
    let body = "topic, m.name AS name, m.type AS type, m.value AS value,
        coalesce(m.timestamp, d.timestamp, 0) AS time";
    for count in [1, 50, 1000, MAX_ELEMENTS] {
        let data = metric("", &[(2, 1), (10, 5)]).repeat(count);
        assert_contains(
            &run(body, &data, Some(&aliases)),
            &format!("{} {{", count - 1),
        );
    }
}

#[test]
fn births_and_their_names_are_bounded() {
    let error = Aliases::from_birth(&metric("a", &[]).repeat(50_001)).unwrap_err();
    assert_contains(&error.to_string(), "more than 50000 metrics");
    let aliases = Aliases::from_birth(&metric(&"a".repeat(1 << 20), &[(2, 1)])).unwrap();
    let data = metric("", &[(2, 1)]).repeat(1000);
    assert_contains(
        &decode(&data, Some(&aliases)).unwrap_err().to_string(),
        "budget",
    );
}

#[test]
fn topics_have_a_device_exactly_if_their_kind_does() {
    let expected = Topic {
        group: "g",
        kind: Kind::DeviceBirth,
        node: "n",
        device: Some("d"),
    };
    assert_eq!(Topic::parse("spBv1.0/g/DBIRTH/n/d"), Some(expected));
    assert_eq!(
        Topic::parse("spBv1.0/g/NDATA/n").unwrap().kind,
        Kind::NodeData
    );
    for rest in [
        "STATE/host",
        "g/DDATA/n",
        "g/NDATA/n/d",
        "g/DDATA/n/d/x",
        "/NDATA/n",
    ] {
        assert_eq!(Topic::parse(&format!("spBv1.0/{rest}")), None, "{rest}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn damaged_payloads_do_not_panic(edits in edits()) {
        let birth = damage(BIRTH, &edits);
        let aliases = Aliases::from_birth(&birth).unwrap_or_default();
        assert_eq!(Aliases::from_birth(&aliases.to_birth()).unwrap(), aliases);
        for payload in [&birth, BY_ALIAS, &damage(STRUCTURES, &edits)] {
            if let Ok(value) = decode(payload, Some(&aliases)) {
                assert!(json(&value).len() < 64 * 1024);
            }
        }
    }
}
