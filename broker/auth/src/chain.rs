//! A listener's ordered authenticators. Each allows a login, denies it or passes it on, and the
//! end of the chain denies.

use quorate_conf::{AuthConfig, AuthMethod, Listener, Verify};
use quorate_model::access::{Method, PasswordHash, Policy, Principal, TenantName, UserName};
use quorate_model::ids::{ClusterId, TenantId};

use crate::backend::BackendKind;
use crate::error::Refusal;
use crate::login::{Login, Verdict};
use crate::password::{self, ScramKeys};
use crate::tenancy::check_active;

#[derive(PartialEq, Eq)]
pub struct Chain {
    steps: Vec<AuthMethod>,
    /// `None` allows anonymous clients until the first user is added to the listener's tenant.
    allow_anonymous: Option<bool>,
    is_protected: bool,
    tenant: Option<TenantName>,
}

/// What the chain comes to for one login. Only a backend can pass on after a slow step:
/// whether any other authenticator applies is evident from the login.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// These go first, in order, and `check` applies only if they all pass on.
    pub(crate) backends: Vec<BackendKind>,
    pub(crate) check: Check,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Check {
    Done(Verdict),
    /// Any of the hashes admits the user.
    Password(UserName, Vec<PasswordHash>),
    /// Computes another user's hashes and then denies, so that an unknown user takes as long to
    /// refuse as a known one.
    Decoy(Vec<PasswordHash>),
    /// The verdict applies if the password matches the hash. Both come from a backend.
    Fetched(PasswordHash, Verdict),
    Token,
}

impl Chain {
    /// `external` lists which of JWT, HTTP and PostgreSQL are configured.
    pub fn new(listener: &Listener, auth: &AuthConfig, external: &[AuthMethod]) -> Self {
        let tls = listener.tls.as_ref();
        let verifies_clients = tls.is_some_and(|tls| tls.verify != Verify::None);
        let mut steps = listener.common.authenticators.clone();
        let is_protected =
            verifies_clients || !steps.is_empty() || !external.is_empty() || auth.file.is_some();
        if steps.is_empty() {
            steps.extend(verifies_clients.then_some(AuthMethod::Certificate));
            steps.push(AuthMethod::Password);
            steps.extend_from_slice(external);
        }
        let tenant = listener.common.tenant.clone();
        let is_default = tenant
            .iter()
            .all(|name| name.as_str() == TenantName::DEFAULT);
        // An operator who opens the default tenant does not mean to open all others.
        let inherited = auth.allow_anonymous.filter(|allows| is_default || !allows);
        let explicit = listener.common.allow_anonymous.or(inherited);
        Self {
            steps,
            allow_anonymous: explicit.or(is_protected.then_some(false)),
            is_protected,
            tenant,
        }
    }

    /// Whether a key other than `allow_anonymous` asks for credentials.
    pub const fn is_protected(&self) -> bool {
        self.is_protected
    }

    pub(crate) fn has_step(&self, method: AuthMethod) -> bool {
        self.steps.contains(&method)
    }

    pub fn names_by_certificate(&self) -> bool {
        self.has_step(AuthMethod::Certificate)
    }

    pub(crate) fn has_steps_of(&self, other: &Self) -> bool {
        other.steps.iter().all(|step| self.has_step(*step))
    }

    pub(crate) fn bound_tenant(&self, policy: &Policy) -> Result<Option<TenantId>, Refusal> {
        let Some(name) = &self.tenant else {
            return Ok(None);
        };
        let tenants = policy.tenants();
        let tenant = tenants.id_of(name.as_str()).ok_or(Refusal::UnknownTenant)?;
        check_active(tenants, tenant).map(Some)
    }

    pub fn allows_anonymous(&self, policy: &Policy) -> bool {
        self.anonymous_tenant(policy).is_some()
    }

    /// The tenant that anonymous clients enter. `None` if they are refused.
    pub(crate) fn anonymous_tenant(&self, policy: &Policy) -> Option<TenantId> {
        let bound = self.bound_tenant(policy).ok()?;
        let tenant = bound.unwrap_or(TenantId::DEFAULT);
        let has_had_users = policy.settings_of(tenant).has_had_users;
        let is_allowed = self.allow_anonymous.unwrap_or(!has_had_users);
        is_allowed.then_some(tenant)
    }

    /// SCRAM skips the chain, so it would bypass a backend that can deny before `password`.
    pub(crate) fn offers_scram(&self, policy: &Policy) -> bool {
        let mut steps = self
            .steps
            .iter()
            .take_while(|step| !matches!(step, AuthMethod::Http | AuthMethod::Postgres));
        let may_have_users = match self.bound_tenant(policy) {
            Ok(Some(tenant)) => policy.settings_of(tenant).has_had_users,
            Ok(None) => policy.settings().has_had_users || policy.tenants().are_in_use(),
            Err(_) => false,
        };
        steps.any(|step| *step == AuthMethod::Password) && may_have_users
    }

    /// Keeps a certificate from naming a client through a backend on a listener that does
    /// not identify clients by certificate.
    pub(crate) fn drop_untrusted_name(&self, login: &mut Login) {
        if let Some(certificate) = &mut login.certificate
            && !self.steps.contains(&AuthMethod::Certificate)
        {
            certificate.name = None;
        }
    }

    /// `has_token` says whether the login carries something in the form of a JWT.
    pub(crate) fn plan(&self, login: &Login, has_token: bool, policy: &Policy) -> Plan {
        let mut backends = Vec::new();
        if self.admits_as_anonymous(login, policy) {
            let check = Check::Done(Ok(None));
            return Plan { backends, check };
        }
        let password = login.password.as_deref().unwrap_or_default();
        let has_secret = has_token || !password.is_empty();
        // Clients that share a certificate can be told apart by their passwords, and a wrong
        // password is not accepted silently.
        let defers_certificate = |rest: &[AuthMethod]| has_secret && can_check(rest, login, policy);
        let name = login.user_name.as_deref();
        let name = name.and_then(|name| login.tenancy.stored_user(name, policy));
        let could_match = password::check(password).is_ok();
        let mut decoy = None;
        let decisive = self
            .steps
            .iter()
            .enumerate()
            .find_map(|(index, step)| match step {
                AuthMethod::Certificate if defers_certificate(&self.steps[index + 1..]) => None,
                AuthMethod::Certificate => {
                    let name = login.certificate.as_ref()?.name.as_ref()?;
                    let name = name.moved_to(login.tenancy.tenant());
                    let method = Method::Certificate;
                    Some(Check::Done(Ok(Some(Box::new(Principal { name, method })))))
                }
                AuthMethod::Password => {
                    let name = name.as_ref()?;
                    match (policy.user(name), could_match) {
                        (Some(_), true) => {
                            let hashes = policy.passwords(name).cloned().collect();
                            Some(Check::Password(name.clone(), hashes))
                        }
                        (Some(_), false) => Some(Check::Done(Err(Refusal::WrongCredentials))),
                        (None, _) => {
                            if could_match {
                                decoy = decoy_hashes(name, login, policy);
                            }
                            None
                        }
                    }
                }
                AuthMethod::Jwt => has_token.then_some(Check::Token),
                AuthMethod::Http => {
                    backends.push(BackendKind::Http);
                    None
                }
                AuthMethod::Postgres => {
                    backends.extend(could_match.then_some(BackendKind::Postgres));
                    None
                }
            });
        let check = decisive.or_else(|| decoy.map(Check::Decoy));
        Plan {
            backends,
            check: check.unwrap_or_else(|| Check::Done(Err(login.denial()))),
        }
    }

    /// Credentials are ignored only while nothing could check them. A client with a certificate is
    /// never anonymous, even if the certificate has no usable name.
    fn admits_as_anonymous(&self, login: &Login, policy: &Policy) -> bool {
        let has_certificate = login.certificate.is_some() && self.names_by_certificate();
        // Many devices send empty fields. Only the HTTP backend could accept those.
        let has_credentials = if self.has_step(AuthMethod::Http) {
            login.has_credentials()
        } else {
            !login.is_blank()
        };
        let is_checkable = has_credentials && can_check(&self.steps, login, policy);
        let must_be_checked =
            has_certificate || is_checkable || login.is_meant_for_another_tenant();
        self.anonymous_tenant(policy) == Some(login.tenancy.tenant()) && !must_be_checked
    }
}

/// Whether any of `steps` could check the login's user name and password.
fn can_check(steps: &[AuthMethod], login: &Login, policy: &Policy) -> bool {
    let tenancy = &login.tenancy;
    steps.iter().any(|step| match step {
        AuthMethod::Certificate => false,
        AuthMethod::Password => {
            policy.settings_of(tenancy.tenant()).has_had_users
                || login.is_meant_for_another_tenant()
        }
        AuthMethod::Jwt | AuthMethod::Http | AuthMethod::Postgres => true,
    })
}

/// The hashes of the tenant's next user in name order. Unlike a fixed decoy, they cost what the
/// tenant's hashes cost, whichever scheme they were imported with.
fn decoy_hashes(name: &UserName, login: &Login, policy: &Policy) -> Option<Vec<PasswordHash>> {
    let first_from = |from: &str| policy.users_of(name.tenant(), from).next();
    if let Some((neighbour, _)) = first_from(name.as_str()).or_else(|| first_from("")) {
        return Some(policy.passwords(neighbour).cloned().collect());
    }
    if !login.is_meant_for_another_tenant() {
        return None;
    }
    // A quick refusal would tell which tenants exist and have users.
    Some(vec![ScramKeys::decoy(ClusterId::new(0), name).encode()])
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use AuthMethod::{Certificate, Http, Jwt, Password, Postgres};
    use quorate_conf::ListenerTls;

    use super::*;
    use crate::fixture::{ACME, BETA, PAUSED, policy_with, policy_with_tenants};
    use crate::tenancy::Tenancy;

    fn hash() -> PasswordHash {
        PasswordHash::new("opaque")
    }

    fn with_alice() -> Policy {
        policy_with(&[("alice", hash())])
    }

    fn chain(steps: &[AuthMethod], allow_anonymous: bool) -> Chain {
        Chain {
            steps: steps.to_vec(),
            allow_anonymous: Some(allow_anonymous),
            is_protected: true,
            tenant: None,
        }
    }

    fn name(text: &str) -> UserName {
        UserName::new(text).unwrap()
    }

    fn certified(certificate_name: &str, user: Option<&str>, password: Option<&str>) -> Login {
        Login {
            certificate: Some(crate::login::Certificate {
                name: UserName::new(certificate_name).ok(),
                common_name: None,
                subject: None,
            }),
            ..Login::sample(user, password)
        }
    }

    #[test]
    fn auto_allows_anonymous_clients_only_while_nothing_protects_the_listener() {
        let allows = |listener: &Listener, auth: &AuthConfig, external: &[AuthMethod]| {
            let chain = Chain::new(listener, auth, external);
            [Policy::default(), with_alice()].map(|policy| chain.allows_anonymous(&policy))
        };
        let plain = Listener::default();
        let mut auth = AuthConfig::default();
        let mut named = Listener::default();
        named.common.authenticators = vec![Password];
        let verifying = Listener {
            tls: Some(ListenerTls {
                verify: Verify::Optional,
                ..ListenerTls::default()
            }),
            ..Listener::default()
        };
        assert_eq!(allows(&plain, &auth, &[]), [true, false]);
        assert_eq!(allows(&plain, &auth, &[Jwt]), [false; 2]);
        assert_eq!(allows(&named, &auth, &[]), [false; 2]);
        assert_eq!(allows(&verifying, &auth, &[]), [false; 2]);
        auth.file = Some("access.toml".into());
        assert_eq!(allows(&plain, &auth, &[]), [false; 2]);
        auth.allow_anonymous = Some(true);
        assert_eq!(allows(&named, &auth, &[Http]), [true; 2]);
        named.common.allow_anonymous = Some(false);
        assert_eq!(allows(&named, &auth, &[]), [false; 2]);
        let default = Chain::new(&verifying, &auth, &[Jwt, Http]);
        assert_eq!(default.steps, [Certificate, Password, Jwt, Http]);
    }

    #[test]
    fn credentials_are_ignored_only_while_nothing_could_check_them() {
        let open = chain(&[Password], true);
        let login = Login::sample(Some("a"), Some("b"));
        let check = |login: &Login, policy: &Policy| open.plan(login, false, policy).check;
        assert_eq!(check(&login, &Policy::default()), Check::Done(Ok(None)));
        assert_eq!(check(&login, &with_alice()), Check::Decoy(vec![hash()]));
        let anonymous = Login::sample(None, None);
        assert_eq!(check(&anonymous, &with_alice()), Check::Done(Ok(None)));
        // Known and unknown users are refused alike.
        for user in ["alice", "zoe"] {
            let refused = Check::Done(Err(Refusal::WrongCredentials));
            assert_eq!(
                check(&Login::sample(Some(user), None), &with_alice()),
                refused
            );
        }
    }

    #[test]
    fn empty_credentials_are_anonymous_unless_a_backend_could_accept_them() {
        let is_anonymous = |chain: Chain, password: Option<&str>| {
            let plan = chain.plan(&Login::sample(Some(""), password), false, &with_alice());
            plan.check == Check::Done(Ok(None))
        };
        for password in [None, Some("")] {
            assert!(is_anonymous(chain(&[Password], true), password));
            assert!(!is_anonymous(chain(&[Password], false), password));
            assert!(!is_anonymous(chain(&[Password, Http], true), password));
        }
        assert!(!is_anonymous(chain(&[Password], true), Some("pencil")));
    }

    fn chain_of_tenant(tenant: &str, allow_anonymous: Option<bool>) -> Chain {
        let mut listener = Listener::default();
        listener.common.tenant = Some(TenantName::new(tenant).unwrap());
        let auth = AuthConfig {
            allow_anonymous,
            ..AuthConfig::default()
        };
        Chain::new(&listener, &auth, &[])
    }

    #[test]
    fn listener_of_a_tenant_is_open_until_that_tenant_has_users() {
        let users = [(ACME, "alice", hash()), (TenantId::DEFAULT, "bob", hash())];
        let policy = policy_with_tenants(&users);
        for (tenant, allow_anonymous, expected) in [
            ("beta", None, Some(BETA)),
            ("beta", Some(false), None),
            ("acme", None, None),
            ("acme", Some(true), None),
            ("default", Some(true), Some(TenantId::DEFAULT)),
            ("paused", Some(true), None),
            ("gone", Some(true), None),
        ] {
            let chain = chain_of_tenant(tenant, allow_anonymous);
            assert_eq!(chain.anonymous_tenant(&policy), expected, "{tenant}");
        }
        let bound = |tenant: &str| chain_of_tenant(tenant, None).bound_tenant(&policy);
        assert_eq!(bound("paused"), Err(Refusal::TenantSuspended(PAUSED)));
        assert_eq!(bound("gone"), Err(Refusal::UnknownTenant));
    }

    #[test]
    fn open_default_tenant_does_not_admit_the_logins_of_others() {
        let policy = policy_with_tenants(&[(ACME, "alice", hash())]);
        let open = Chain::new(&Listener::default(), &AuthConfig::default(), &[]);
        let check = |user: &str, password: Option<&str>| {
            let mut login = Login::sample(Some(user), password);
            login.tenancy = Tenancy::new(None, &policy);
            open.plan(&login, false, &policy).check
        };
        assert_eq!(check("alice", Some("pencil")), Check::Done(Ok(None)));
        assert_eq!(check("00:1b:44", None), Check::Done(Ok(None)));
        let alice = Check::Password(name("alice").moved_to(ACME), vec![hash()]);
        assert_eq!(check("acme:alice", Some("pencil")), alice);
        let neighbour = Check::Decoy(vec![hash()]);
        assert_eq!(check("acme:zoe", Some("pencil")), neighbour);
        for user in ["beta:alice", "gone:alice"] {
            assert_matches!(check(user, Some("pencil")), Check::Decoy(_));
        }
        let refused = Check::Done(Err(Refusal::WrongCredentials));
        assert_eq!(check("beta:alice", None), refused);

        let login = Login::sample(Some("gone:alice"), Some("pencil"));
        let without_tenants = open.plan(&login, false, &Policy::default());
        assert_eq!(without_tenants.check, Check::Done(Ok(None)));
    }

    #[test]
    fn certificate_of_a_tenant_admits_to_no_other() {
        let policy = policy_with_tenants(&[(BETA, "bob", hash())]);
        let check = |steps: &[AuthMethod], user: Option<&str>, password: Option<&str>| {
            let mut login = certified("sensor", user, password);
            login.tenancy = Tenancy::new(Some(ACME), &policy);
            chain(steps, true).plan(&login, false, &policy).check
        };
        let sensor = Principal {
            name: name("sensor").moved_to(ACME),
            method: Method::Certificate,
        };
        let both = [Certificate, Password];
        let admitted = Check::Done(Ok(Some(Box::new(sensor))));
        assert_eq!(check(&both, None, None), admitted);
        let conflicting = check(&both, Some("beta:bob"), Some("pencil"));
        assert_matches!(conflicting, Check::Decoy(_));
        let refused = Check::Done(Err(Refusal::MissingCredentials));
        assert_eq!(check(&[Password], None, None), refused);
    }

    #[test]
    fn scram_does_not_bypass_an_earlier_backend() {
        let offers = |steps: &[AuthMethod]| chain(steps, false).offers_scram(&with_alice());
        assert!(offers(&[Certificate, Password, Http]));
        assert!(!offers(&[Http, Password]));
        assert!(!offers(&[Postgres, Password]));
        assert!(!offers(&[Jwt]));
    }

    #[test]
    fn database_is_asked_in_its_turn_if_there_is_a_password() {
        let backends = |steps: &[AuthMethod], user: &str, password: Option<&str>| {
            let login = Login::sample(Some(user), password);
            let plan = chain(steps, true).plan(&login, false, &with_alice());
            plan.backends
        };
        let steps = [Password, Postgres, Http];
        let both = [BackendKind::Postgres, BackendKind::Http];
        assert_eq!(backends(&steps, "zoe", Some("pencil")), both);
        assert_eq!(backends(&steps, "zoe", None), [BackendKind::Http]);
        assert_eq!(backends(&steps, "alice", Some("pencil")), []);
    }

    #[test]
    fn certificate_has_a_name_only_where_the_chain_lists_it() {
        let kept_name = |steps: &[AuthMethod]| {
            let mut login = certified("sensor", None, None);
            chain(steps, false).drop_untrusted_name(&mut login);
            login.certificate.unwrap().name
        };
        assert_eq!(kept_name(&[Http, Certificate]), Some(name("sensor")));
        assert_eq!(kept_name(&[Password, Http]), None);
    }

    #[test]
    fn unknown_user_passes_on_but_known_user_does_not() {
        let plan = |steps: &[AuthMethod], user: &str, has_token: bool| {
            let login = Login::sample(Some(user), Some("secret"));
            let plan = chain(steps, false).plan(&login, has_token, &with_alice());
            (plan.backends == [BackendKind::Http], plan.check)
        };
        let all = [Password, Jwt, Http];
        let alice = || Check::Password(name("alice"), vec![hash()]);
        assert_eq!(plan(&all, "alice", true), (false, alice()));
        assert_eq!(plan(&all, "zoe", true), (false, Check::Token));
        assert_eq!(plan(&all, "zoe", false), (true, Check::Decoy(vec![hash()])));
        assert_eq!(plan(&[Http, Password], "alice", false), (true, alice()));
        let refused = Check::Done(Err(Refusal::WrongCredentials));
        assert_eq!(plan(&[Jwt], "alice", false), (false, refused));
    }

    #[test]
    fn certificate_names_the_client_unless_a_password_can_be_checked() {
        let check = |steps: &[AuthMethod], login: &Login| {
            chain(steps, true).plan(login, false, &with_alice()).check
        };
        let sensor = || {
            let name = name("sensor");
            let method = Method::Certificate;
            Check::Done(Ok(Some(Box::new(Principal { name, method }))))
        };
        let both = [Certificate, Password];
        assert_eq!(check(&both, &certified("sensor", None, None)), sensor());
        let claims_alice = certified("sensor", Some("alice"), None);
        assert_eq!(check(&both, &claims_alice), sensor());
        let with_password = certified("sensor", Some("alice"), Some("pencil"));
        let alice = Check::Password(name("alice"), vec![hash()]);
        assert_eq!(check(&both, &with_password), alice);
        assert_eq!(check(&[Certificate], &with_password), sensor());

        let refused = || Check::Done(Err(Refusal::MissingCredentials));
        assert_eq!(check(&both, &certified("", None, None)), refused());
        let strict = chain(&[Password], false);
        let login = certified("sensor", None, None);
        assert_eq!(strict.plan(&login, false, &with_alice()).check, refused());
    }
}
