//! Authenticates the clients of all listeners of a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use quorate_conf::{AuthMethod, HttpAuthConfig, JwtConfig, PostgresAuthConfig};
use quorate_model::access::{Method, Policy};
use quorate_model::ids::{TenantId, Timestamp};

use crate::backend::{Backend, BackendKind, Database, HttpBackend};
use crate::chain::{Chain, Check, Plan};
use crate::error::{Refusal, SetupError};
use crate::jwt::{Jwt, JwtKeys};
use crate::login::{Login, Rights, Verdict, Voucher};
use crate::recheck::Watch;
use crate::workers::{Stats, Ticket, Workers};

/// The default has no chains, and so refuses every client. All settings can change while logins are
/// pending. Threads start when they are first needed.
pub struct Authenticator {
    /// By the index of the listener.
    chains: RwLock<BTreeMap<usize, Chain>>,
    loaded: Mutex<Loaded>,
    /// Locked after `loaded`.
    reserved: Mutex<Reserved>,
    workers: Arc<Workers>,
}

/// The configuration of the authenticators that have a section of their own.
#[derive(Clone, Copy)]
pub struct Sections<'a> {
    pub jwt: &'a JwtConfig,
    pub http: &'a HttpAuthConfig,
    pub postgres: &'a PostgresAuthConfig,
}

/// The sections in force. One that has failed to load is at its default, which is off.
#[derive(Default)]
struct Loaded {
    jwt: JwtConfig,
    http: HttpAuthConfig,
    postgres: PostgresAuthConfig,
    stale: Stale,
}

/// The sections whose files are yet to be reloaded successfully.
#[derive(Default)]
struct Stale {
    jwt: bool,
    http: bool,
    postgres: bool,
}

/// What the latest check has loaded for the sections that would change.
#[derive(Default)]
struct Reserved {
    jwt: Checked<JwtConfig, Jwt>,
    http: Checked<HttpAuthConfig, HttpBackend>,
    postgres: Checked<PostgresAuthConfig, Database>,
}

/// A section, and its authenticator unless it is off.
type Checked<C, T> = Option<(C, Option<T>)>;

#[derive(Debug)]
pub enum Progress {
    Done(Verdict),
    /// The verdict will be passed to the callback, unless the ticket is dropped first.
    Pending(Ticket),
}

impl Default for Authenticator {
    fn default() -> Self {
        Self::new(|| {})
    }
}

impl Authenticator {
    /// `on_new_key_set` is called on any thread when a fetch has changed [`Self::jwt_keys`], and must
    /// not block.
    pub fn new(on_new_key_set: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            chains: RwLock::default(),
            loaded: Mutex::default(),
            reserved: Mutex::default(),
            workers: Arc::new(Workers::new(Box::new(on_new_key_set))),
        }
    }

    /// Returns the errors that [`Self::configure`] would. Keeps what it has loaded until the next
    /// check or [`Self::release`], in case the files are gone by then.
    pub fn check(&self, new: Sections<'_>) -> Vec<SetupError> {
        let loaded = self.loaded.lock();
        let mut reserved = Reserved::default();
        let mut errors = Vec::new();
        if *new.jwt != loaded.jwt {
            errors.extend(reserve(new.jwt, Jwt::new, &mut reserved.jwt).err());
        }
        if *new.http != loaded.http {
            errors.extend(reserve(new.http, HttpBackend::new, &mut reserved.http).err());
        }
        if *new.postgres != loaded.postgres {
            errors.extend(reserve(new.postgres, Database::new, &mut reserved.postgres).err());
        }
        *self.reserved.lock() = reserved;
        errors
    }

    /// Drops what [`Self::check`] has kept.
    pub fn release(&self) {
        *self.reserved.lock() = Reserved::default();
    }

    /// Loads the sections that have changed, which blocks. One that fails admits no client: its
    /// previous settings may have a key that is being retired.
    pub fn configure(&self, new: Sections<'_>) -> Vec<SetupError> {
        let loaded = &mut *self.loaded.lock();
        let errors = [
            replace(&mut loaded.jwt, new.jwt, |jwt| self.load_jwt(jwt)),
            replace(&mut loaded.http, new.http, |http| self.load_http(http)),
            replace(&mut loaded.postgres, new.postgres, |postgres| {
                self.load_postgres(postgres)
            }),
        ];
        errors.into_iter().flatten().collect()
    }

    /// Makes [`Self::reload_stale_files`] reload every section.
    pub fn mark_files_stale(&self) {
        self.loaded.lock().stale = Stale {
            jwt: true,
            http: true,
            postgres: true,
        };
    }

    /// Reads the keys and certificates of the stale sections again. A section with an invalid file
    /// keeps its old ones, and stays stale.
    pub fn reload_stale_files(&self) -> Result<(), SetupError> {
        let loaded = &mut *self.loaded.lock();
        let stale = &mut loaded.stale;
        let jwt_result = reload(&mut stale.jwt, || self.load_jwt(&loaded.jwt));
        let http_result = reload(&mut stale.http, || self.load_http(&loaded.http));
        let postgres_result = reload(&mut stale.postgres, || self.load_postgres(&loaded.postgres));
        jwt_result.and(http_result).and(postgres_result)
    }

    fn load_jwt(&self, config: &JwtConfig) -> Result<(), SetupError> {
        let jwt = load_or_take(config, Jwt::new, &mut self.reserved.lock().jwt)?;
        let result = self.workers.set_jwt(jwt);
        result.map_err(|error| SetupError::new("auth.jwt.jwks_url", error))
    }

    fn load_http(&self, config: &HttpAuthConfig) -> Result<(), SetupError> {
        let http = load_or_take(config, HttpBackend::new, &mut self.reserved.lock().http)?;
        let backend = http.map(Box::new).map(Backend::Http);
        let result = self.workers.set_backend(BackendKind::Http, backend);
        result.map_err(|error| SetupError::new("auth.http.url", error))
    }

    fn load_postgres(&self, config: &PostgresAuthConfig) -> Result<(), SetupError> {
        let database = load_or_take(config, Database::new, &mut self.reserved.lock().postgres)?;
        let backend = database.map(Box::new).map(Backend::Postgres);
        let result = self.workers.set_backend(BackendKind::Postgres, backend);
        result.map_err(|error| SetupError::new("auth.postgres.servers", error))
    }

    /// Returns whether that has changed the listener's chain.
    pub fn set_chain(&self, listener: usize, chain: Chain) -> bool {
        let mut chains = self.chains.write();
        let has_changed = chains.get(&listener) != Some(&chain);
        chains.insert(listener, chain);
        has_changed
    }

    /// Whether `new` lacks an authenticator that the listener has now.
    pub fn would_lose_step(&self, listener: usize, new: &Chain) -> bool {
        let chains = self.chains.read();
        let old = chains.get(&listener);
        old.is_some_and(|old| !new.has_steps_of(old))
    }

    /// If so, the listener admits no client with a certificate as anonymous.
    pub fn names_by_certificate(&self, listener: usize) -> bool {
        let chains = self.chains.read();
        let chain = chains.get(&listener);
        chain.is_some_and(Chain::names_by_certificate)
    }

    /// Whether the listener accepts tokens, and `new` would end the logins of some by their claims.
    pub fn would_demand_more(&self, listener: usize, new: &JwtConfig) -> bool {
        let all_have_subject = self.workers.all_tokens_had_subject();
        let jwt = self.workers.jwt();
        let is_stricter = jwt.is_some_and(|jwt| jwt.demands_less_than(new, all_have_subject));
        is_stricter && self.accepts_tokens(listener)
    }

    /// Whether the listener accepts tokens, and `new` lacks a key that may have clients on this node.
    /// The keys at another `jwks_url` are unknown, and count as lacking. Reads files, which blocks.
    pub fn would_lose_key(&self, listener: usize, new: &JwtConfig, now: Timestamp) -> bool {
        if !self.accepts_tokens(listener) {
            return false;
        }
        let Some(old) = self.workers.jwt() else {
            return false;
        };
        let Some(new) = old.successor(new) else {
            return false;
        };
        self.workers.signers.lock().would_lose_one(&old, &new, now)
    }

    fn accepts_tokens(&self, listener: usize) -> bool {
        let chains = self.chains.read();
        let chain = chains.get(&listener);
        chain.is_some_and(|chain| chain.has_step(AuthMethod::Jwt))
    }

    pub fn remove_chain(&self, listener: usize) {
        self.chains.write().remove(&listener);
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
        let chains = self.chains.read();
        let Some(chain) = chains.get(&listener) else {
            return Progress::Done(Err(Refusal::Busy));
        };
        chain.drop_untrusted_name(&mut login);
        let has_token = self.workers.jwt().is_some_and(|jwt| jwt.has_token(&login));
        match chain.plan(&login, has_token, policy) {
            Plan {
                backends,
                check: Check::Done(verdict),
            } if backends.is_empty() => Progress::Done(verdict),
            plan => Progress::Pending(self.workers.submit(login, plan, Box::new(reply))),
        }
    }

    /// Follows the verdict of a pending login. If PostgreSQL has admitted it, `on_change` is called
    /// whenever its rows are found to differ, until the result is dropped. It is called on another
    /// thread, and must not block.
    pub fn watch(
        &self,
        ticket: &Ticket,
        on_change: impl Fn(Rights) + Send + Sync + 'static,
    ) -> Option<Watch> {
        self.workers.watch(ticket, Box::new(on_change))
    }

    /// Whether the listener still has the authenticator that has admitted a client, and that still
    /// accepts its token. A section that has failed to load ends no login: it is tried again.
    pub fn upholds(&self, listener: usize, method: &Method, voucher: Option<&Voucher>) -> bool {
        let step = match method {
            Method::Password(_) => AuthMethod::Password,
            Method::Certificate => AuthMethod::Certificate,
            Method::Jwt(_) => AuthMethod::Jwt,
            Method::Http(_) if matches!(voucher, Some(Voucher::Postgres)) => AuthMethod::Postgres,
            Method::Http(_) => AuthMethod::Http,
        };
        if let Method::Jwt(grant) = method
            && let Some(voucher) = voucher
            && let Some(jwt) = self.workers.jwt()
            && !jwt.upholds(grant, voucher)
        {
            return false;
        }
        let chains = self.chains.read();
        let chain = chains.get(&listener);
        chain.is_none_or(|chain| chain.has_step(step))
    }

    /// The JWT keys and demands in force. When they change, [`Self::upholds`] must be asked again.
    pub fn jwt_keys(&self) -> JwtKeys {
        let jwt = self.workers.jwt();
        jwt.map_or_else(JwtKeys::default, |jwt| jwt.keys())
    }

    /// The only tenant that the listener's clients may enter, if it names one. Fails unless that
    /// tenant is active.
    pub fn bound_tenant(
        &self,
        listener: usize,
        policy: &Policy,
    ) -> Result<Option<TenantId>, Refusal> {
        let chains = self.chains.read();
        let chain = chains.get(&listener);
        chain.map_or(Ok(None), |chain| chain.bound_tenant(policy))
    }

    /// The tenant of the listener's anonymous clients. Fails unless it is active.
    pub fn listener_tenant(&self, listener: usize, policy: &Policy) -> Result<TenantId, Refusal> {
        let bound = self.bound_tenant(listener, policy)?;
        Ok(bound.unwrap_or(TenantId::DEFAULT))
    }

    /// The tenant that a token names, or else the prefix of the user name. Nothing is verified, so
    /// this serves only to report a refusal.
    pub fn claimed_tenant(
        &self,
        user_name: Option<&str>,
        password: Option<&[u8]>,
        policy: &Policy,
    ) -> TenantId {
        let tenants = policy.tenants();
        let jwt = self.workers.jwt();
        let of_token = jwt.and_then(|jwt| jwt.claimed_tenant(user_name, password, tenants));
        of_token.unwrap_or_else(|| tenants.split_login(user_name.unwrap_or_default()).0)
    }

    /// Whether the listener's clients may use [`scram`](crate::scram).
    pub fn offers_scram(&self, listener: usize, policy: &Policy) -> bool {
        let chains = self.chains.read();
        let chain = chains.get(&listener);
        chain.is_some_and(|chain| chain.offers_scram(policy))
    }

    pub fn allows_anonymous(&self, listener: usize, policy: &Policy) -> bool {
        let chains = self.chains.read();
        let chain = chains.get(&listener);
        chain.is_some_and(|chain| chain.allows_anonymous(policy))
    }

    /// Whether any listener accepts anonymous clients in `tenant`.
    pub fn allows_anonymous_anywhere(&self, tenant: TenantId, policy: &Policy) -> bool {
        let chains = self.chains.read();
        let mut chains = chains.values();
        chains.any(|chain| chain.anonymous_tenant(policy) == Some(tenant))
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

fn reserve<C: Clone, T>(
    config: &C,
    load: impl FnOnce(&C) -> Result<Option<T>, SetupError>,
    checked: &mut Checked<C, T>,
) -> Result<(), SetupError> {
    *checked = Some((config.clone(), load(config)?));
    Ok(())
}

/// Prefers the files as they are now, because a key may have been replaced since the check.
fn load_or_take<C: PartialEq, T>(
    config: &C,
    load: impl FnOnce(&C) -> Result<Option<T>, SetupError>,
    checked: &mut Checked<C, T>,
) -> Result<Option<T>, SetupError> {
    match (load(config), checked.take_if(|(own, _)| *own == *config)) {
        (Err(_), Some((_, reserved))) => Ok(reserved),
        (result, _) => result,
    }
}

fn reload(
    is_stale: &mut bool,
    load: impl FnOnce() -> Result<(), SetupError>,
) -> Result<(), SetupError> {
    if *is_stale {
        load()?;
        *is_stale = false;
    }
    Ok(())
}

/// Loads one section if it has changed, and turns it off if that fails.
fn replace<C: Clone + Default + PartialEq>(
    loaded: &mut C,
    new: &C,
    load: impl Fn(&C) -> Result<(), SetupError>,
) -> Vec<SetupError> {
    if new == loaded {
        return Vec::new();
    }
    let Err(error) = load(new) else {
        loaded.clone_from(new);
        return Vec::new();
    };
    *loaded = C::default();
    let mut errors = vec![error];
    errors.extend(load(loaded).err());
    errors
}

impl Drop for Authenticator {
    fn drop(&mut self) {
        self.close();
    }
}
