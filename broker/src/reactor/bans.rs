//! Enforces operators' bans and kicks (forced disconnects) for the clients of one reactor (broker
//! thread). Bans are read from the view (this node's copy of the cluster state) and match a client
//! ID, an IP address or a user name.

use quorate_model::cluster::ban::BanSubject;
use quorate_model::ids::Epoch;
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{DisconnectReason, Input};

use super::Reactor;
use crate::ban_set::BanSet;
use crate::connection::ConnectionKey;

impl Reactor {
    /// Whether an active ban matches the client ID, the peer address or, if given, the user.
    pub(super) fn is_banned(
        &self,
        key: ConnectionKey,
        client: &ClientId,
        user: Option<&str>,
    ) -> bool {
        let connection = self.connections.get(key.slot);
        // A dual-stack socket reports IPv4 peers as IPv4-mapped IPv6 addresses.
        let address = connection.map(|connection| connection.peer.ip().to_canonical());
        let mut is_banned = false;
        // `control` is the broker's interface to the cluster state.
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
            is_banned = bans.any(|ban| !ban.has_expired(now));
        });
        is_banned
    }

    /// Disconnects the clients that match the newly added bans in `banned`.
    pub(super) fn disconnect_banned(&mut self, banned: &BanSet) {
        for session in self.sessions.keys() {
            let Some(entry) = self.sessions.get(session) else {
                continue;
            };
            let Some(key) = entry.connection else {
                continue;
            };
            let (client, user) = (entry.session.client_id(), entry.user.as_deref());
            let connection = self.connections.get(key.slot);
            let address = connection.map(|connection| connection.peer.ip().to_canonical());
            // Check the view too: the ban may have expired or been lifted since it was announced.
            if banned.matches(client, user, address) && self.is_banned(key, client, user) {
                // The Banned reason code is valid only in CONNACK.
                let disconnect = DisconnectReason::new(ReasonCode::AdministrativeAction);
                let output = self.drive_session(session, Input::Disconnect(disconnect));
                self.on_session_output(session, output);
            }
        }
    }

    /// Disconnects a kicked client and discards its session, even a persistent one, unless the
    /// client has reconnected since the kick was issued. `epoch` identifies the connection that was
    /// kicked; each later connection of the client has a higher epoch.
    pub(super) fn on_kicked(&mut self, client: &ClientId, epoch: Epoch) {
        if let Some(session) = self.sessions.find(client)
            && self.sessions[session].epoch <= epoch
        {
            self.end_session(session, ReasonCode::AdministrativeAction);
        }
    }
}
