//! The `[listeners]` section: all MQTT listeners of a node.

use crate::listener_config::ListenerConfig;
use crate::listener_id::ListenerId;

/// Both lists are sorted by listener kind, then by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListenersConfig {
    pub enabled: Vec<ListenerConfig>,
    /// Listeners with `enabled = false`. Their other keys are not parsed.
    pub disabled: Vec<ListenerId>,
}
