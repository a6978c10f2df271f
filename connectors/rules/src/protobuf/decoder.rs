//! Decodes a message into values, and charges the budget before each allocation.

use std::borrow::Cow;

use prost_reflect::prost::encoding::WireType;

use super::types::{Field, Kind, Label, MessageType, Types};
use super::wire::{Reader, WireValue};
use crate::budget::{Budget, NODE_BYTES};
use crate::error::{EvalError, EvalResult, quote};
use crate::path::charge_search;
use crate::value::{Entries, Value};

const MAX_NESTING: usize = 32;

/// Decodes `bytes` as the type `types.messages[message]`. Unknown fields are skipped.
pub(crate) fn decode<'a>(
    types: &'a Types,
    message: usize,
    bytes: &'a [u8],
    budget: &Budget,
) -> EvalResult<Value<'a>> {
    budget.charge(bytes.len())?;
    let decoder = Decoder {
        types,
        budget,
        nesting: 0,
    };
    decoder.single(Kind::Message(message), WireValue::Bytes(bytes))
}

#[derive(Clone, Copy)]
struct Decoder<'b, 'a> {
    types: &'a Types,
    budget: &'b Budget,
    /// How many messages enclose the current field.
    nesting: usize,
}

impl<'a> Decoder<'_, 'a> {
    fn single(self, kind: Kind, wire: WireValue<'a>) -> EvalResult<Value<'a>> {
        Ok(match (kind, wire) {
            (Kind::Int32, WireValue::Varint(bits)) => Value::Int((bits as i32).into()),
            (Kind::Int64, WireValue::Varint(bits)) => Value::from(bits as i64),
            (Kind::Uint32, WireValue::Varint(bits)) => Value::Int((bits as u32).into()),
            (Kind::Uint64, WireValue::Varint(bits)) => Value::from(bits),
            (Kind::Sint32, WireValue::Varint(bits)) => Value::from(zigzag((bits as u32).into())),
            (Kind::Sint64, WireValue::Varint(bits)) => Value::from(zigzag(bits)),
            (Kind::Bool, WireValue::Varint(bits)) => Value::Bool(bits != 0),
            (Kind::Enum(index), WireValue::Varint(bits)) => self.enum_value(index, bits as i32)?,
            (Kind::Float, WireValue::Fixed32(bits)) => Value::from_f32(f32::from_bits(bits)),
            (Kind::Fixed32, WireValue::Fixed32(bits)) => Value::Int(bits.into()),
            (Kind::Sfixed32, WireValue::Fixed32(bits)) => Value::Int((bits as i32).into()),
            (Kind::Double, WireValue::Fixed64(bits)) => Value::from_f64(f64::from_bits(bits)),
            (Kind::Fixed64, WireValue::Fixed64(bits)) => Value::from(bits),
            (Kind::Sfixed64, WireValue::Fixed64(bits)) => Value::from(bits as i64),
            (Kind::String, WireValue::Bytes(bytes)) => Value::from_utf8(bytes)?,
            (Kind::Bytes, WireValue::Bytes(bytes)) => Value::Bytes(Cow::Borrowed(bytes)),
            (Kind::Message(index), WireValue::Bytes(bytes)) => {
                let message = &self.types.messages[index];
                let mut entries = self.defaults(message)?;
                self.merge(message, bytes, &mut entries)?;
                Value::Object(entries)
            }
            _ => return Err(wrong_type()),
        })
    }

    /// A number without a name comes from a newer version of the schema. It is a string like the
    /// others, because comparing a number with a name would fail the whole message.
    fn enum_value(self, index: usize, number: i32) -> EvalResult<Value<'a>> {
        let Some(name) = self.types.enums[index].get(&number) else {
            let digits = number.to_string();
            self.budget.charge(digits.len())?;
            return Ok(Value::from(digits));
        };
        self.budget.charge(name.len())?;
        Ok(Value::from(name.as_str()))
    }

    fn zero(self, kind: Kind) -> EvalResult<Value<'a>> {
        let wire = match kind.wire_type() {
            WireType::ThirtyTwoBit => WireValue::Fixed32(0),
            WireType::SixtyFourBit => WireValue::Fixed64(0),
            WireType::LengthDelimited => WireValue::Bytes(&[]),
            _ => WireValue::Varint(0),
        };
        self.single(kind, wire)
    }

    fn defaults(self, message: &'a MessageType) -> EvalResult<Entries<'a>> {
        let mut entries = Vec::new();
        for &index in &message.defaults {
            let field = &message.fields[index];
            let value = match field.label {
                Label::Repeated => Value::Array(Vec::new()),
                Label::Map => Value::Object(Vec::new()),
                _ => self.zero(field.kind)?,
            };
            self.budget
                .push_entry(&mut entries, field.name.as_str(), value)?;
        }
        Ok(entries)
    }

    fn merge(
        mut self,
        message: &'a MessageType,
        bytes: &'a [u8],
        entries: &mut Entries<'a>,
    ) -> EvalResult<()> {
        if self.nesting == MAX_NESTING {
            let problem = format!("messages are nested more than {MAX_NESTING} deep");
            return Err(EvalError::new(problem));
        }
        self.nesting += 1;
        let mut has_map = false;
        let mut reader = Reader::new(bytes);
        while let Some((number, wire)) = reader.field()? {
            let Some(field) = message.field(number) else {
                continue;
            };
            has_map |= field.label == Label::Map;
            let slot = self.slot(message, field, entries)?;
            self.store(field, wire, slot)
                .map_err(|error| error.within(&location(field, slot)))?;
        }
        if has_map {
            self.sort_maps(message, entries)?;
        }
        Ok(())
    }

    fn slot<'e>(
        self,
        message: &'a MessageType,
        field: &'a Field,
        entries: &'e mut Entries<'a>,
    ) -> EvalResult<&'e mut Value<'a>> {
        charge_search(entries.len(), &field.name, self.budget)?;
        if let Some(position) = entries.iter().rposition(|(name, _)| *name == field.name) {
            return Ok(&mut entries[position].1);
        }
        if let Label::Oneof(index) = field.label {
            let members = &message.oneofs[&index];
            self.budget.charge_each(entries.len(), members.len())?;
            entries.retain(|(name, _)| !members.iter().any(|member| member == name));
        }
        let position = entries.len();
        self.budget
            .push_entry(entries, field.name.as_str(), Value::Missing)?;
        Ok(&mut entries[position].1)
    }

    fn store(self, field: &Field, wire: WireValue<'a>, slot: &mut Value<'a>) -> EvalResult<()> {
        match (slot, field.kind, wire) {
            (Value::Array(items), kind, _) => self.append(kind, wire, items),
            (Value::Object(entries), Kind::Message(index), WireValue::Bytes(bytes)) => {
                let message = &self.types.messages[index];
                if field.label == Label::Map {
                    return self.insert(message, bytes, entries);
                }
                // The occurrences of a singular message are merged.
                self.merge(message, bytes, entries)
            }
            (slot, kind, _) => {
                *slot = self.single(kind, wire)?;
                Ok(())
            }
        }
    }

    /// Numbers may be packed or not, whatever the schema says.
    fn append(self, kind: Kind, wire: WireValue<'a>, items: &mut Vec<Value<'a>>) -> EvalResult<()> {
        if let WireValue::Bytes(packed) = wire
            && kind.wire_type() != WireType::LengthDelimited
        {
            let mut reader = Reader::new(packed);
            while !reader.is_empty() {
                self.append(kind, reader.value(kind.wire_type())?, items)?;
            }
            return Ok(());
        }
        self.budget.charge(NODE_BYTES)?;
        items.push(self.single(kind, wire)?);
        Ok(())
    }

    fn insert(
        self,
        entry_type: &'a MessageType,
        bytes: &'a [u8],
        map: &mut Entries<'a>,
    ) -> EvalResult<()> {
        let mut entry = Vec::new();
        self.merge(entry_type, bytes, &mut entry)?;
        let mut take = |field: &Field| match entry.iter().position(|(name, _)| *name == field.name)
        {
            Some(position) => Ok(entry.swap_remove(position).1),
            None => self.zero(field.kind),
        };
        let [key_field, value_field] = entry_type.fields.as_slice() else {
            unreachable!("map entries are validated with their descriptor set");
        };
        let key = match take(key_field)? {
            Value::Text(text) => text,
            Value::Int(number) => number.to_string().into(),
            Value::Bool(flag) => flag.to_string().into(),
            _ => unreachable!("map keys are validated with their descriptor set"),
        };
        self.budget.push_entry(map, key, take(value_field)?)
    }

    /// Encoders write a map in any order, and the last value of a key counts.
    fn sort_maps(self, message: &MessageType, entries: &mut Entries<'a>) -> EvalResult<()> {
        self.budget.charge(message.defaults.len())?;
        // The defaults are the first entries, and are never removed.
        for (&index, (_, value)) in message.defaults.iter().zip(entries) {
            if let Value::Object(map) = value
                && message.fields[index].label == Label::Map
            {
                let key_bytes: usize = map.iter().map(|(key, _)| key.len()).sum();
                self.budget.charge(key_bytes + map.len() * NODE_BYTES)?;
                map.reverse();
                map.sort_by(|a, b| a.0.cmp(&b.0));
                map.dedup_by(|a, b| a.0 == b.0);
            }
        }
        Ok(())
    }
}

fn zigzag(bits: u64) -> i64 {
    (bits >> 1) as i64 ^ -((bits & 1) as i64)
}

/// Names a field that could not be stored in `slot`, with the position of a repeated message.
fn location(field: &Field, slot: &Value<'_>) -> String {
    let name = quote(&field.name);
    match (field.kind, slot) {
        (Kind::Message(_), Value::Array(items)) => format!("{name}[{}]", items.len() + 1),
        _ => name,
    }
}

fn wrong_type() -> EvalError {
    EvalError::new("the field has another type in the payload than in the schema")
}
