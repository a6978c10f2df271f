//! Decides from a CONNECT packet whether a client is accepted, rejected or needs further checks.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use quorate_conf::AuthConfig;
use quorate_model::access::Policy;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::time::MonotonicTime;

use super::error::UserFileError;
use super::method::{Method, Refusal, Step, first_step};
use super::password::{check_name, check_password};
use super::password_queue::{PasswordJob, PasswordQueue, QueueFull};
use super::scram::Scram;
use super::user_file::Users;

/// The authentication policy and user database, shared by all reactors (event-loop threads).
pub(crate) struct Authenticator {
    allow_anonymous: bool,
    /// `None` if no user file is configured.
    users: Option<Arc<Users>>,
    /// The MQTT 5 enhanced authentication methods on offer: SCRAM, if there is a user file.
    methods: Vec<Box<dyn Method>>,
    /// Password checks waiting for the worker thread.
    password_queue: Arc<PasswordQueue>,
}

/// What the reactor must do to authenticate a client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AuthDecision<'a> {
    Accept,
    Reject(ReasonCode),
    /// Verify the password. The name and the password are both well formed.
    Password {
        name: &'a str,
        password: &'a [u8],
    },
    /// Run the MQTT 5 enhanced authentication method called `name`.
    Method {
        name: &'a str,
        initial_data: &'a [u8],
    },
}

impl Authenticator {
    pub(crate) fn new(config: &AuthConfig) -> Result<Self, UserFileError> {
        let path = config.scram_users.clone();
        let users = path.map(Users::load).transpose()?.map(Arc::new);
        let mut methods: Vec<Box<dyn Method>> = Vec::new();
        if let Some(users) = &users {
            methods.push(Box::new(Scram::new(Arc::clone(users))));
        }
        Ok(Self {
            allow_anonymous: config.allow_anonymous,
            users,
            methods,
            password_queue: Arc::new(PasswordQueue::new()),
        })
    }

    /// Decides how to authenticate the client. If the CONNECT names an authentication method, any
    /// password in it is ignored.
    ///
    /// A client with a verified certificate may omit credentials even if anonymous access is
    /// disabled.
    pub(crate) fn decide<'a>(
        &self,
        connect: &Connect<'a>,
        has_verified_cert: bool,
    ) -> AuthDecision<'a> {
        if let Some(name) = connect.auth_method {
            let initial_data = connect.auth_data.unwrap_or_default();
            return AuthDecision::Method { name, initial_data };
        }
        let is_anonymous = connect.user_name.is_none() && connect.password.is_none();
        // Without a user file, credentials cannot be checked, so a client that sends some is
        // treated as anonymous.
        let may_be_anonymous = self.allow_anonymous || has_verified_cert;
        if may_be_anonymous && (is_anonymous || self.users.is_none()) {
            return AuthDecision::Accept;
        }
        if is_anonymous {
            return AuthDecision::Reject(ReasonCode::NotAuthorized);
        }
        match (connect.user_name, connect.password) {
            (Some(name), Some(password)) if self.could_match_user(name, password) => {
                AuthDecision::Password { name, password }
            }
            _ => AuthDecision::Reject(ReasonCode::BadUserNameOrPassword),
        }
    }

    pub(crate) fn allows_anonymous(&self, _listener: usize, _policy: &Policy) -> bool {
        true
    }

    /// Whether any listener of this node accepts anonymous clients.
    pub(crate) fn allows_anonymous_anywhere(&self, _policy: &Policy) -> bool {
        self.allow_anonymous
    }

    /// Cheap check that rules out credentials that no user can have.
    fn could_match_user(&self, name: &str, password: &[u8]) -> bool {
        self.users.is_some() && check_name(name).is_ok() && check_password(password).is_ok()
    }

    /// Runs the first step of the method called `name`. See [`Method::begin`] for the `nonce`.
    pub(crate) fn begin_exchange(&self, name: &str, initial_data: &[u8], nonce: &str) -> Step {
        match self.methods.iter().find(|method| method.name() == name) {
            Some(method) => first_step(initial_data, |data| method.begin(data, nonce)),
            None => Step::Refused(Refusal::UnknownMethod),
        }
    }

    /// Hands a password to the worker thread, because hashing it would stall the reactor.
    pub(crate) fn queue_password_check(&self, job: PasswordJob) -> Result<(), QueueFull> {
        self.password_queue.push(job)
    }

    /// Starts the thread that verifies passwords. Returns `None` if no user file is configured.
    pub(crate) fn spawn_password_worker(
        &self,
        now: impl Fn() -> MonotonicTime + Send + 'static,
    ) -> io::Result<Option<JoinHandle<()>>> {
        let Some(users) = self.users.clone() else {
            return Ok(None);
        };
        let queue = Arc::clone(&self.password_queue);
        let builder = std::thread::Builder::new().name("passwords".to_owned());
        builder
            .spawn(move || queue.run_worker(&users, now))
            .map(Some)
    }

    /// Drops queued password checks and stops the password worker thread.
    pub(crate) fn close(&self) {
        self.password_queue.close();
    }

    /// Reloads the user file and returns the number of users.
    pub(crate) fn reload_users(&self) -> Result<usize, UserFileError> {
        self.users.as_ref().map_or(Ok(0), |users| users.reload())
    }
}

#[cfg(test)]
#[path = "authenticator_tests.rs"]
mod tests;
