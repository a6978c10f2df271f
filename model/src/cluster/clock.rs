//! The relation between *cluster time*, in which every stored deadline is expressed, and the time
//! of day. Cluster time advances with the nodes' monotonic clocks, so it does not follow a wall
//! clock that is set. See `docs/design/cluster-time.md`.

use rkyv::{Archive, Deserialize, Serialize};

use crate::digest::RowHasher;
use crate::ids::Timestamp;
use crate::table::Row;

/// How far cluster time is ahead of the wall clocks of the majority of cores. It is zero until
/// those clocks have been set or have drifted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClockOffset {
    pub millis: i64,
    /// The cluster time of the latest change.
    pub changed_at: Timestamp,
    /// How far the wall clocks moved forwards in that change.
    pub step_ms: i64,
}

impl ClockOffset {
    /// The time of day at `cluster_time`, for display.
    pub const fn to_wall(self, cluster_time: Timestamp) -> Timestamp {
        shift(cluster_time, self.millis.saturating_neg())
    }

    /// The inverse of [`Self::to_wall`].
    pub const fn to_cluster(self, wall_time: Timestamp) -> Timestamp {
        shift(wall_time, self.millis)
    }

    /// The time of day at `cluster_time`, in RFC 3339 format.
    pub fn format(self, cluster_time: Timestamp) -> String {
        self.to_wall(cluster_time).rfc3339()
    }

    /// The cluster time to resume from if no node has kept it, and the wall clocks show
    /// `wall_time`. A positive offset is ignored: the clocks may have been behind, and have been
    /// corrected during the outage. Resuming too early only delays expiries.
    pub fn resume_at(self, wall_time: Timestamp) -> Timestamp {
        shift(wall_time, self.millis.min(0))
    }
}

/// How many milliseconds `time` is after `other`. Negative if it is earlier.
pub fn millis_between(other: Timestamp, time: Timestamp) -> i64 {
    let difference = i128::from(time.get()) - i128::from(other.get());
    difference.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

const fn shift(time: Timestamp, millis: i64) -> Timestamp {
    Timestamp::new(time.get().saturating_add_signed(millis))
}

impl Row for ClockOffset {
    const TAG: u8 = 60;

    fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_u64(self.millis.cast_unsigned());
        hasher.write_u64(self.changed_at.get());
        hasher.write_u64(self.step_ms.cast_unsigned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_is_never_measured_longer_than_the_wall_clock_shows() {
        let offset = |millis| ClockOffset {
            millis,
            ..ClockOffset::default()
        };
        let time = Timestamp::new(1_000);
        assert_eq!(offset(-300).to_wall(time), Timestamp::new(1_300));
        assert_eq!(offset(-300).resume_at(time), Timestamp::new(700));
        assert_eq!(offset(300).to_wall(time), Timestamp::new(700));
        assert_eq!(offset(300).resume_at(time), time);
    }
}
