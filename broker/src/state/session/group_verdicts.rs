//! Lets a session that gets one message from thousands of groups be checked against the rules once.

use std::ptr;
use std::sync::{Arc, Weak};

use quorate_model::retained::QoS;
use quorate_mqtt::message::Message;

/// Whether the session may receive the latest message from a group that no rule names.
#[derive(Debug, Default)]
pub(super) struct GroupVerdicts {
    /// Compared by address, because its topic can have 64 KB. This keeps the address from being
    /// reused, but does not keep the content.
    message: Weak<Message>,
    /// By the QoS of the subscription, on which a rule can depend.
    by_qos: [Option<bool>; 3],
}

impl GroupVerdicts {
    pub(super) fn get_or_decide(
        &mut self,
        message: &Arc<Message>,
        qos: QoS,
        decide: impl FnOnce() -> bool,
    ) -> bool {
        if !ptr::eq(self.message.as_ptr(), Arc::as_ptr(message)) {
            self.message = Arc::downgrade(message);
            self.by_qos = [None; 3];
        }
        *self.by_qos[qos as usize].get_or_insert_with(decide)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fixture::message;

    #[test]
    fn message_to_many_groups_is_checked_once_for_each_qos() {
        let mut verdicts = GroupVerdicts::default();
        let mut checks = 0;
        for allowed_qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
            let message = message(QoS::AtLeastOnce, b"");
            for qos in [QoS::AtMostOnce, QoS::AtLeastOnce].repeat(100) {
                let is_allowed = verdicts.get_or_decide(&message.to_shared(), qos, || {
                    checks += 1;
                    qos == allowed_qos
                });
                assert_eq!(is_allowed, qos == allowed_qos);
            }
        }
        assert_eq!(checks, 4);
    }
}
