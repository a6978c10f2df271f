//! `schema_decode` and descriptor sets. `protoc` wrote the fixtures.

use std::sync::LazyLock;

use proptest::prelude::ProptestConfig;
use proptest::proptest;
use prost_reflect::prost::Message;
use prost_reflect::prost_types::{FileDescriptorProto, FileDescriptorSet};

use super::{assert_contains, cases, damage, edits, json, outputs, parse};
use crate::protobuf::put_bytes;
use crate::{Context, Descriptors, MAX_DESCRIPTOR_SET_BYTES, Schemas};

const DESCRIPTOR_SET: &[u8] = include_bytes!("../../fixtures/batch.desc");
const BATCH: &[u8] = include_bytes!("../../fixtures/batch.bin");
const SCALARS: &[u8] = include_bytes!("../../fixtures/scalars.bin");

static SCHEMAS: LazyLock<Schemas> = LazyLock::new(|| {
    Schemas::from_iter([(
        "acme".to_owned(),
        Descriptors::parse(DESCRIPTOR_SET).unwrap(),
    )])
});

fn decode(message_type: &str, payload: &[u8]) -> String {
    match SCHEMAS.get("acme").unwrap().decode(message_type, payload) {
        Ok(value) => json(&value),
        Err(error) => error.to_string(),
    }
}

fn field(number: u32, contents: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    put_bytes(number, contents, &mut encoded);
    encoded
}

#[test]
fn scalars_are_exact() {
    let expected = concat!(
        r#"{"a":0.1,"b":null,"c":-2147483648,"d":-9223372036854775808,"e":4294967295,"#,
        r#""f":18446744073709551615,"g":-2147483648,"h":9223372036854775807,"i":4294967295,"#,
        r#""j":18446744073709551615,"k":-1,"l":-9007199254740993,"m":true,"n":"é","o":"aGk=","#,
        r#""p":[-1,300],"q":[1.5,null]}"#
    );
    assert_eq!(decode("acme.v1.Scalars", SCALARS), expected);
    assert_contains(
        &decode("Scalars", &[]),
        r#""l":0,"m":false,"n":"","o":"","p":[]"#,
    );
}

#[test]
fn imports_maps_enums_and_oneofs_are_decoded() {
    let expected = concat!(
        r#"{"gateway":"g1","readings":[{"sensor":"t","quality":"GOOD","battery":0,"number":21.1},"#,
        r#"{"sensor":"door","quality":"9","text":"open"},"#,
        r#"{"sensor":"","quality":"UNKNOWN","place":{"path":[-1,2],"site":"x"}}],"#,
        r#""labels":{"a":"","z":"1"},"places":{"-3":{"path":[],"floor":2}},"#,
        r#""sent":{"seconds":1700000000,"nanos":5}}"#
    );
    assert_eq!(decode("Batch", BATCH), expected);
}

#[test]
fn repeated_occurrences_are_merged_and_unknown_fields_skipped() {
    let site = field(6, &field(1, b"x"));
    let packed_path = field(6, &field(3, &[1, 4]));
    let reading = [field(5, b"replaced"), site, field(99, b"?"), packed_path].concat();
    assert_eq!(
        decode("Reading", &reading),
        r#"{"sensor":"","quality":"UNKNOWN","place":{"path":[-1,2],"site":"x"}}"#
    );
    let label = field(4, &[field(1, b"z"), field(2, b"new")].concat());
    let batch = [BATCH, &label, &field(4, &[])].concat();
    assert_contains(
        &decode("Batch", &batch),
        r#""labels":{"":"","a":"","z":"new"}"#,
    );
}

#[test]
fn rule_splits_a_decoded_batch() {
    let context = Context {
        schemas: Some(&SCHEMAS),
        ..Context::default()
    };
    for payload in ["payload", "base64_decode(base64_encode(payload))"] {
        let sql = format!(
            "FOREACH schema_decode('acme', {payload}, 'Batch') AS b, b.readings AS r
            DO b.gateway AS g, r.number AS v INCASE r.quality = 'GOOD' FROM 't'"
        );
        assert_eq!(outputs(&sql, BATCH, context), r#"0 {"g":"g1","v":21.1}"#);
    }
}

#[test]
fn schemas_of_a_rule_are_checked_before_it_runs() {
    let table = "
        'acme', payload, 'units.Place' => ok
        'other', payload, 'Batch' => there is no schema `other`
        'acme', payload, 'Bacth' => did you mean `Batch`?
        'acme', payload, topic => must be string literals
        'acme', payload => takes 3 arguments
    ";
    for (arguments, expected) in cases(table) {
        let outcome = match parse(&format!("SELECT schema_decode({arguments}) FROM 't'")) {
            Ok(rule) => rule
                .check_schemas(&SCHEMAS)
                .map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        assert_contains(&outcome.err().unwrap_or("ok".to_owned()), expected);
    }
}

#[test]
fn path_is_refused_only_if_no_decoded_type_has_it() {
    let table = "
        r.typo > 0 => the field `typo`, which its Protobuf schema lacks; the fields include: sensor
        r.batery > 0 => did you mean `battery`?
        r.battery > 0 AND r.number > 0 AND r.place.path[1] = 1 => ok
        NOT abs(1 + r.place.typo) IN (1) => `typo`
        CASE WHEN qos = 1 THEN 1 = r.typo END => `typo`
        r.battery.typo => the value has no fields
        r.sensor.json.key = b.labels.any.json => ok
        b.places.any.floor = b.readings[1..2][-1].battery => ok
        b.places.any.typo => `typo`
        b.readings.sensor => the value is an array
        b.sent[1] => not repeated
        nth(qos, sublist(2, b.readings)).typo => `typo`
        first(map_values(b.places)).typo => `typo`
        map_get('place.typo', r) => `typo`
        map_get('typo', r, 0) = map_put('new', 1, r).new => ok
        r.gateway => `gateway`
        either.gateway = either.sensor => ok
        either.typo => `typo`
        coalesce(b.sent, r.place, null).floor => ok
        coalesce(b.sent, r.place, null).typo => `typo`
        coalesce(r, payload).anything => ok
    ";
    for (condition, expected) in cases(table) {
        let aliases = "schema_decode('acme', payload, 'Batch') AS b, b.readings[1] AS r,
            CASE qos WHEN 0 THEN b WHEN 1 THEN r END AS either";
        for sql in [
            format!("SELECT {aliases} FROM 't' WHERE {condition}"),
            format!("FOREACH {aliases}, b.readings AS r INCASE {condition} FROM 't'"),
            format!("FOREACH {aliases}, b.readings DO item AS r, {condition} AS x FROM 't'"),
        ] {
            let outcome = match parse(&sql).unwrap().check_fields(&SCHEMAS) {
                Ok(()) => "ok".to_owned(),
                Err(error) => error.to_string(),
            };
            assert_contains(&outcome, expected);
        }
    }
}

#[test]
fn malformed_payloads_name_the_field() {
    assert_contains(&decode("Batch", &BATCH[..BATCH.len() - 1]), "truncated");
    assert_contains(&decode("Batch", br#"{"gateway":1}"#), "not valid Protobuf");
    assert_contains(
        &decode("Batch", SCALARS),
        "`gateway`: the field has another type",
    );
    let bad_text = field(3, &field(1, &[0xff]));
    assert_eq!(
        decode("Batch", &bad_text),
        "`readings`[1]: `sensor`: a string is not UTF-8"
    );
}

#[test]
fn nesting_and_expansion_are_bounded() {
    let nested = |depth| (1..depth).fold(Vec::new(), |inner, _| field(1, &inner));
    assert!(decode("Tree", &nested(32)).starts_with('{'));
    assert_contains(&decode("Tree", &nested(33)), "nested more than 32 deep");
    // Two bytes become 17 fields with default values.
    assert_contains(&decode("Tree", &field(2, &[]).repeat(100_000)), "budget");
}

#[test]
fn descriptor_set_that_is_in_use_is_not_parsed_again() {
    let mut set = FileDescriptorSet::decode(DESCRIPTOR_SET).unwrap();
    // No other test has this one.
    set.file.last_mut().unwrap().name = Some("shared.proto".to_owned());
    let [first, second] = [(); 2].map(|()| Descriptors::parse(&set.encode_to_vec()).unwrap());
    let other = Descriptors::parse(DESCRIPTOR_SET).unwrap();
    let address = |each: &Descriptors| each.message_types().next().unwrap().as_ptr();
    assert_eq!(address(&first), address(&second));
    assert_ne!(address(&first), address(&other));
}

#[test]
fn unusable_descriptor_sets_are_refused_with_advice() {
    let refusal = |bytes: &[u8]| Descriptors::parse(bytes).unwrap_err().to_string();
    let changed = |change: fn(&mut FileDescriptorProto)| {
        let mut set = FileDescriptorSet::decode(DESCRIPTOR_SET).unwrap();
        change(set.file.last_mut().unwrap());
        refusal(&set.encode_to_vec())
    };
    let source = include_bytes!("../../fixtures/batch.proto");
    assert_contains(&refusal(source), "not a compiled descriptor set");
    let without_imports = include_bytes!("../../fixtures/without-imports.desc");
    assert_contains(
        &refusal(without_imports),
        "timestamp.proto`, which the descriptor set lacks",
    );
    assert_contains(&refusal(&[]), "no message type");
    assert_contains(
        &refusal(&vec![0; MAX_DESCRIPTOR_SET_BYTES + 1]),
        "larger than",
    );
    assert_contains(
        &changed(|file| file.syntax = Some("editions".into())),
        "only proto2",
    );
    assert_contains(
        &changed(|file| file.package = Some("p".repeat(300))),
        "longer than",
    );
    assert_contains(&changed(|file| file.enum_type.clear()), "Quality");
    assert_contains(
        &changed(|file| file.message_type[0].nested_type[0].field.clear()),
        "not a valid map entry",
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn damaged_payloads_do_not_panic(edits in edits()) {
        for message_type in ["Batch", "Scalars", "Tree"] {
            decode(message_type, &damage(BATCH, &edits));
            decode(message_type, &damage(SCALARS, &edits));
        }
    }

    #[test]
    fn damaged_descriptor_sets_do_not_panic(edits in edits()) {
        if let Ok(descriptors) = Descriptors::parse(&damage(DESCRIPTOR_SET, &edits)) {
            for message_type in descriptors.message_types() {
                let _ = descriptors.decode(message_type, BATCH);
            }
        }
    }
}
