//! Enforces operators' bans. They are read from the view and match a client ID, an IP address or a
//! user name.

use std::net::IpAddr;

use quorate_model::cluster::ban::BanSubject;
use quorate_model::session::client_id::ClientId;

use crate::connection::Connections;
use crate::ids::{ConnectionKey, SessionHandle};
use crate::mailbox::BanSet;
use crate::session::Sessions;
use crate::shared::Shared;

pub(super) fn address(connections: &Connections, key: ConnectionKey) -> Option<IpAddr> {
    // A dual-stack socket reports IPv4 peers as IPv4-mapped IPv6 addresses.
    Some(connections.get(key)?.peer.ip().to_canonical())
}

/// Whether an active ban matches the client ID, the address or the user.
pub(super) fn is_banned(
    shared: &Shared,
    client: &ClientId,
    user: Option<&str>,
    address: Option<IpAddr>,
) -> bool {
    let mut is_banned = false;
    shared.control.view(&mut |view| {
        if view.ban_count() == 0 {
            return;
        }
        let subjects = [
            Some(BanSubject::Client(client.clone())),
            address.map(|address| BanSubject::Address(address.to_string())),
            user.map(|user| BanSubject::User(user.to_owned())),
        ];
        let now = shared.clock.wall_now();
        let mut bans = subjects
            .iter()
            .flatten()
            .filter_map(|subject| view.ban(subject));
        is_banned = bans.any(|ban| !ban.has_expired(now));
    });
    is_banned
}

/// The connected sessions that match the newly added bans in `banned`.
pub(crate) fn banned_sessions(
    banned: &BanSet,
    sessions: &Sessions,
    connections: &Connections,
    shared: &Shared,
) -> Vec<SessionHandle> {
    let mut handles = sessions.handles();
    handles.retain(|handle| {
        let entry = &sessions[handle.key];
        let (client, user) = (entry.session.client_id(), entry.user.as_deref());
        entry.connection.is_some_and(|key| {
            let address = address(connections, key);
            // Check the view too: the ban may have expired or been lifted since it was announced.
            banned.matches(client, user, address) && is_banned(shared, client, user, address)
        })
    });
    handles
}
