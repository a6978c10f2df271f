//! Finds the persistent sessions of a principal, in the order in which it got them.

use imbl::OrdSet;

use crate::access::UserName;
use crate::ids::Revision;
use crate::session::PersistentSession;
use crate::session::client_id::ClientId;

/// A session's `user`, `user_since` and client ID.
type Entry = (UserName, Revision, ClientId);

/// Lists no anonymous sessions. Cloning takes constant time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UserSessions(OrdSet<Entry>);

impl UserSessions {
    /// Records that the client's session has changed from `old` to `new`.
    pub(super) fn update(
        &mut self,
        client: &ClientId,
        old: Option<&PersistentSession>,
        new: Option<&PersistentSession>,
    ) {
        let old = old.and_then(holder);
        let new = new.and_then(holder);
        if old == new {
            return;
        }
        if let Some((user, since)) = old {
            self.0.remove(&(user.clone(), since, client.clone()));
        }
        if let Some((user, since)) = new {
            self.0.insert((user.clone(), since, client.clone()));
        }
    }

    /// The client ID of the user's oldest session, if the user got it before `revision`.
    pub(super) fn oldest_before(&self, user: &UserName, revision: Revision) -> Option<ClientId> {
        let mut entries = self.0.range::<_, Entry>(first_entry(user)..);
        let (name, since, client) = entries.next()?;
        (name == user && *since < revision).then(|| client.clone())
    }

    /// Visits each of the user's sessions.
    pub(super) fn count(&self, user: &UserName) -> usize {
        let entries = self.0.range::<_, Entry>(first_entry(user)..);
        entries.take_while(|(name, ..)| name == user).count()
    }
}

fn holder(session: &PersistentSession) -> Option<(&UserName, Revision)> {
    Some((session.user.as_ref()?, session.user_since))
}

fn first_entry(user: &UserName) -> Entry {
    (user.clone(), Revision::default(), ClientId::min_value())
}
