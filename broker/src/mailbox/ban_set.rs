//! A set of newly banned client IDs, user names and IP addresses, used to find the connected
//! clients that must be disconnected.

use std::collections::HashSet;
use std::net::IpAddr;

use quorate_model::cluster::ban::BanSubject;
use quorate_model::session::client_id::ClientId;

#[derive(Debug, Default)]
pub(crate) struct BanSet {
    clients: HashSet<ClientId>,
    users: HashSet<String>,
    addresses: HashSet<IpAddr>,
}

impl BanSet {
    /// Returns whether any of a client's identifiers is banned. Does not allocate.
    pub(crate) fn matches(
        &self,
        client: &ClientId,
        user: Option<&str>,
        address: Option<IpAddr>,
    ) -> bool {
        self.clients.contains(client)
            || user.is_some_and(|user| self.users.contains(user))
            || address.is_some_and(|address| self.addresses.contains(&address))
    }
}

impl FromIterator<BanSubject> for BanSet {
    fn from_iter<I: IntoIterator<Item = BanSubject>>(subjects: I) -> Self {
        let mut banned = Self::default();
        for subject in subjects {
            match subject {
                BanSubject::Client(client) => {
                    banned.clients.insert(client);
                }
                BanSubject::User(user) => {
                    banned.users.insert(user);
                }
                // An address that does not parse matches no client.
                BanSubject::Address(address) => {
                    banned.addresses.extend(address.parse::<IpAddr>());
                }
            }
        }
        banned
    }
}
