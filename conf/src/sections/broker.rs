//! The `[broker]` section.

use std::num::NonZeroU16;
use std::time::Duration;

use toml::Value;

use super::declare::section;
use crate::diagnostics::{ConfigError, Problem};
use crate::value::human_duration::HumanDuration;
use crate::value::syntax::{Syntax, ValueType, parse_integer, string, text_of, to_problem};

const MAX_BATCH_INTERVAL: Duration = Duration::from_millis(50);

section! {
    /// The threads that serve MQTT clients.
    pub struct BrokerConfig {
        /// Number of threads that serve MQTT clients (1 to 64), or "auto" for one per CPU.
        #[key(Syntax::new(ValueType::Number, threads), default = "auto")]
        pub threads: Option<NonZeroU16>,

        /// How long a message may wait to share a write to the message log with others, up to 50ms,
        /// or "off". It waits only under load, and not if its client waits for it. A lower value
        /// reduces latency and takes more CPU. The PUBCOMP of an occasional QoS 2 message can wait
        /// ten times as long. Use the same value on all nodes.
        #[key(string(batch_interval).or_off(), default = "10ms")]
        pub batch_interval: Option<HumanDuration>,
    }
}

fn batch_interval(text: &str) -> Result<HumanDuration, Problem> {
    let interval: HumanDuration = text.parse().map_err(to_problem)?;
    if interval.get() > MAX_BATCH_INTERVAL {
        return Err(Problem::new(format!("{interval} is longer than 50ms")));
    }
    Ok(interval)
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
