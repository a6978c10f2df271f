//! Keeps each session's permissions in step with the policy.
//!
//! A session caches the rules that concern it. Every check first calls [`refresh`], which compares
//! one version number, so a change applies from the next message on however many sessions there
//! are. `revocation` visits the sessions that are idle.

use std::net::IpAddr;
use std::sync::atomic::Ordering;

use quorate_auth::{Refusal, Rights};
use quorate_listener::{ClientNames, Layers, ReloadableTls};
use quorate_model::access::{
    Client, Decision, Method, Permissions, Policy, Principal, Reason, UserName, WillAuthor,
};
use quorate_model::ids::{TenantId, Timestamp};
use quorate_model::session::client_id::ClientId;
use quorate_model::topic::reserved::reserved_prefix;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::time::MonotonicTime;

use crate::shared::Shared;
use crate::state::connection::{Connection, Connections, Identity};
use crate::state::session::{SessionEntry, Sessions};
use crate::state::turn::{Effect, Turn};
use crate::telemetry::trace::{Subject, TraceKind};
use crate::util::ids::{ConnectionKey, SessionKey};

/// Whether a client that authenticated as `identity` may still be connected.
pub(crate) fn is_authenticated(shared: &Shared, policy: &Policy, identity: &Identity) -> bool {
    let listener = usize::from(identity.listener);
    let principal = identity.principal.as_deref();
    if admitted_tenant(shared, policy, listener, principal) != Ok(identity.tenant) {
        return false;
    }
    if let Some(authorities) = &identity.authorities
        && authorities.have_left(identity.tenant, policy.tenants())
    {
        return false;
    }
    let authenticator = &shared.authenticator;
    let Some(principal) = principal else {
        return authenticator.allows_anonymous(listener, policy);
    };
    policy.accepts(principal)
        && authenticator.upholds(listener, &principal.method, identity.voucher.as_ref())
}

/// The tenant of a client that has logged in: its principal's, or else its listener's.
pub(crate) fn admitted_tenant(
    shared: &Shared,
    policy: &Policy,
    listener: usize,
    principal: Option<&Principal>,
) -> Result<TenantId, Refusal> {
    let of_listener = shared.authenticator.bound_tenant(listener, policy)?;
    let of_principal = principal.map(|principal| principal.name.tenant());
    let tenant = of_principal.or(of_listener).unwrap_or(TenantId::DEFAULT);
    if of_listener.is_some_and(|bound| bound != tenant) {
        return Err(Refusal::TenantMismatch);
    }
    if !policy.tenants().exists(tenant) {
        return Err(Refusal::UnknownTenant);
    }
    if !policy.tenants().is_active(tenant) {
        return Err(Refusal::TenantSuspended(tenant));
    }
    Ok(tenant)
}

/// Whether a ban matches a client that has yet to log in. With tenants, its ID proves nothing.
pub(crate) fn is_banned_before_login(shared: &Shared, client: &ClientId, address: IpAddr) -> bool {
    let mut is_banned = false;
    shared.control.view(&mut |view| {
        if view.ban_count() == 0 {
            return;
        }
        let now = shared.control.cluster_time();
        is_banned = if view.policy().tenants().is_empty() {
            view.is_banned(client, None, address, now)
        } else {
            let mut bans = view.bans_on_address(TenantId::DEFAULT, address);
            bans.any(|ban| !ban.has_expired(now))
        };
    });
    is_banned
}

/// Whether an active ban matches the client ID, the user or the address. Locks the view.
pub(crate) fn is_banned(
    shared: &Shared,
    client: &ClientId,
    user: Option<&UserName>,
    address: IpAddr,
) -> bool {
    let mut is_banned = false;
    shared.control.view(&mut |view| {
        is_banned = view.ban_count() > 0
            && view.is_banned(client, user, address, shared.control.cluster_time());
    });
    is_banned
}

/// What has become of a client's certificate since it was last verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CertificateState {
    /// Also if there is none, and none is required.
    Valid,
    /// The listener has come to require one since the handshake.
    Missing,
    Revoked,
    /// The listener has lost a CA, which may not be the client's.
    Doubtful,
}

pub(crate) fn certificate_state(
    shared: &Shared,
    connections: &Connections,
    key: ConnectionKey,
) -> CertificateState {
    let Some(connection) = connections.get(key) else {
        return CertificateState::Valid;
    };
    let Some((tls, names)) = certificate(shared, connection) else {
        let listener = usize::from(connection.anonymous_identity().listener);
        let tls = shared.listeners[listener].tls();
        return if tls.is_some_and(ReloadableTls::requires_certificate) {
            CertificateState::Missing
        } else {
            CertificateState::Valid
        };
    };
    if tls.is_revoked(names) {
        CertificateState::Revoked
    } else if connection.ca_removals.get() == tls.ca_removals() {
        CertificateState::Valid
    } else {
        CertificateState::Doubtful
    }
}

/// Fails if the listener's present settings would refuse the certificate with which a client has
/// logged in as `identity`, or would take another name from it.
pub(crate) fn check_certificate_settings(
    shared: &Shared,
    connections: &Connections,
    key: ConnectionKey,
    identity: &Identity,
) -> Result<(), &'static str> {
    let connection = connections.get(key);
    let listener = usize::from(identity.listener);
    // This includes a certificate that a proxy has verified.
    let has_certificate = connection.and_then(Connection::client_names).is_some();
    if has_certificate
        && identity.principal.is_none()
        && shared.authenticator.names_by_certificate(listener)
    {
        return Err("the listener now names clients by their certificates");
    }
    let Some((_, names)) = connection.and_then(|connection| certificate(shared, connection)) else {
        return Ok(());
    };
    let config = shared.listeners[listener].config();
    let Some(tls) = &config.tls else {
        return Ok(());
    };
    if names.is_v1 && !tls.allow_v1_certificates {
        return Err("the listener no longer accepts certificates of X.509 version 1");
    }
    if let Some(at_login) = identity.certificate_name
        && names.get(at_login) != names.get(tls.certificate_name)
    {
        return Err("the listener now takes another name from the certificate");
    }
    if tls.require_tenant_ca {
        let policy = shared.policy.get();
        let authorities = identity.authorities.as_deref();
        if !authorities.is_some_and(|authorities| authorities.have_owner(policy.tenants())) {
            return Err("the listener now requires a certificate from the CA of a tenant");
        }
    }
    Ok(())
}

/// Whether the chain that the client's handshake has verified is unexpired, and the listener still
/// trusts its CA. This verifies no signature.
pub(crate) fn confirm_certificate(
    shared: &Shared,
    connections: &Connections,
    key: ConnectionKey,
) -> bool {
    let Some(connection) = connections.get(key) else {
        return true;
    };
    check_trust(shared, connection, |tls, names| {
        tls.authorities_of(names).is_some()
    })
}

/// Whether any of the listener's CAs vouches for the client. This verifies signatures.
pub(crate) fn verify_certificate(
    shared: &Shared,
    connections: &Connections,
    key: ConnectionKey,
) -> bool {
    let Some(connection) = connections.get(key) else {
        return true;
    };
    let chain = connection.layers().and_then(Layers::peer_certificates);
    check_trust(shared, connection, |tls, names| tls.accepts(names, chain))
}

/// A certificate that passes `check` is no longer doubtful.
fn check_trust(
    shared: &Shared,
    connection: &Connection,
    check: impl FnOnce(&ReloadableTls, &ClientNames) -> bool,
) -> bool {
    let Some((tls, names)) = certificate(shared, connection) else {
        return true;
    };
    // Read first, so that a removal during the check leaves the certificate doubtful.
    let removals = tls.ca_removals();
    let is_trusted = check(tls, names);
    if is_trusted {
        connection.ca_removals.set(removals);
    }
    is_trusted
}

/// `None` unless the connection's listener has verified a certificate itself.
fn certificate<'a>(
    shared: &'a Shared,
    connection: &'a Connection,
) -> Option<(&'a ReloadableTls, &'a ClientNames)> {
    let names = connection.client_names()?;
    let listener = usize::from(connection.anonymous_identity().listener);
    let tls = shared.listeners[listener].tls()?;
    names.is_verified_here().then_some((tls, names))
}

/// Determines when the credentials of a client that has just logged in expire. The caller must then
/// arm the session's timer. This verifies no signature: if the listener's CAs have changed since
/// the handshake, the sweep does that.
pub(crate) fn init_expiry(
    shared: &Shared,
    connections: &Connections,
    entry: &mut SessionEntry,
    turn: &mut Turn,
) {
    let Some(connection) = entry.connection.and_then(|key| connections.get(key)) else {
        return;
    };
    let Some((tls, names)) = certificate(shared, connection) else {
        return set_expiry(shared, entry, None, 0);
    };
    set_expiry(shared, entry, names.chain_expires, names.ca_changes);
    if names.ca_changes != tls.ca_changes() {
        turn.emit(Effect::SweepCertificates);
    }
}

/// Like [`init_expiry`], but by the CAs in force. This may verify signatures.
pub(crate) fn update_expiry(shared: &Shared, connections: &Connections, entry: &mut SessionEntry) {
    let Some(connection) = entry.connection.and_then(|key| connections.get(key)) else {
        return;
    };
    let Some((tls, names)) = certificate(shared, connection) else {
        return;
    };
    // Read first, so that a change during the verification leaves the expiry outdated.
    let ca_changes = tls.ca_changes();
    let chain = connection.layers().and_then(Layers::peer_certificates);
    set_expiry(shared, entry, tls.expiry_of(names, chain), ca_changes);
}

fn set_expiry(
    shared: &Shared,
    entry: &mut SessionEntry,
    chain_expires: Option<Timestamp>,
    ca_changes: u16,
) {
    let expires = entry.access.identity().expires(chain_expires);
    let expires = expires.map_or(MonotonicTime::NEVER, |time| shared.monotonic_at(time));
    entry.access.set_expires(expires, ca_changes);
}

/// Whether the listener's CAs have changed since the expiry of the client's chain was determined,
/// and that may have moved it.
pub(crate) fn is_expiry_outdated(
    shared: &Shared,
    connections: &Connections,
    entry: &SessionEntry,
) -> bool {
    let Some(connection) = entry.connection.and_then(|key| connections.get(key)) else {
        return false;
    };
    let Some((tls, names)) = certificate(shared, connection) else {
        return false;
    };
    names.early_ca_expiry().is_some() && entry.access.ca_changes() != tls.ca_changes()
}

/// Whether a topic or filter must be refused for its prefix. This is logged, because MQTT 3 cannot
/// tell the client why.
#[inline]
pub(crate) fn refuses_prefix(
    shared: &Shared,
    client: &ClientId,
    topic: &str,
    now: MonotonicTime,
) -> bool {
    let Some(prefix) = reserved_prefix(topic) else {
        return false;
    };
    if shared.reserved_prefix_warning.should_log(now) {
        tracing::warn!(
            ?client,
            prefix,
            "refused a topic: this prefix is reserved, and cannot be used here"
        );
    }
    true
}

/// Brings the session's permissions up to date. Returns false if its client is being disconnected
/// because its credentials no longer hold, or because it has missed messages.
#[inline]
pub(crate) fn refresh(
    session: SessionKey,
    sessions: &mut Sessions,
    connections: &mut Connections,
    shared: &Shared,
    turn: &mut Turn,
) -> bool {
    sessions[session].access.policy_version() == shared.policy.version()
        || reload(session, sessions, connections, shared, turn)
}

#[cold]
fn reload(
    session: SessionKey,
    sessions: &mut Sessions,
    connections: &mut Connections,
    shared: &Shared,
    turn: &mut Turn,
) -> bool {
    let (policy, version) = shared.policy.get_with_version();
    let handle = sessions.handle(session);
    let entry = &mut sessions[session];
    let client = entry.session.client_id();
    if entry.access.update(client, &policy, version) {
        turn.emit(Effect::ReviewSubscriptions(handle));
    }
    turn.add_work(entry.access.take_work());
    if entry.access.take_has_missed_messages() && entry.connection.is_some() {
        sessions.revoke(session, ReasonCode::UseAnotherServer, connections, turn);
        return false;
    }
    // An offline session keeps its messages: its client may return with a new password.
    if entry.connection.is_none() || is_authenticated(shared, &policy, entry.access.identity()) {
        return true;
    }
    let client = client.as_str();
    tracing::debug!(
        ?client,
        "disconnecting client: its credentials are no longer valid"
    );
    sessions.revoke(session, ReasonCode::NotAuthorized, connections, turn);
    false
}

/// Checks the will of a client whose rows in PostgreSQL have changed. The check when it is due
/// cannot do that, because rights are not stored with a will.
pub(crate) fn cancel_will_unless_allowed(
    shared: &Shared,
    entry: &mut SessionEntry,
    rights: Rights,
    turn: &mut Turn,
) {
    let Some(will) = entry.session.will() else {
        return;
    };
    let id = entry.session.client_id();
    let topic = will.message().topic();
    let meta = will.message().meta();
    let is_allowed = match rights {
        Rights::Ended => false,
        // One mistyped rule must not cost a fleet its wills.
        Rights::Unknown => true,
        Rights::Granted(grant) => {
            let identity = entry.access.identity();
            let principal = identity.user().map(|name| Principal {
                name: name.clone(),
                method: Method::Http(grant),
            });
            let client = Client {
                principal: principal.as_ref(),
                ..identity.client(id)
            };
            let permissions = shared.policy.get().permissions(client);
            let decision = permissions.publish(client, topic, meta.qos, meta.retain);
            decision.is_allowed()
        }
    };
    if !is_allowed {
        report(shared, Denied::Publish, id, topic, turn);
        entry.session.cancel_will();
        entry.drop_cancelled_will(turn);
    }
}

/// Whether an access file has removed the author's user, which remains only to keep its sessions.
pub(crate) fn is_locked(policy: &Policy, author: &WillAuthor) -> bool {
    let name = author.user.as_ref().filter(|_| author.is_stored_user);
    let user = name.and_then(|name| policy.user(name));
    user.is_some_and(|user| user.password == quorate_auth::password::locked())
}

/// A request that a client can be denied.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Denied {
    Publish,
    Subscribe,
}

/// Counts a denial, and logs some of them.
pub(crate) fn report(shared: &Shared, action: Denied, client: &ClientId, topic: &str, turn: &Turn) {
    let counter = match action {
        Denied::Publish => &shared.metrics.denied_publishes,
        Denied::Subscribe => &shared.metrics.denied_subscriptions,
    };
    let total = counter.fetch_add(1, Ordering::Relaxed) + 1;
    if shared.denial_notice.should_log(turn.now()) {
        tracing::info!(?action, ?client, ?topic, total, "request not authorised");
    } else {
        tracing::debug!(?action, ?client, ?topic, "request not authorised");
    }
}

/// Traces the decision on a request of the session's client. The hot path keeps no reasons, so
/// `decide` evaluates the rules again.
#[inline]
pub(crate) fn trace(
    shared: &Shared,
    entry: &SessionEntry,
    (action, topic): (&str, &str),
    decide: impl FnOnce(&Permissions, Client<'_>) -> Decision,
) {
    if !shared.tracer.is_active() {
        return;
    }
    let id = entry.session.client_id();
    let policy = shared.policy.get();
    let client = entry.access.identity().client(id);
    let decision = decide(&policy.permissions(client), client);
    let kind = if decision.is_allowed() {
        TraceKind::Allowed
    } else {
        TraceKind::Denied
    };
    shared
        .tracer
        .record(kind, Subject::topic(id, topic), || match decision.reason {
            Reason::Rule(rule) => format!("{action}: rule {}", rule.number()),
            Reason::Superuser => format!("{action}: superuser"),
            Reason::GrantRule => format!("{action}: rule from the client's token or login"),
            Reason::Default => format!("{action}: by default, as no rule matches"),
            Reason::Reserved => {
                format!("{action}: only the broker publishes to $SYS and $sparkplug/certificates")
            }
            Reason::PartialShare => format!("{action}: only some topics of the group are allowed"),
            Reason::ProtectedGroup => format!("{action}: no rule that names the group matches"),
        });
}
