//! The `[broker]` section.

use std::num::NonZeroU16;

use toml::Value;

use super::declare::section;
use crate::diagnostics::ConfigError;
use crate::value::syntax::{Syntax, ValueType, parse_integer, text_of};

section! {
    /// The threads that serve MQTT clients.
    pub struct BrokerConfig {
        /// Number of threads that serve MQTT clients (1 to 64), or "auto" for one per CPU.
        #[key(Syntax::new(ValueType::Number, threads), default = "auto")]
        pub threads: Option<NonZeroU16>,
    }
}

/// Gives `None`, meaning one thread per CPU, for `auto` and 0.
fn threads(value: &Value) -> Result<(Option<NonZeroU16>, Value), ConfigError> {
    let count = match &*text_of(value) {
        "auto" => 0,
        text => parse_integer::<u16>(text, &(0..=64))
            .map_err(|problem| problem.with_hint("`auto` uses one thread per CPU"))?,
    };
    let canonical = match count {
        0 => Value::from("auto"),
        _ => Value::from(u32::from(count)),
    };
    Ok((NonZeroU16::new(count), canonical))
}
