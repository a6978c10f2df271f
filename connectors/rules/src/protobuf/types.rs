//! Message and enum types, reduced to what decoding needs.

use std::collections::BTreeMap;

use prost_reflect::prost::encoding::WireType;

#[derive(Debug, Default)]
pub(crate) struct Types {
    pub(crate) messages: Vec<MessageType>,
    /// The names of each enum's values.
    pub(crate) enums: Vec<BTreeMap<i32, String>>,
}

#[derive(Debug)]
pub(crate) struct MessageType {
    /// Sorted by number.
    pub(super) fields: Vec<Field>,
    /// The indexes of the fields, sorted by name.
    by_name: Vec<usize>,
    /// The field names of each oneof.
    pub(super) oneofs: BTreeMap<usize, Vec<String>>,
    /// The indexes of the fields that have a value even if they are absent.
    pub(super) defaults: Vec<usize>,
}

impl MessageType {
    pub(crate) fn new(mut fields: Vec<Field>) -> Self {
        fields.sort_by_key(|field| field.number);
        let mut oneofs: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        let mut defaults = Vec::new();
        for (index, field) in fields.iter().enumerate() {
            match field.label {
                Label::Optional => {}
                Label::Oneof(oneof) => oneofs.entry(oneof).or_default().push(field.name.clone()),
                Label::Implicit | Label::Repeated | Label::Map => defaults.push(index),
            }
        }
        let mut by_name: Vec<usize> = (0..fields.len()).collect();
        by_name.sort_by_key(|&index| fields[index].name.as_str());
        Self {
            fields,
            by_name,
            oneofs,
            defaults,
        }
    }

    pub(crate) fn fields(&self) -> &[Field] {
        &self.fields
    }

    pub(crate) fn field_named(&self, name: &str) -> Option<&Field> {
        let found = self
            .by_name
            .binary_search_by_key(&name, |&index| self.fields[index].name.as_str());
        let position = found.ok()?;
        Some(&self.fields[self.by_name[position]])
    }

    pub(super) fn field(&self, number: u32) -> Option<&Field> {
        let found = self
            .fields
            .binary_search_by_key(&number, |field| field.number);
        found.ok().map(|index| &self.fields[index])
    }
}

#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) number: u32,
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) label: Label,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Label {
    /// Missing if absent.
    Optional,
    /// Zero or empty if absent, as the plain fields of proto3 are.
    Implicit,
    /// Like `Optional`, and replaces the other fields that have the same index.
    Oneof(usize),
    Repeated,
    /// Repeated messages with a key and a value.
    Map,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Double,
    Float,
    Int32,
    Int64,
    Uint32,
    Uint64,
    Sint32,
    Sint64,
    Fixed32,
    Fixed64,
    Sfixed32,
    Sfixed64,
    Bool,
    String,
    Bytes,
    /// An index into [`Types::enums`].
    Enum(usize),
    /// An index into [`Types::messages`].
    Message(usize),
}

impl Kind {
    pub(super) fn wire_type(self) -> WireType {
        match self {
            Self::Float | Self::Fixed32 | Self::Sfixed32 => WireType::ThirtyTwoBit,
            Self::Double | Self::Fixed64 | Self::Sfixed64 => WireType::SixtyFourBit,
            Self::String | Self::Bytes | Self::Message(_) => WireType::LengthDelimited,
            _ => WireType::Varint,
        }
    }
}
