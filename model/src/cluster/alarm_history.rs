//! The periods during which alarms were active. Only cores store them.

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::Timestamp;
use crate::table::Schema;

/// The history drops its oldest cleared period to make room for another.
pub const MAX_ALARM_PERIODS: usize = 1_000;

/// Tells an alarm from all others that can be active at the same time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct AlarmId {
    pub name: String,
    pub is_critical: bool,
    pub node: Option<String>,
    pub subject: Option<String>,
}

/// Identified by `raised` and `id`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AlarmPeriod {
    pub id: AlarmId,
    pub summary: String,
    pub raised: Timestamp,
    /// `None` while the alarm is active.
    pub cleared: Option<Timestamp>,
}

impl AlarmPeriod {
    pub(crate) fn key(&self) -> (Timestamp, AlarmId) {
        (self.raised, self.id.clone())
    }

    /// An upper bound on the encoded size.
    pub(crate) fn bytes(&self) -> usize {
        let text_bytes: usize = self.texts().into_iter().map(str::len).sum();
        128 + text_bytes
    }

    fn texts(&self) -> [&str; 4] {
        [
            &self.id.name,
            self.id.node.as_deref().unwrap_or_default(),
            self.id.subject.as_deref().unwrap_or_default(),
            &self.summary,
        ]
    }
}

pub(crate) struct AlarmHistory;

impl Schema for AlarmHistory {
    const TAG: u8 = 54;
    type Key = (Timestamp, AlarmId);
    type Value = AlarmPeriod;

    fn hash(_: &Self::Key, period: &AlarmPeriod, hasher: &mut RowHasher) {
        for text in period.texts() {
            hasher.write_str(text);
        }
        hasher.write_u64(u64::from(period.id.is_critical));
        hasher.write_u64(period.raised.get());
        hasher.write_u64(period.cleared.unwrap_or(Timestamp::NEVER).get());
    }

    fn row_bytes(_: &Self::Key, period: &AlarmPeriod) -> usize {
        period.bytes()
    }
}
