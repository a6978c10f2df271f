//! The topics on which a `fleet` device receives commands, and the filters that it subscribes to.

use clap::{Args, ValueEnum};

const DEVICES_PER_GROUP: usize = 1_000;

/// A device's topics are numbered from 0, and each matches exactly one of its filters.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct Topics {
    /// Give each device --topics filters of this kind [default: one for commands, one for its
    /// configuration and one for its group]
    #[arg(long, value_enum, value_name = "KIND")]
    filters: Option<FilterKind>,
    /// Number of topics per device, named fleet/DEVICE/NUMBER/PADDING
    #[arg(long = "topics", default_value_t = 1, requires = "filters")]
    pub(super) count: usize,
    /// Pad the topics to this length
    #[arg(long, default_value_t = 24, value_name = "BYTES", requires = "filters")]
    topic_bytes: u16,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FilterKind {
    Exact,
    /// Alternately with `#` and with `+`
    Wildcard,
    /// Shared subscriptions with one member each
    Shared,
}

impl Topics {
    pub(super) fn name(&self, device_id: usize, topic: usize) -> String {
        if self.filters.is_none() {
            return format!("fleet/{device_id:08}/command");
        }
        let prefix = format!("fleet/{device_id}/{topic}/");
        let padding = usize::from(self.topic_bytes).saturating_sub(prefix.len());
        prefix + &"x".repeat(padding)
    }

    pub(super) fn filters(&self, device_id: usize) -> Vec<String> {
        let Some(kind) = self.filters else {
            return vec![
                self.name(device_id, 0),
                format!("fleet/{device_id:08}/config/#"),
                format!("fleet/group/{}", device_id / DEVICES_PER_GROUP),
            ];
        };
        let filter = |topic: usize| match kind {
            FilterKind::Exact => self.name(device_id, topic),
            FilterKind::Wildcard if (device_id + topic).is_multiple_of(2) => {
                format!("fleet/{device_id}/{topic}/#")
            }
            FilterKind::Wildcard => format!("+/{device_id}/{topic}/+"),
            FilterKind::Shared => format!("$share/group/{}", self.name(device_id, topic)),
        };
        (0..self.count).map(filter).collect()
    }
}
