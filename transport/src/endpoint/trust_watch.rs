//! Tells open connections that the cluster has retired a CA. TLS checks a certificate only once.

use std::sync::Arc;

use quorate_model::ids::Timestamp;
use rustls::pki_types::CertificateDer;
use rustls::time_provider::TimeProvider;
use tokio::sync::watch;

use crate::pki::credentials::Credentials;

pub(super) struct TrustWatch {
    state: watch::Sender<State>,
    time: Arc<dyn TimeProvider>,
}

struct State {
    credentials: Credentials,
    /// From then on, new connections are verified again too: a peer can stall its handshake from
    /// before the retirement until after it.
    has_retired_a_ca: bool,
}

impl TrustWatch {
    pub(super) fn new(credentials: Credentials, time: Arc<dyn TimeProvider>) -> Self {
        let state = watch::Sender::new(State {
            credentials,
            has_retired_a_ca: false,
        });
        Self { state, time }
    }

    /// Wakes no connection, because one may outlive the certificate with which it was opened.
    pub(super) fn set_credentials(&self, credentials: Credentials) {
        self.state.send_if_modified(|state| {
            state.credentials = credentials;
            false
        });
    }

    /// Has every connection verify its peer against the current credentials.
    pub(super) fn verify_all(&self) {
        self.state
            .send_modify(|state| state.has_retired_a_ca = true);
    }

    /// Completes once `chain` has failed such a verification.
    pub(super) fn distrusted(
        &self,
        chain: Vec<CertificateDer<'static>>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let mut changes = self.state.subscribe();
        let time = Arc::clone(&self.time);
        async move {
            let fails = |state: &State| state.has_retired_a_ca && !state.accepts(&chain, &*time);
            let has_stopped = changes.wait_for(fails).await.is_err();
            if has_stopped {
                std::future::pending::<()>().await;
            }
        }
    }
}

impl State {
    fn accepts(&self, chain: &[CertificateDer<'_>], time: &dyn TimeProvider) -> bool {
        time.current_time().is_some_and(|now| {
            let now = Timestamp::new(now.as_secs() * 1_000);
            self.credentials.verify_chain(chain, now).is_ok()
        })
    }
}
