//! Checks the author of a stored delayed message against the present rights.

use super::Record;
use crate::access::{HoldReason, Policy, UserName, WillAuthor};
use crate::ids::{TenantId, Timestamp};
use crate::session::client_id::ClientId;
use crate::state::view::ClusterView;

impl Record<'_> {
    /// A delayed message is attributed like a will.
    pub fn delayed_author(&self) -> Option<WillAuthor> {
        let delay = self.delay?;
        let principal = self.author.principal;
        Some(WillAuthor {
            user: principal.and_then(|name| UserName::stored(name).ok()),
            address: delay.address,
            is_stored_user: delay.is_stored_user,
            is_granted: delay.is_granted,
        })
    }

    /// Why `policy` holds this delayed message back. One from the admin API has no author, and is
    /// held back only while its tenant is not active.
    pub fn hold_reason(&self, topic: &str, policy: &Policy) -> Option<HoldReason> {
        if !policy.tenants().is_active(TenantId::of(topic)) {
            return Some(HoldReason::TenantSuspended);
        }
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
        if let Some(reason) = self.hold_reason(topic, view.policy()) {
            return Some(reason);
        }
        let author = self.delayed_author()?;
        let client = ClientId::stored(self.author.client_id?).ok()?;
        let is_banned = view.is_banned(&client, author.user.as_ref(), author.address, now);
        is_banned.then_some(HoldReason::Banned)
    }
}
