//! Authenticates the clients of all listeners of a node.

use std::io;
use std::sync::Arc;

use quorate_conf::{AuthConfig, AuthMethod, HttpAuthConfig, JwtConfig, Listener};
use quorate_model::access::Policy;

use crate::backend::Backend;
use crate::chain::{Chain, Check, Plan};
use crate::error::SetupError;
use crate::jwt::Jwt;
use crate::login::{Login, Verdict};
use crate::workers::{Stats, Ticket, Workers};

/// Listeners are identified by their index in the slice that [`Authenticator::new`] was given.
pub struct Authenticator {
    chains: Vec<Chain>,
    workers: Arc<Workers>,
}

#[derive(Debug)]
pub enum Progress {
    Done(Verdict),
    /// The verdict will be passed to the callback, unless the ticket is dropped first.
    Pending(Ticket),
}

impl Authenticator {
    /// Reads the configured keys and certificates. Starts no thread and opens no connection.
    pub fn new(
        listeners: &[Listener],
        auth: &AuthConfig,
        jwt: &JwtConfig,
        http: &HttpAuthConfig,
    ) -> Result<Self, SetupError> {
        let jwt = Jwt::new(jwt)?;
        let backend = Backend::new(http)?;
        let mut external = Vec::new();
        external.extend(jwt.is_some().then_some(AuthMethod::Jwt));
        external.extend(backend.is_some().then_some(AuthMethod::Http));
        let chain = |listener| Chain::new(listener, auth, &external);
        Ok(Self {
            chains: listeners.iter().map(chain).collect(),
            workers: Arc::new(Workers::new(jwt, backend)),
        })
    }

    /// Starts the thread that makes HTTP requests, if the HTTP backend or a JWKS URL is configured.
    /// The thread pool for hashes and signatures starts with the first login that needs it.
    pub fn start(&self) -> io::Result<()> {
        self.workers.start_network()
    }

    /// Runs the listener's authenticators in order, without blocking. If the result is `Pending`,
    /// `reply` receives the verdict. It may be called on any thread, even before this returns, and
    /// must not block.
    pub fn authenticate(
        &self,
        listener: usize,
        mut login: Login,
        policy: &Policy,
        reply: impl FnOnce(Verdict) + Send + 'static,
    ) -> Progress {
        self.chains[listener].drop_untrusted_name(&mut login);
        let jwt = self.workers.jwt.as_ref();
        let has_token = jwt.is_some_and(|jwt| jwt.has_token(&login));
        match self.chains[listener].plan(&login, has_token, policy) {
            Plan {
                asks_backend: false,
                check: Check::Done(verdict),
            } => Progress::Done(verdict),
            plan => Progress::Pending(self.workers.submit(login, plan, Box::new(reply))),
        }
    }

    /// Whether the listener's clients may use [`scram`](crate::scram).
    pub fn offers_scram(&self, listener: usize, policy: &Policy) -> bool {
        self.chains[listener].offers_scram(policy)
    }

    pub fn allows_anonymous(&self, listener: usize, policy: &Policy) -> bool {
        self.chains[listener].allows_anonymous(policy)
    }

    /// Whether any listener accepts anonymous clients.
    pub fn allows_anonymous_anywhere(&self, policy: &Policy) -> bool {
        let mut chains = self.chains.iter();
        chains.any(|chain| chain.allows_anonymous(policy))
    }

    pub fn stats(&self) -> &Arc<Stats> {
        &self.workers.stats
    }

    /// False if one of its threads has failed.
    pub fn is_running(&self) -> bool {
        self.workers.is_running()
    }

    /// Abandons the pending logins and stops the threads.
    pub fn close(&self) {
        self.workers.close();
    }
}

impl Drop for Authenticator {
    fn drop(&mut self) {
        self.close();
    }
}
