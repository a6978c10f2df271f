//! The message types of the Sparkplug B payload (Sparkplug 3.0, section 6.4), without extensions.

use std::sync::LazyLock;

use crate::protobuf::{Field, Kind, Label, MessageType, Types};

/// The index of the outermost type.
pub(super) const PAYLOAD: usize = 0;
const METRIC: Kind = Kind::Message(1);
const METADATA: Kind = Kind::Message(2);
const PROPERTY_SET: Kind = Kind::Message(3);
const PROPERTY_SET_LIST: Kind = Kind::Message(4);
const PROPERTY_VALUE: Kind = Kind::Message(5);
const DATA_SET: Kind = Kind::Message(6);
const ROW: Kind = Kind::Message(7);
const CELL: Kind = Kind::Message(8);
const TEMPLATE: Kind = Kind::Message(9);
const PARAMETER: Kind = Kind::Message(10);

/// The numbers of the fields that declare an alias.
pub(super) const METRICS_FIELD: u32 = 2;
pub(super) const NAME_FIELD: u32 = 1;
pub(super) const ALIAS_FIELD: u32 = 2;
pub(super) const DATATYPE_FIELD: u32 = 4;
pub(super) const TEMPLATE_FIELD: u32 = 18;
/// Those of a compressed payload.
pub(super) const UUID_FIELD: u32 = 4;
pub(super) const BODY_FIELD: u32 = 5;
/// Those that carry `seq` and `bdSeq`.
pub(super) const SEQ_FIELD: u32 = 3;
pub(super) const INT_VALUE_FIELD: u32 = 10;
pub(super) const LONG_VALUE_FIELD: u32 = INT_VALUE_FIELD + 1;

pub(super) static TYPES: LazyLock<Types> = LazyLock::new(|| {
    // In the order of the indexes above.
    let messages = [
        payload(),
        metric(),
        metadata(),
        vec![
            repeated(1, "keys", Kind::String),
            repeated(2, "values", PROPERTY_VALUE),
        ],
        vec![repeated(1, "propertyset", PROPERTY_SET)],
        property_value(),
        data_set(),
        vec![repeated(1, "elements", CELL)],
        scalar_values(1),
        template(),
        parameter(),
    ];
    Types {
        messages: messages.into_iter().map(MessageType::new).collect(),
        enums: Vec::new(),
    }
});

fn payload() -> Vec<Field> {
    vec![
        optional(1, "timestamp", Kind::Uint64),
        repeated(METRICS_FIELD, "metrics", METRIC),
        optional(SEQ_FIELD, "seq", Kind::Uint64),
        optional(UUID_FIELD, "uuid", Kind::String),
        optional(BODY_FIELD, "body", Kind::Bytes),
    ]
}

fn metric() -> Vec<Field> {
    let mut fields = scalar_values(INT_VALUE_FIELD);
    fields.extend([
        optional(NAME_FIELD, "name", Kind::String),
        optional(ALIAS_FIELD, "alias", Kind::Uint64),
        optional(3, "timestamp", Kind::Uint64),
        optional(DATATYPE_FIELD, "datatype", Kind::Uint32),
        optional(5, "is_historical", Kind::Bool),
        optional(6, "is_transient", Kind::Bool),
        optional(7, "is_null", Kind::Bool),
        optional(8, "metadata", METADATA),
        optional(9, "properties", PROPERTY_SET),
        value(16, "bytes_value", Kind::Bytes),
        value(17, "dataset_value", DATA_SET),
        value(TEMPLATE_FIELD, "template_value", TEMPLATE),
    ]);
    fields
}

fn metadata() -> Vec<Field> {
    vec![
        optional(1, "is_multi_part", Kind::Bool),
        optional(2, "content_type", Kind::String),
        optional(3, "size", Kind::Uint64),
        optional(4, "seq", Kind::Uint64),
        optional(5, "file_name", Kind::String),
        optional(6, "file_type", Kind::String),
        optional(7, "md5", Kind::String),
        optional(8, "description", Kind::String),
    ]
}

fn property_value() -> Vec<Field> {
    let mut fields = scalar_values(3);
    fields.extend([
        optional(1, "type", Kind::Uint32),
        optional(2, "is_null", Kind::Bool),
        value(9, "propertyset_value", PROPERTY_SET),
        value(10, "propertysets_value", PROPERTY_SET_LIST),
    ]);
    fields
}

fn data_set() -> Vec<Field> {
    vec![
        optional(1, "num_of_columns", Kind::Uint64),
        repeated(2, "columns", Kind::String),
        repeated(3, "types", Kind::Uint32),
        repeated(4, "rows", ROW),
    ]
}

fn template() -> Vec<Field> {
    vec![
        optional(1, "version", Kind::String),
        repeated(METRICS_FIELD, "metrics", METRIC),
        repeated(3, "parameters", PARAMETER),
        optional(4, "template_ref", Kind::String),
        optional(5, "is_definition", Kind::Bool),
    ]
}

fn parameter() -> Vec<Field> {
    let mut fields = scalar_values(3);
    fields.extend([
        optional(1, "name", Kind::String),
        optional(2, "type", Kind::Uint32),
    ]);
    fields
}

/// The six fields with which every oneof of a value starts.
fn scalar_values(first: u32) -> Vec<Field> {
    vec![
        value(first, "int_value", Kind::Uint32),
        value(first + 1, "long_value", Kind::Uint64),
        value(first + 2, "float_value", Kind::Float),
        value(first + 3, "double_value", Kind::Double),
        value(first + 4, "boolean_value", Kind::Bool),
        value(first + 5, "string_value", Kind::String),
    ]
}

fn optional(number: u32, name: &str, kind: Kind) -> Field {
    Field {
        number,
        name: name.to_owned(),
        kind,
        label: Label::Optional,
    }
}

fn repeated(number: u32, name: &str, kind: Kind) -> Field {
    Field {
        label: Label::Repeated,
        ..optional(number, name, kind)
    }
}

fn value(number: u32, name: &str, kind: Kind) -> Field {
    Field {
        label: Label::Oneof(0),
        ..optional(number, name, kind)
    }
}
