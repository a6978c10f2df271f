//! The `[listeners]` section: all MQTT listeners of a node.

use crate::listener_config::ListenerConfig;
use crate::listener_id::ListenerId;

/// A node's listeners. Both lists are sorted by listener kind (such as TCP or TLS), then by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListenersConfig {
    pub enabled: Vec<ListenerConfig>,
    /// Listeners with `enabled = false`. Their other keys are not parsed.
    pub disabled: Vec<ListenerId>,
}
