//! What the cluster stores about a *connector*, that is, a sink or a source. The state machine does
//! not interpret the settings; `quorate-connectors` does. See `docs/design/connectors.md`.

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::ObjectId;
use crate::table::Schema;

/// Limits each of a connector's settings, its secrets and its position.
pub const MAX_CONNECTOR_BYTES: usize = 64 * 1024;
/// What an encoded option needs beyond its name and value.
const OPTION_OVERHEAD_BYTES: usize = 32;

/// The settings that every node holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ConnectorSpec {
    /// Has neither credentials nor a query. Those are options.
    pub url: String,
    pub sql: Option<String>,
    /// In the catalog, a placeholder stands for the value of each secret option.
    pub options: Options,
    /// Changes with the secrets, so that equal settings imply equal secrets. It also changes with a
    /// sink's topics, so that a worker can ask a core whether it knows the current ones.
    pub secrets_version: u32,
    pub is_paused: bool,
    /// An alarm is raised once a message has waited in a sink for this long.
    pub alarm_age_ms: Option<u64>,
}

/// What only cores hold of a connector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ConnectorState {
    pub secrets: Options,
    /// Where a source continues, in a format of its kind. Initially empty.
    pub position: String,
}

/// Named values, sorted by name. `Debug` omits the values, which may be secrets.
#[derive(
    Clone,
    Default,
    PartialEq,
    Eq,
    Archive,
    Serialize,
    Deserialize,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct Options(Vec<(String, String)>);

impl Options {
    pub fn get(&self, name: &str) -> Option<&str> {
        let (_, value) = self.iter().find(|(candidate, _)| *candidate == name)?;
        Some(value)
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.remove(name);
        let index = self.0.partition_point(|(other, _)| other.as_str() < name);
        self.0.insert(index, (name.to_owned(), value.to_owned()));
    }

    pub fn remove(&mut self, name: &str) {
        self.0.retain(|(other, _)| other != name);
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub(crate) fn encoded_bytes(&self) -> usize {
        let sizes = self.iter().map(|(name, value)| name.len() + value.len());
        sizes.sum::<usize>() + self.0.len() * OPTION_OVERHEAD_BYTES
    }

    pub(crate) fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_u64(self.0.len() as u64);
        for (name, value) in self.iter() {
            hasher.write_str(name);
            hasher.write_str(value);
        }
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.iter().map(|(name, _)| name);
        formatter.debug_set().entries(names).finish()
    }
}

impl ConnectorSpec {
    pub(super) fn encoded_bytes(&self) -> usize {
        let sql_bytes = self.sql.as_ref().map_or(0, String::len);
        128 + self.url.len() + sql_bytes + self.options.encoded_bytes()
    }

    pub(super) fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_str(&self.url);
        hasher.write_str(self.sql.as_deref().unwrap_or_default());
        self.options.hash(hasher);
        hasher.write_u64(u64::from(self.secrets_version));
        hasher.write_u64(u64::from(self.is_paused));
        hasher.write_option(self.alarm_age_ms);
    }
}

/// Has a row for each connector in the catalog.
pub(crate) struct ConnectorStates;

impl Schema for ConnectorStates {
    const TAG: u8 = 95;
    type Key = ObjectId;
    type Value = ConnectorState;

    fn hash(id: &ObjectId, state: &ConnectorState, hasher: &mut RowHasher) {
        hasher.write_u64(id.get());
        state.secrets.hash(hasher);
        hasher.write_str(&state.position);
    }

    fn row_bytes(_: &ObjectId, state: &ConnectorState) -> usize {
        32 + state.secrets.encoded_bytes() + state.position.len()
    }
}
