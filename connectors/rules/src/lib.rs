//! Rules in the common subset of EMQX's SQL, and `${...}` templates.
//!
//! Parse a [`Rule`] or a [`Template`] once, then apply it to each message, given as a [`Value`].
//! The language is described in `docs/reference/rules.md`.
//!
//! The caller supplies the field names ([`Schema`]), matches the `FROM` topics, and passes in the
//! time and a seed ([`Environment`]), and what the decoders need ([`Context`]). No input panics, and
//! the time and memory that an evaluation takes are at most proportional to the size of the message.

mod budget;
mod datetime;
mod error;
mod escape;
mod evaluator;
mod expression;
mod field_check;
mod functions;
mod lexer;
mod operators;
mod parser;
mod path;
mod pattern;
mod payload_use;
mod protobuf;
mod rule;
pub mod sparkplug;
mod template;
#[cfg(test)]
mod tests;
mod value;

pub use budget::{batch_budget, memory_bytes};
pub use datetime::UnixTime;
pub use error::{EvalError, SyntaxError};
pub use escape::Escape;
pub use evaluator::{MAX_ELEMENTS, Output, element_name};
pub use expression::{SchemaUse, TENANT_FIELD};
pub use functions::{Context, Environment};
pub use parser::Schema;
pub use protobuf::{Descriptors, MAX_DESCRIPTOR_SET_BYTES, SchemaError, Schemas, whole_fields};
pub use rule::{Column, Rule};
pub use template::{RenderCache, Template};
pub use value::Value;
