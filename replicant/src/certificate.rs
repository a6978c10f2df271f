//! Keeps the node certificate of a replicant (a node outside Raft) valid by polling its upstream
//! core (the Raft member that it replicates from) for renewals. If no core responds, requests
//! admission to the cluster again to obtain current core addresses and credentials.
//!
//! The node's stored *identity* holds its *membership*: the credentials and the list of cores that
//! it was given on admission. `settings.pki` is set if the operator supplies certificates from an
//! external PKI instead.

use std::time::Duration;

use quorate_model::protocol::control::{
    ControlRequest, ControlResponse, HeldCredentials, IssuedCredentials,
};
use quorate_transport::admission::StoredCredentials;
use quorate_transport::{Service, Transport};

use crate::inner::{Inner, lock};
use crate::join;

/// Short, because a CA rotation waits until every node has picked up the new CA.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// After this many consecutive failures, the cores may have moved or may no longer trust this
/// node's certificate, so the node requests admission again.
const MAX_FAILED_CHECKS: u32 = 3;

/// Runs the renewal loop; `inner` is the state shared by the replicant's tasks. Returns only after
/// a fatal error, which has been reported through `Inner::fail`.
pub(crate) async fn run(inner: &Inner, transport: &Transport) {
    let mut failed_checks = 0;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let response = request_renewal(inner, transport).await;
        if response.is_some() {
            if failed_checks >= MAX_FAILED_CHECKS {
                tracing::info!("contact with the cores restored");
            }
            failed_checks = 0;
        } else {
            failed_checks += 1;
        }
        if failed_checks == MAX_FAILED_CHECKS {
            // By now the node is also *fenced*: no core has renewed its lease (its permission to
            // serve clients), so it acknowledges nothing.
            let elapsed_s = (CHECK_INTERVAL * MAX_FAILED_CHECKS).as_secs();
            tracing::warn!(
                elapsed_s,
                "no core reachable; rediscovering cores, and fenced until one responds"
            );
        }
        // `None` means that the request failed or that no renewal is needed.
        let should_continue = match response.flatten() {
            Some(issued) => install_issued(inner, transport, issued),
            None if failed_checks >= MAX_FAILED_CHECKS => {
                readmit(inner, transport, failed_checks).await
            }
            None => true,
        };
        if !should_continue {
            return;
        }
    }
}

/// Asks the upstream core for new credentials. Returns `None` if the request fails, and
/// `Some(None)` if no renewal is needed.
async fn request_renewal(
    inner: &Inner,
    transport: &Transport,
) -> Option<Option<IssuedCredentials>> {
    let (core, _) = inner.upstream.borrow().clone()?;
    let credentials = inner.identity().membership?.credentials;
    // The serial numbers of the CAs that this node trusts.
    let trusted = credentials.authorities.iter().map(|(serial, _)| *serial);
    // Describes the current credentials, from which the core decides whether to renew them.
    let held = Box::new(HeldCredentials {
        signer: credentials.issuer_serial(),
        trusted: trusted.collect(),
        issued: credentials.issued_at,
    });
    let request = ControlRequest::RenewCertificate { held }.encode().into();
    let response = transport.call(core, Service::Control, request, REQUEST_TIMEOUT);
    match ControlResponse::decode(&response.await.ok()?) {
        // With an external PKI, the operator renews certificates.
        Ok(ControlResponse::Credentials(_)) if inner.settings.pki.is_some() => Some(None),
        Ok(ControlResponse::Credentials(issued)) => Some(issued),
        _ => None,
    }
}

/// Installs a renewed certificate for the existing key. Returns `false` on a fatal error.
fn install_issued(inner: &Inner, transport: &Transport, issued: IssuedCredentials) -> bool {
    let Some(membership) = inner.identity().membership else {
        return true;
    };
    let credentials = StoredCredentials {
        key: membership.credentials.key,
        certificate: issued.certificate,
        authorities: issued.authorities,
        issued_at: issued.issued,
    };
    install_credentials(inner, transport, credentials)
}

/// Saves the credentials and starts using them; invalid ones are ignored. Returns `false` if saving
/// failed, which is fatal.
fn install_credentials(
    inner: &Inner,
    transport: &Transport,
    credentials: StoredCredentials,
) -> bool {
    let ca_serial = credentials.issuer_serial();
    let loaded = match credentials.load() {
        Ok(loaded) => loaded,
        Err(error) => {
            tracing::error!(%error, "ignoring an invalid certificate received from a core");
            return true;
        }
    };
    let is_saved = inner.update_identity(|identity| {
        if let Some(membership) = &mut identity.membership {
            membership.credentials = credentials;
        }
    });
    if is_saved {
        match transport.set_credentials(&loaded) {
            Ok(()) => tracing::info!(ca_serial, "installed a new node certificate"),
            Err(error) => tracing::error!(%error, "failed to activate the new node certificate"),
        }
    }
    is_saved
}

/// Makes one admission attempt and adopts the cores and credentials it yields. `attempt` selects
/// the core to ask, round-robin. Returns `false` on a fatal error.
async fn readmit(inner: &Inner, transport: &Transport, attempt: u32) -> bool {
    let membership = match join::try_join(inner, attempt as usize).await {
        Ok(membership) => membership,
        Err(error) => {
            *lock(&inner.last_join_error) = Some(error);
            return true;
        }
    };
    *lock(&inner.last_join_error) = None;
    // Update the transport's address book. A core's incarnation counts its restarts and rejoins.
    for core in membership.cores.clone() {
        let directory = &inner.directory;
        directory.set_member(core.node, core.name, core.addresses, core.incarnation);
    }
    let known_cores = inner.cores();
    let mut cores = membership.cores.iter();
    if cores.any(|core| !known_cores.contains(&core.node)) {
        // The node chooses its upstream from the cores in its view (its copy of the cluster state),
        // which lacks some of the current ones. Store the new list and invalidate the view: until a
        // snapshot replaces the view, the node considers the stored cores too.
        let is_saved = inner.update_identity(|identity| {
            if let Some(stored) = &mut identity.membership {
                stored.cores = membership.cores;
            }
        });
        if !is_saved {
            return false;
        }
        // `false`: the view is only out of date; the cluster was not restored to an older state.
        inner.invalidate_view(false);
    }
    // With an external PKI, the node keeps the operator's certificate.
    match inner.settings.pki {
        Some(_) => true,
        None => install_credentials(inner, transport, membership.credentials),
    }
}
