//! Checks the author of a stored delayed message against the present rights.

use super::Record;
use crate::access::{HoldReason, Policy, UserName, WillAuthor};
use crate::ids::Timestamp;
use crate::session::client_id::ClientId;
use crate::state::view::ClusterView;

impl Record<'_> {
    /// A delayed message is attributed like a will.
    pub fn delayed_author(&self) -> Option<WillAuthor> {
        let delay = self.delay?;
        let principal = self.author.principal;
        Some(WillAuthor {
            user: principal.and_then(|name| UserName::new(name).ok()),
            address: delay.address,
            is_stored_user: delay.is_stored_user,
            is_granted: delay.is_granted,
        })
    }

    /// Why `policy` holds this delayed message back. It holds none from the admin API.
    pub fn hold_reason(&self, topic: &str, policy: &Policy) -> Option<HoldReason> {
        let author = self.delayed_author()?;
        let request = (topic, self.qos, self.retain);
        policy.hold_reason(&author, self.author.client_id?, self.delay?.stamp, request)
    }

    /// Like [`Self::hold_reason`], but also checks the bans.
    pub fn hold_reason_in(
        &self,
        topic: &str,
        view: &ClusterView,
        now: Timestamp,
    ) -> Option<HoldReason> {
        let author = self.delayed_author()?;
        let client = ClientId::new(self.author.client_id?).ok()?;
        let is_banned = view.is_banned(&client, author.user.as_ref(), author.address, now);
        let reason = self.hold_reason(topic, view.policy());
        reason.or(is_banned.then_some(HoldReason::Banned))
    }
}
