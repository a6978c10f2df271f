//! Compiled descriptor sets, as `protoc --descriptor_set_out` writes them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumOptions, FieldDescriptorProto, FileDescriptorProto,
    FileDescriptorSet, MessageOptions,
};
use prost_reflect::{Cardinality, DescriptorPool, FieldDescriptor, MessageDescriptor};

use super::decoder::decode;
use super::types::{Field, Kind, Label, MessageType, Types};
use crate::budget::Budget;
use crate::error::{EvalError, nearest, quote};
use crate::value::Value;

pub const MAX_DESCRIPTOR_SET_BYTES: usize = 256 * 1024;
const MAX_FILES: usize = 128;
/// Every definition stores its full name, so without a limit memory would be quadratic.
const MAX_NAME_BYTES: usize = 256;

/// Why a descriptor set is refused, or does not fit a rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SchemaError(pub(crate) String);

/// The schemas that `schema_decode` can use, by name.
#[derive(Clone, Debug, Default)]
pub struct Schemas(BTreeMap<String, Descriptors>);

impl Schemas {
    pub fn insert(&mut self, name: impl Into<String>, descriptors: Descriptors) {
        self.0.insert(name.into(), descriptors);
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Descriptors> {
        self.0.get(name)
    }

    /// The types of a schema, and the index of one message type among them.
    pub(crate) fn find(&self, name: &str, message: &str) -> Result<(&Types, usize), SchemaError> {
        let Some(descriptors) = self.get(name) else {
            return Err(SchemaError(format!("there is no schema {}", quote(name))));
        };
        let index = descriptors
            .find(message)
            .map_err(|error| SchemaError(format!("schema {}: {error}", quote(name))))?;
        Ok((&descriptors.0.types, index))
    }
}

impl FromIterator<(String, Descriptors)> for Schemas {
    fn from_iter<I: IntoIterator<Item = (String, Descriptors)>>(schemas: I) -> Self {
        Self(schemas.into_iter().collect())
    }
}

/// The types of one descriptor set. Clones share them.
#[derive(Clone, Debug)]
pub struct Descriptors(Arc<Compiled>);

#[derive(Debug, Default)]
struct Compiled {
    types: Types,
    full_names: BTreeMap<String, usize>,
    /// Names without their package. `None` if several packages have the name.
    short_names: BTreeMap<String, Option<usize>>,
}

/// The descriptor sets that this process has parsed. Hundreds of sinks can use one, and its types can
/// take fifty times its size.
fn parsed_sets() -> MutexGuard<'static, BTreeMap<Vec<u8>, Weak<Compiled>>> {
    static PARSED: Mutex<BTreeMap<Vec<u8>, Weak<Compiled>>> = Mutex::new(BTreeMap::new());
    PARSED.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Descriptors {
    /// Validates a serialized `FileDescriptorSet`, which must include its imports. While the result
    /// exists, a call with the same bytes shares it, and takes almost no time.
    pub fn parse(descriptor_set: &[u8]) -> Result<Self, SchemaError> {
        let in_use = parsed_sets().get(descriptor_set).and_then(Weak::upgrade);
        if let Some(compiled) = in_use {
            return Ok(Self(compiled));
        }
        let parsed = Self::parse_anew(descriptor_set)?;
        let mut sets = parsed_sets();
        sets.retain(|_, compiled| compiled.strong_count() > 0);
        // Another thread may have parsed it meanwhile.
        if let Some(compiled) = sets.get(descriptor_set).and_then(Weak::upgrade) {
            return Ok(Self(compiled));
        }
        sets.insert(descriptor_set.to_vec(), Arc::downgrade(&parsed.0));
        Ok(parsed)
    }

    fn parse_anew(descriptor_set: &[u8]) -> Result<Self, SchemaError> {
        if descriptor_set.len() > MAX_DESCRIPTOR_SET_BYTES {
            return Err(SchemaError(format!(
                "the descriptor set is larger than {MAX_DESCRIPTOR_SET_BYTES} bytes; compile only \
                 the files that are needed, and without source information"
            )));
        }
        let set = FileDescriptorSet::decode(descriptor_set).map_err(|_| {
            SchemaError(String::from(
                "not a compiled descriptor set; create one with `protoc --include_imports \
                 --descriptor_set_out=FILE`",
            ))
        })?;
        let pool = DescriptorPool::from_file_descriptor_set(reduce(set)?)
            .map_err(|error| SchemaError(format!("invalid descriptor set: {error}")))?;
        let compiled = compile(&pool)?;
        if compiled.full_names.is_empty() {
            return Err(SchemaError("the descriptor set has no message type".into()));
        }
        Ok(Self(Arc::new(compiled)))
    }

    /// The full names, sorted.
    pub fn message_types(&self) -> impl Iterator<Item = &str> {
        self.0.full_names.keys().map(String::as_str)
    }

    /// The names of the fields that a message type has here, and no longer has in `newer`.
    pub fn fields_missing_from(&self, newer: &Self) -> BTreeSet<String> {
        let mut missing = BTreeSet::new();
        for (name, index) in &self.0.full_names {
            let Some(newer_index) = newer.0.full_names.get(name) else {
                continue;
            };
            let newer_fields = &newer.0.types.messages[*newer_index].fields;
            let kept: BTreeSet<&String> = newer_fields.iter().map(|field| &field.name).collect();
            for field in &self.0.types.messages[*index].fields {
                if !kept.contains(&field.name) {
                    missing.insert(field.name.clone());
                }
            }
        }
        missing
    }

    /// Decodes a payload as `schema_decode` does, with a budget of its own.
    pub fn decode<'a>(
        &'a self,
        message_type: &str,
        payload: &'a [u8],
    ) -> Result<Value<'a>, EvalError> {
        let index = self.find(message_type).map_err(EvalError::new)?;
        let budget = Budget::for_batch(&Value::Bytes(Cow::Borrowed(payload)));
        decode(&self.0.types, index, payload, &budget)
    }

    fn find(&self, name: &str) -> Result<usize, String> {
        if let Some(index) = self.0.full_names.get(name) {
            return Ok(*index);
        }
        let quoted = quote(name);
        if let Some(index) = self.0.short_names.get(name) {
            return index
                .ok_or_else(|| format!("several packages have a {quoted}; use its full name"));
        }
        let short_names = self.0.short_names.keys().map(String::as_str);
        let names: Vec<&str> = self.message_types().chain(short_names).collect();
        Err(match nearest(name, &names) {
            Some(other) => format!("there is no message type {quoted}; did you mean `{other}`?"),
            None => format!("there is no message type {quoted}"),
        })
    }
}

/// Keeps only what decoding needs. `prost-reflect` trusts the rest: for example, it panics on an
/// unknown syntax, and follows the indexes of public imports before it checks them.
fn reduce(set: FileDescriptorSet) -> Result<FileDescriptorSet, SchemaError> {
    if set.file.len() > MAX_FILES {
        let problem = format!("the descriptor set has more than {MAX_FILES} files");
        return Err(SchemaError(problem));
    }
    let mut names = Vec::new();
    for file in &set.file {
        nested_length(0, file.name())?;
        names.push(file.name().to_owned());
    }
    let files = set.file.into_iter().map(|file| reduce_file(file, &names));
    Ok(FileDescriptorSet {
        file: files.collect::<Result<_, _>>()?,
    })
}

fn reduce_file(
    mut file: FileDescriptorProto,
    names: &[String],
) -> Result<FileDescriptorProto, SchemaError> {
    let name = quote(file.name());
    if !matches!(file.syntax.as_deref(), None | Some("proto2" | "proto3")) {
        return Err(SchemaError(format!(
            "{name} has the syntax {}; only proto2 and proto3 are supported",
            quote(file.syntax())
        )));
    }
    if let Some(import) = file
        .dependency
        .iter()
        .find(|import| !names.contains(import))
    {
        return Err(SchemaError(format!(
            "{name} imports {}, which the descriptor set lacks; compile it with \
             `--include_imports`",
            quote(import)
        )));
    }
    let scope = nested_length(0, file.package())?;
    for message in &mut file.message_type {
        reduce_message(message, scope)?;
    }
    for enumeration in &mut file.enum_type {
        reduce_enum(enumeration, scope)?;
    }
    Ok(FileDescriptorProto {
        name: file.name,
        package: file.package,
        // Compilers write full type names, so importing everything can replace public imports.
        dependency: names.to_vec(),
        message_type: file.message_type,
        enum_type: file.enum_type,
        syntax: file.syntax,
        ..FileDescriptorProto::default()
    })
}

fn reduce_message(message: &mut DescriptorProto, scope: usize) -> Result<(), SchemaError> {
    let scope = nested_length(scope, message.name())?;
    message.extension.clear();
    message.extension_range.clear();
    message.reserved_range.clear();
    message.reserved_name.clear();
    message.options = message.options.take().map(|options| MessageOptions {
        map_entry: options.map_entry,
        ..MessageOptions::default()
    });
    for field in &mut message.field {
        nested_length(scope, field.name())?;
        nested_length(0, field.type_name())?;
        *field = FieldDescriptorProto {
            json_name: field.name.clone(),
            extendee: None,
            default_value: None,
            options: None,
            ..field.clone()
        };
    }
    for oneof in &mut message.oneof_decl {
        nested_length(scope, oneof.name())?;
        oneof.options = None;
    }
    for nested in &mut message.nested_type {
        reduce_message(nested, scope)?;
    }
    for enumeration in &mut message.enum_type {
        reduce_enum(enumeration, scope)?;
    }
    Ok(())
}

fn reduce_enum(enumeration: &mut EnumDescriptorProto, scope: usize) -> Result<(), SchemaError> {
    nested_length(scope, enumeration.name())?;
    enumeration.reserved_range.clear();
    enumeration.reserved_name.clear();
    enumeration.options = Some(EnumOptions {
        allow_alias: Some(true),
        ..EnumOptions::default()
    });
    for value in &mut enumeration.value {
        nested_length(scope, value.name())?;
        value.options = None;
    }
    Ok(())
}

/// The length of the full name of `name`, given that of its scope.
fn nested_length(scope: usize, name: &str) -> Result<usize, SchemaError> {
    let length = scope + 1 + name.len();
    if length > MAX_NAME_BYTES {
        let name = quote(name);
        let problem = format!("the full name of {name} is longer than {MAX_NAME_BYTES} bytes");
        return Err(SchemaError(problem));
    }
    Ok(length)
}

fn compile(pool: &DescriptorPool) -> Result<Compiled, SchemaError> {
    let mut compiled = Compiled::default();
    // Messages and enums share one namespace.
    let mut indexes = BTreeMap::new();
    for (index, enumeration) in pool.all_enums().enumerate() {
        indexes.insert(enumeration.full_name().to_owned(), index);
        let mut names = BTreeMap::new();
        // Of several names for a number, the first one is used.
        for value in &enumeration.enum_descriptor_proto().value {
            names
                .entry(value.number())
                .or_insert_with(|| value.name().to_owned());
        }
        compiled.types.enums.push(names);
    }
    for (index, message) in pool.all_messages().enumerate() {
        indexes.insert(message.full_name().to_owned(), index);
    }
    for (index, message) in pool.all_messages().enumerate() {
        let fields = message
            .fields()
            .map(|field| compile_field(&field, &indexes));
        let message_type = MessageType::new(fields.collect::<Result<_, _>>()?);
        if message.is_map_entry() {
            check_map_entry(&message, &message_type)?;
        } else {
            compiled.add_names(&message, index);
        }
        compiled.types.messages.push(message_type);
    }
    Ok(compiled)
}

impl Compiled {
    fn add_names(&mut self, message: &MessageDescriptor, index: usize) {
        let full_name = message.full_name();
        self.full_names.insert(full_name.to_owned(), index);
        let after_package = full_name.strip_prefix(message.package_name());
        let short_name = after_package.unwrap_or(full_name).trim_start_matches('.');
        self.short_names
            .entry(short_name.to_owned())
            .and_modify(|ambiguous| *ambiguous = None)
            .or_insert(Some(index));
    }
}

fn compile_field(
    field: &FieldDescriptor,
    indexes: &BTreeMap<String, usize>,
) -> Result<Field, SchemaError> {
    use prost_reflect::Kind as Declared;

    if field.is_group() {
        let problem = format!("{} is a group, which is not supported", quote(field.name()));
        return Err(SchemaError(problem));
    }
    let kind = match field.kind() {
        Declared::Double => Kind::Double,
        Declared::Float => Kind::Float,
        Declared::Int32 => Kind::Int32,
        Declared::Int64 => Kind::Int64,
        Declared::Uint32 => Kind::Uint32,
        Declared::Uint64 => Kind::Uint64,
        Declared::Sint32 => Kind::Sint32,
        Declared::Sint64 => Kind::Sint64,
        Declared::Fixed32 => Kind::Fixed32,
        Declared::Fixed64 => Kind::Fixed64,
        Declared::Sfixed32 => Kind::Sfixed32,
        Declared::Sfixed64 => Kind::Sfixed64,
        Declared::Bool => Kind::Bool,
        Declared::String => Kind::String,
        Declared::Bytes => Kind::Bytes,
        Declared::Enum(enumeration) => Kind::Enum(indexes[enumeration.full_name()]),
        Declared::Message(message) => Kind::Message(indexes[message.full_name()]),
    };
    let label = if field.is_map() {
        Label::Map
    } else if field.cardinality() == Cardinality::Repeated {
        Label::Repeated
    } else if let Some(index) = field.field_descriptor_proto().oneof_index {
        Label::Oneof(index as usize)
    } else if field.supports_presence() {
        Label::Optional
    } else {
        Label::Implicit
    };
    Ok(Field {
        number: field.number(),
        name: field.name().to_owned(),
        kind,
        label,
    })
}

fn check_map_entry(message: &MessageDescriptor, entry: &MessageType) -> Result<(), SchemaError> {
    let is_singular = |field: &Field| matches!(field.label, Label::Optional | Label::Implicit);
    let can_be_key = |kind| {
        !matches!(
            kind,
            Kind::Double | Kind::Float | Kind::Bytes | Kind::Enum(_) | Kind::Message(_)
        )
    };
    match entry.fields.as_slice() {
        [key, value] if is_singular(key) && is_singular(value) && can_be_key(key.kind) => Ok(()),
        _ => Err(SchemaError(format!(
            "invalid descriptor set: {} is not a valid map entry",
            quote(message.name())
        ))),
    }
}
