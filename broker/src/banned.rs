//! Whom new bans are about, to be looked up without a copy.

use std::collections::HashSet;
use std::net::IpAddr;

use quorate_model::cluster::ban::BanSubject;
use quorate_model::session::client_id::ClientId;

#[derive(Debug, Default)]
pub(crate) struct Banned {
    clients: HashSet<ClientId>,
    users: HashSet<String>,
    addresses: HashSet<IpAddr>,
}

impl Banned {
    pub(crate) fn covers(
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

impl FromIterator<BanSubject> for Banned {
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
                // What is no address bans nobody.
                BanSubject::Address(address) => {
                    banned.addresses.extend(address.parse::<IpAddr>());
                }
            }
        }
        banned
    }
}
