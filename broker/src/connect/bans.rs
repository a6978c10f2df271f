//! Enforces operators' bans. They are read from the view and match a client ID, an IP address or a
//! user name.

use quorate_model::cluster::ban::BanSubject;
use quorate_model::session::client_id::ClientId;

use crate::connection::Identity;
use crate::shared::Shared;

/// Whether an active ban matches the client ID, the address or the user.
pub(crate) fn is_banned(shared: &Shared, client: &ClientId, identity: &Identity) -> bool {
    let mut is_banned = false;
    shared.control.view(&mut |view| {
        if view.ban_count() == 0 {
            return;
        }
        let subjects = [
            Some(BanSubject::Client(client.clone())),
            Some(BanSubject::Address(identity.address.to_string())),
            (identity.user()).map(|user| BanSubject::User(user.to_string())),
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
