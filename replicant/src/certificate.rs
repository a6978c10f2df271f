//! Keeps a replicant's certificate valid by polling its upstream core for renewals. If no core
//! responds, requests admission again to obtain current core addresses and credentials.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::protocol::control::{
    ControlRequest, ControlResponse, HeldCredentials, IssuedCredentials,
};
use quorate_transport::admission::StoredCredentials;
use quorate_transport::{PeerDirectory, Transport};

use crate::identity::Membership;
use crate::identity_store::IdentityStore;
use crate::join::{Joiner, MAX_LOGGED_ERRORS};
use crate::platform::DiskError;
use crate::status::Status;
use crate::upstream::Upstream;
use crate::view::View;

/// Short, because a CA rotation waits until every node has picked up the new CA.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// After this many consecutive failures, the cores may have moved or may no longer trust this
/// node's certificate, so the node requests admission again.
const MAX_FAILED_CHECKS: u32 = 3;

pub(crate) struct CertificateRenewal<'a> {
    /// Whether the operator supplies and renews the node's certificate.
    pub(crate) has_external_pki: bool,
    pub(crate) identity: &'a IdentityStore,
    pub(crate) view: &'a View,
    pub(crate) upstream: &'a Upstream,
    pub(crate) status: &'a Status,
    pub(crate) joiner: &'a Joiner,
    pub(crate) directory: &'a PeerDirectory,
    pub(crate) transport: &'a Transport,
}

impl CertificateRenewal<'_> {
    /// Returns only if the identity cannot be saved.
    pub(crate) async fn run(&self) -> Result<(), DiskError> {
        let mut failed_checks = 0;
        // Each core can fail in its own way, and a silent one must not hide the others' reasons.
        let mut logged_errors = BTreeSet::new();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let response = self.request_renewal().await;
            if response.is_some() {
                if failed_checks >= MAX_FAILED_CHECKS {
                    tracing::info!("contact with the cores restored");
                }
                failed_checks = 0;
                logged_errors.clear();
            } else {
                failed_checks += 1;
            }
            if failed_checks == MAX_FAILED_CHECKS {
                // By now the lease has expired too.
                let elapsed_s = (CHECK_INTERVAL * MAX_FAILED_CHECKS).as_secs();
                tracing::warn!(
                    elapsed_s,
                    "no core reachable; rediscovering cores, and fenced until one responds"
                );
            }
            // `None` means that the request failed or that no renewal is needed.
            match response.flatten() {
                Some(issued) => self.install_issued(issued)?,
                None if failed_checks >= MAX_FAILED_CHECKS => {
                    self.readmit(failed_checks).await?;
                    if let Some(error) = self.joiner.last_error()
                        && !error.is_transient()
                        && logged_errors.len() < MAX_LOGGED_ERRORS
                        && logged_errors.insert(error.to_string())
                    {
                        tracing::warn!(%error, "failed to rejoin the cluster; retrying");
                    }
                }
                None => {}
            }
        }
    }

    /// Asks the upstream core for new credentials. Returns `None` if the request fails, and
    /// `Some(None)` if no renewal is needed.
    async fn request_renewal(&self) -> Option<Option<IssuedCredentials>> {
        let (core, _) = self.upstream.current()?;
        let credentials = self.identity.get().membership?.credentials;
        let trusted = credentials.authorities.iter().map(|(serial, _)| *serial);
        let held = Box::new(HeldCredentials {
            signer: credentials.issuer_serial(),
            trusted: trusted.collect(),
            issued: credentials.issued_at,
        });
        let request = ControlRequest::RenewCertificate { held };
        match self
            .upstream
            .call_control(core, request, REQUEST_TIMEOUT)
            .await
        {
            Ok(ControlResponse::Credentials(_)) if self.has_external_pki => Some(None),
            Ok(ControlResponse::Credentials(issued)) => Some(issued),
            _ => None,
        }
    }

    /// Installs a renewed certificate for the existing key.
    fn install_issued(&self, issued: IssuedCredentials) -> Result<(), DiskError> {
        let Some(membership) = self.identity.get().membership else {
            return Ok(());
        };
        self.install(StoredCredentials {
            key: membership.credentials.key,
            certificate: issued.certificate,
            authorities: issued.authorities,
            issued_at: issued.issued,
        })
    }

    /// Saves the credentials and starts using them; invalid ones are ignored.
    fn install(&self, credentials: StoredCredentials) -> Result<(), DiskError> {
        let ca_serial = credentials.issuer_serial();
        let loaded = match credentials.load() {
            Ok(loaded) => loaded,
            Err(error) => {
                tracing::error!(%error, "ignoring an invalid certificate received from a core");
                return Ok(());
            }
        };
        let previous = self.identity.get().membership;
        let retires_a_ca =
            previous.is_some_and(|old| credentials.retires_a_ca_of(&old.credentials));
        self.identity
            .update_membership(|membership| membership.credentials = credentials)?;
        match self.transport.set_credentials(&loaded) {
            Ok(()) => tracing::info!(ca_serial, "installed a new node certificate"),
            Err(error) => tracing::error!(%error, "failed to activate the new node certificate"),
        }
        if retires_a_ca {
            self.transport.close_untrusted_connections();
        }
        Ok(())
    }

    /// Makes one admission attempt and adopts the cores and credentials it yields. `attempt`
    /// selects the core to ask, round-robin.
    async fn readmit(&self, attempt: u32) -> Result<(), DiskError> {
        let Ok(Membership {
            cores, credentials, ..
        }) = self.joiner.try_join(attempt as usize).await
        else {
            return Ok(());
        };
        for core in &cores {
            core.clone().add_to(self.directory);
        }
        let known_cores = self.view.cores(self.identity);
        if cores.iter().any(|core| !known_cores.contains(&core.node)) {
            // The node chooses its upstream from the cores in its view, which lacks some of the
            // current ones. Store the new list and invalidate the view: until a snapshot replaces
            // the view, the node considers the stored cores too.
            self.identity
                .update_membership(|stored| stored.cores = cores)?;
            self.view.invalidate();
            self.status.update_readiness();
        }
        if self.has_external_pki {
            return Ok(());
        }
        self.install(credentials)
    }
}
