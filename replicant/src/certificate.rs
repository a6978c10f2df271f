//! Keeps this node's certificate such that the cores take it.

use std::time::Duration;

use quorate_model::protocol::control::{
    ControlRequest, ControlResponse, HeldCredentials, IssuedCredentials,
};
use quorate_transport::admission::StoredCredentials;
use quorate_transport::{Service, Transport};

use crate::entering;
use crate::inner::{Inner, locked};

/// While one authority replaces another, the cores wait for who has not heard of it.
const LOOK: Duration = Duration::from_secs(5);
const PATIENCE: Duration = Duration::from_secs(2);
/// When no core has answered for so many looks, the cores may have moved, or may trust
/// nothing that this node has: it asks to be let in again, as at first.
const MOST_SILENT: u32 = 3;

/// Returns if the node cannot go on; why was told.
pub(crate) async fn keep(inner: &Inner, transport: &Transport) {
    let mut silent = 0;
    loop {
        tokio::time::sleep(LOOK).await;
        let answer = ask(inner, transport).await;
        if answer.is_some() {
            if silent >= MOST_SILENT {
                tracing::info!("cores answer again");
            }
            silent = 0;
        } else {
            silent += 1;
        }
        if silent == MOST_SILENT {
            let seconds = (LOOK * MOST_SILENT).as_secs();
            tracing::warn!(
                "no core has answered for {seconds} s; this replicant looks for them again, and \
                 acknowledges nothing until it has found one"
            );
        }
        let goes_on = match answer.flatten() {
            Some(certified) => take(inner, transport, certified),
            None if silent >= MOST_SILENT => enter_again(inner, transport, silent).await,
            None => true,
        };
        if !goes_on {
            return;
        }
    }
}

/// What the core that is followed has for this node; none if it does not answer.
async fn ask(inner: &Inner, transport: &Transport) -> Option<Option<IssuedCredentials>> {
    let (core, _) = inner.followed.borrow().clone()?;
    let credentials = inner.identity().membership?.credentials;
    let trusted = credentials.authorities.iter().map(|(serial, _)| *serial);
    let held = Box::new(HeldCredentials {
        signer: credentials.signer(),
        trusted: trusted.collect(),
        issued: credentials.issued,
    });
    let request = ControlRequest::Certify { held }.encode().into();
    let answer = transport.call(core, Service::Control, request, PATIENCE);
    match ControlResponse::decode(&answer.await.ok()?) {
        // The operator renews certificates of their own.
        Ok(ControlResponse::Certified(_)) if inner.settings.pki.is_some() => Some(None),
        Ok(ControlResponse::Certified(certified)) => Some(certified),
        _ => None,
    }
}

fn take(inner: &Inner, transport: &Transport, certified: IssuedCredentials) -> bool {
    let Some(membership) = inner.identity().membership else {
        return true;
    };
    let credentials = StoredCredentials {
        key: membership.credentials.key,
        certificate: certified.certificate,
        authorities: certified.authorities,
        issued: certified.issued,
    };
    use_credentials(inner, transport, credentials)
}

/// Says whether they could be kept; those that are of no use are not.
fn use_credentials(inner: &Inner, transport: &Transport, credentials: StoredCredentials) -> bool {
    let authority = credentials.signer();
    let loaded = match credentials.load() {
        Ok(loaded) => loaded,
        Err(error) => {
            tracing::error!(%error, "a core has sent a certificate that is none");
            return true;
        }
    };
    let is_kept = inner.change(|identity| {
        if let Some(membership) = &mut identity.membership {
            membership.credentials = credentials;
        }
    });
    if is_kept {
        match transport.renew(&loaded) {
            Ok(()) => tracing::info!(authority, "took a new certificate"),
            Err(error) => tracing::error!(%error, "this node's certificate was not renewed"),
        }
    }
    is_kept
}

async fn enter_again(inner: &Inner, transport: &Transport, turn: u32) -> bool {
    let membership = match entering::attempt(inner, turn as usize).await {
        Ok(membership) => membership,
        Err(error) => {
            *locked(&inner.obstacle) = Some(error);
            return true;
        }
    };
    *locked(&inner.obstacle) = None;
    for core in membership.cores.clone() {
        let directory = &inner.directory;
        directory.set_member(core.node, core.name, core.addresses, core.incarnation);
    }
    let known = inner.cores();
    let mut cores = membership.cores.iter();
    if cores.any(|core| !known.contains(&core.node)) {
        // Others have replaced those that it knew, and it has heard of none.
        let is_kept = inner.change(|identity| {
            if let Some(kept) = &mut identity.membership {
                kept.cores = membership.cores;
            }
        });
        if !is_kept {
            return false;
        }
        inner.give_up_view(false);
    }
    match inner.settings.pki {
        Some(_) => true,
        None => use_credentials(inner, transport, membership.credentials),
    }
}
