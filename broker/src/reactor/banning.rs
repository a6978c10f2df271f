//! Who may not connect, or stay.

use quorate_model::cluster::ban::BanSubject;
use quorate_model::ids::Epoch;
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{DisconnectReason, Input};

use super::Reactor;
use crate::banned::Banned;
use crate::connection::ConnectionKey;

impl Reactor {
    /// Whether a ban holds for that client: for its id, for where it comes from, or for
    /// its user, once that is known.
    pub(super) fn is_banned(
        &self,
        key: ConnectionKey,
        client: &ClientId,
        user: Option<&str>,
    ) -> bool {
        let connection = self.connections.get(key.place);
        // On a socket for both, IPv4 has the look of IPv6.
        let address = connection.map(|connection| connection.peer.ip().to_canonical());
        let mut is_banned = false;
        self.shared.control.view(&mut |view| {
            if view.ban_count() == 0 {
                return;
            }
            let subjects = [
                Some(BanSubject::Client(client.clone())),
                address.map(|address| BanSubject::Address(address.to_string())),
                user.map(|user| BanSubject::User(user.to_owned())),
            ];
            let now = self.shared.clock.wall_now();
            let mut bans = subjects
                .iter()
                .flatten()
                .filter_map(|subject| view.ban(subject));
            is_banned = bans.any(|ban| !ban.is_over(now));
        });
        is_banned
    }

    /// Ends the connections of those that are banned now.
    pub(super) fn end_banned(&mut self, banned: &Banned) {
        for session in self.sessions.keys() {
            let Some(entry) = self.sessions.get(session) else {
                continue;
            };
            let Some(key) = entry.connection else {
                continue;
            };
            let (client, user) = (entry.session.client_id(), entry.user.as_deref());
            let connection = self.connections.get(key.place);
            let address = connection.map(|connection| connection.peer.ip().to_canonical());
            // The ban may have ended since, or never have begun.
            if banned.covers(client, user, address) && self.is_banned(key, client, user) {
                // Only who wants to come in can be told that it is banned.
                let farewell = DisconnectReason::new(ReasonCode::AdministrativeAction);
                let output = self.handle(session, Input::Disconnect(farewell));
                self.on_output(session, output);
            }
        }
    }

    /// Unless the client has connected again since.
    pub(super) fn on_kicked(&mut self, client: &ClientId, epoch: Epoch) {
        if let Some(session) = self.sessions.find(client)
            && self.sessions[session].epoch <= epoch
        {
            self.end_session(session, ReasonCode::AdministrativeAction);
        }
    }
}
