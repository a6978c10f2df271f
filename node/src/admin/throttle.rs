//! Limits password guessing, per network and per account, the rate of successful logins, the
//! requests that logins cause to an OpenID Connect provider, and the audit entries of replicants.
//! Time is an argument.
//!
//! An attempt is charged before the password is checked, so that concurrent attempts cannot exceed
//! a limit, and is refunded unless the password was wrong. An account recovers faster than a
//! network, so one network cannot exhaust it. Many networks can, but the account's limit does not
//! apply to those from which the operator has logged in before.
//!
//! A replicant can claim any address, and so fill the table of networks. Only the limits of accounts
//! and of known logins hold against that, so a flood must not displace their entries.
//!
//! Nor may a flood leave no room for another account, and unknown names must look like existing
//! ones. The table of accounts therefore forgets only those that have recovered. An account stays
//! charged only for a password that was hashed, so the rate of hashing bounds that table: it has at
//! most as many debtors as there are hashes in nine seconds, and grows to twice that number.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use quorate_model::access::UserName;
use quorate_model::ids::{NodeId, TenantId};

const NETWORK_BURST: u32 = 10;
const NETWORK_INTERVAL: Duration = Duration::from_secs(10);
const ACCOUNT_BURST: u32 = 30;
const ACCOUNT_INTERVAL: Duration = Duration::from_secs(2);

/// Successful logins. Each limit is well below the next, so that one network cannot exhaust that of
/// its account, nor one account that of its tenant.
const SUCCESS_NETWORK_BURST: u32 = 100;
const SUCCESS_NETWORK_INTERVAL: Duration = Duration::from_millis(500);
const SUCCESS_ACCOUNT_BURST: u32 = 300;
const SUCCESS_ACCOUNT_INTERVAL: Duration = Duration::from_millis(200);
const SUCCESS_TENANT_BURST: u32 = 500;
const SUCCESS_TENANT_INTERVAL: Duration = Duration::from_millis(50);

/// Codes cannot be guessed, so these limits only protect the provider.
const EXCHANGE_NETWORK_BURST: u32 = 20;
const EXCHANGE_NETWORK_INTERVAL: Duration = Duration::from_millis(500);
const EXCHANGE_TOTAL_BURST: u32 = 60;
const EXCHANGE_TOTAL_INTERVAL: Duration = Duration::from_millis(100);

/// At this rate, a replicant takes over four months to fill the audit log through three cores.
const AUDIT_BURST: u32 = 100;
const AUDIT_INTERVAL: Duration = Duration::from_hours(1);

/// A full table forgets the entry that is closest to recovery. That of accounts grows instead.
const MAX_TRACKED: usize = 4_096;
/// The oldest successful login is forgotten first.
const MAX_KNOWN_LOGINS: usize = 1_024;

/// The account, and the network (`None` for a Unix socket) from which it is tried.
pub(super) type Attempt = (UserName, Option<IpAddr>);

pub(super) struct Throttle {
    networks: Buckets<Option<IpAddr>>,
    accounts: Buckets<UserName>,
    /// The size of `accounts` at which its recovered entries are removed.
    prune_accounts_at: usize,
    known_logins: VecDeque<Attempt>,
    /// Charged instead of `accounts` for the attempts that are in `known_logins`.
    known_attempts: Buckets<Attempt>,
}

impl Throttle {
    pub(super) const fn new() -> Self {
        Self {
            networks: Buckets::new(NETWORK_BURST, NETWORK_INTERVAL),
            accounts: Buckets::new(ACCOUNT_BURST, ACCOUNT_INTERVAL),
            prune_accounts_at: MAX_TRACKED,
            known_logins: VecDeque::new(),
            known_attempts: Buckets::new(NETWORK_BURST, NETWORK_INTERVAL),
        }
    }

    /// Whether this account has logged in from this network before.
    pub(super) fn is_known(&self, attempt: &Attempt) -> bool {
        self.known_logins.contains(attempt)
    }

    /// Charges the attempt, or returns how long the caller must wait.
    pub(super) fn charge(&mut self, attempt: &Attempt, now: Instant) -> Result<(), Duration> {
        let (account, network) = attempt;
        let is_known = self.is_known(attempt);
        let mut wait = self.networks.wait(network, now);
        if is_known {
            wait = wait.max(self.known_attempts.wait(attempt, now));
        } else {
            wait = wait.max(self.accounts.wait(account, now));
        }
        if !wait.is_zero() {
            return Err(wait);
        }
        self.networks.charge(network, now);
        if is_known {
            self.known_attempts.charge(attempt, now);
        } else {
            self.charge_account(account, now);
        }
        Ok(())
    }

    fn charge_account(&mut self, account: &UserName, now: Instant) {
        let full_at = &mut self.accounts.full_at;
        if full_at.len() >= self.prune_accounts_at {
            full_at.retain(|_, at| *at > now);
            self.prune_accounts_at = MAX_TRACKED.max(2 * full_at.len());
        }
        self.accounts.add_debt(account, now);
    }

    fn refund(&mut self, attempt: &Attempt, now: Instant) {
        self.refund_network(attempt, now);
        self.refund_account(attempt, now);
    }

    pub(super) fn refund_network(&mut self, attempt: &Attempt, now: Instant) {
        let (_, network) = attempt;
        self.networks.refund(network, now);
    }

    pub(super) fn refund_account(&mut self, attempt: &Attempt, now: Instant) {
        let (account, _) = attempt;
        if self.is_known(attempt) {
            self.known_attempts.refund(attempt, now);
        } else {
            self.accounts.refund(account, now);
        }
    }

    pub(super) fn record_success(&mut self, attempt: &Attempt, now: Instant) {
        self.refund(attempt, now);
        self.known_logins.retain(|known| known != attempt);
        self.known_logins.push_front(attempt.clone());
        self.known_logins.truncate(MAX_KNOWN_LOGINS);
    }
}

/// Limits successful logins, each of which is a Raft entry. Only a correct password is charged, so
/// nobody without one can use up a limit.
pub(super) struct SuccessThrottle {
    networks: Buckets<Attempt>,
    accounts: Buckets<UserName>,
    /// A tenant can add accounts by itself. The cluster's operators have no common limit.
    tenants: Buckets<TenantId>,
}

impl SuccessThrottle {
    pub(super) const fn new() -> Self {
        Self {
            networks: Buckets::new(SUCCESS_NETWORK_BURST, SUCCESS_NETWORK_INTERVAL),
            accounts: Buckets::new(SUCCESS_ACCOUNT_BURST, SUCCESS_ACCOUNT_INTERVAL),
            tenants: Buckets::new(SUCCESS_TENANT_BURST, SUCCESS_TENANT_INTERVAL),
        }
    }

    /// Returns how long the caller must wait, if [`Self::charge`] would refuse it.
    pub(super) fn check(&self, attempt: &Attempt, now: Instant) -> Result<(), Duration> {
        let (account, _) = attempt;
        let wait = self.networks.wait(attempt, now);
        let wait = wait.max(self.accounts.wait(account, now));
        let wait = wait.max(self.tenants.wait(&account.tenant(), now));
        if wait.is_zero() { Ok(()) } else { Err(wait) }
    }

    /// Charges a login, or returns how long the caller must wait.
    pub(super) fn charge(&mut self, attempt: &Attempt, now: Instant) -> Result<(), Duration> {
        self.check(attempt, now)?;
        let (account, _) = attempt;
        self.networks.charge(attempt, now);
        self.accounts.charge(account, now);
        let tenant = account.tenant();
        if !tenant.is_default() {
            self.tenants.charge(&tenant, now);
        }
        Ok(())
    }
}

/// Limits the authorisation codes that a core sends to the provider. One network cannot exhaust the
/// total.
pub(super) struct ExchangeThrottle {
    networks: Buckets<Option<IpAddr>>,
    total: Buckets<()>,
}

impl Default for ExchangeThrottle {
    fn default() -> Self {
        Self {
            networks: Buckets::new(EXCHANGE_NETWORK_BURST, EXCHANGE_NETWORK_INTERVAL),
            total: Buckets::new(EXCHANGE_TOTAL_BURST, EXCHANGE_TOTAL_INTERVAL),
        }
    }
}

impl ExchangeThrottle {
    /// Charges an exchange, or returns how long the caller must wait.
    pub(super) fn charge(&mut self, network: Option<IpAddr>, now: Instant) -> Result<(), Duration> {
        let wait = self.networks.wait(&network, now);
        let wait = wait.max(self.total.wait(&(), now));
        if !wait.is_zero() {
            return Err(wait);
        }
        self.networks.charge(&network, now);
        self.total.charge(&(), now);
        Ok(())
    }
}

/// Limits the drains and reloads that a core audits for each replicant. It cannot verify them, and
/// they displace the entries of real changes.
pub(super) struct AuditThrottle(Buckets<NodeId>);

impl Default for AuditThrottle {
    fn default() -> Self {
        Self(Buckets::new(AUDIT_BURST, AUDIT_INTERVAL))
    }
}

impl AuditThrottle {
    /// Charges an entry, or returns how long the replicant must wait.
    pub(super) fn charge(&mut self, replicant: NodeId, now: Instant) -> Result<(), Duration> {
        let wait = self.0.wait(&replicant, now);
        if !wait.is_zero() {
            return Err(wait);
        }
        self.0.charge(&replicant, now);
        Ok(())
    }
}

/// Token buckets, each stored as the time at which it will be full again.
struct Buckets<K> {
    burst: u32,
    interval: Duration,
    full_at: BTreeMap<K, Instant>,
}

impl<K: Ord + Clone> Buckets<K> {
    const fn new(burst: u32, interval: Duration) -> Self {
        Self {
            burst,
            interval,
            full_at: BTreeMap::new(),
        }
    }

    fn debt(&self, key: &K, now: Instant) -> Duration {
        let full_at = self.full_at.get(key);
        full_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(now))
    }

    fn wait(&self, key: &K, now: Instant) -> Duration {
        let allowance = self.interval * (self.burst - 1);
        self.debt(key, now).saturating_sub(allowance)
    }

    fn charge(&mut self, key: &K, now: Instant) {
        if self.full_at.len() >= MAX_TRACKED && !self.full_at.contains_key(key) {
            let fullest = self.full_at.iter().min_by_key(|(_, at)| **at);
            if let Some(fullest) = fullest.map(|(key, _)| key.clone()) {
                self.full_at.remove(&fullest);
            }
        }
        self.add_debt(key, now);
    }

    fn add_debt(&mut self, key: &K, now: Instant) {
        let debt = (self.debt(key, now) + self.interval).min(self.interval * self.burst);
        self.full_at.insert(key.clone(), now + debt);
    }

    fn refund(&mut self, key: &K, now: Instant) {
        let debt = self.debt(key, now).saturating_sub(self.interval);
        if debt.is_zero() {
            self.full_at.remove(key);
        } else {
            self.full_at.insert(key.clone(), now + debt);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn attempt(name: &str, host: u32) -> Attempt {
        let address = Ipv4Addr::from_bits(host).into();
        (UserName::new(name).unwrap(), Some(address))
    }

    #[test]
    fn flood_of_audit_entries_costs_only_its_replicant() {
        let mut throttle = AuditThrottle::default();
        let start = Instant::now();
        let flooder = NodeId::new(1);
        let accepted = (0..10_000).filter(|_| throttle.charge(flooder, start).is_ok());
        assert_eq!(accepted.count(), AUDIT_BURST as usize);
        assert_eq!(throttle.charge(NodeId::new(2), start), Ok(()));
        assert_eq!(throttle.charge(flooder, start + AUDIT_INTERVAL), Ok(()));
        assert!(throttle.charge(flooder, start + AUDIT_INTERVAL).is_err());
    }

    #[test]
    fn one_network_is_throttled_without_locking_the_account() {
        let mut throttle = Throttle::new();
        let start = Instant::now();
        let mut guesses = 0;
        for second in 0..=600 {
            let now = start + Duration::from_secs(second);
            while throttle.charge(&attempt("alice", 1), now).is_ok() {
                guesses += 1;
            }
            assert_eq!(throttle.charge(&attempt("alice", 2), now), Ok(()));
            throttle.refund(&attempt("alice", 2), now);
        }
        assert_eq!(guesses, NETWORK_BURST + 60);
    }

    #[test]
    fn distributed_guessing_spares_known_networks() {
        let mut throttle = Throttle::new();
        let now = Instant::now();
        throttle.record_success(&attempt("alice", 0), now);
        for host in 1..=ACCOUNT_BURST {
            assert_eq!(throttle.charge(&attempt("alice", host), now), Ok(()));
        }
        let stranger = attempt("alice", 99);
        assert_eq!(throttle.charge(&stranger, now), Err(ACCOUNT_INTERVAL));
        assert_eq!(throttle.charge(&attempt("alice", 0), now), Ok(()));
        assert_eq!(throttle.charge(&stranger, now + ACCOUNT_INTERVAL), Ok(()));
    }

    /// Logs in until that is refused, and returns how often it has succeeded.
    fn churn(throttle: &mut SuccessThrottle, attempt: &Attempt, now: Instant) -> u32 {
        let admitted = (0..1_000).filter(|_| throttle.charge(attempt, now).is_ok());
        admitted.count() as u32
    }

    #[test]
    fn login_loop_is_limited_without_locking_its_account() {
        let mut throttle = SuccessThrottle::new();
        let start = Instant::now();
        let mut logins = 0;
        for second in 0..=600 {
            let now = start + Duration::from_secs(second);
            logins += churn(&mut throttle, &attempt("alice", 1), now);
            assert_eq!(throttle.charge(&attempt("alice", 2), now), Ok(()));
        }
        assert_eq!(logins, SUCCESS_NETWORK_BURST + 1_200);
    }

    #[test]
    fn logins_are_limited_per_account_and_per_tenant() {
        let mut throttle = SuccessThrottle::new();
        let now = Instant::now();
        let mut from_many_networks = |tenant: u32, name: &str| {
            let account = UserName::in_tenant(TenantId::new(tenant), name).unwrap();
            let mut logins = 0;
            for host in 0..10 {
                let (_, network) = attempt(name, host);
                logins += churn(&mut throttle, &(account.clone(), network), now);
            }
            logins
        };
        let rest = SUCCESS_TENANT_BURST - SUCCESS_ACCOUNT_BURST;
        assert_eq!(from_many_networks(1, "alice"), SUCCESS_ACCOUNT_BURST);
        assert_eq!(from_many_networks(1, "bob"), rest);
        assert_eq!(from_many_networks(2, "alice"), SUCCESS_ACCOUNT_BURST);
        assert_eq!(from_many_networks(0, "alice"), SUCCESS_ACCOUNT_BURST);
        assert_eq!(from_many_networks(0, "bob"), SUCCESS_ACCOUNT_BURST);
    }

    #[test]
    fn exchanges_are_limited_in_total_but_one_network_leaves_room() {
        let mut throttle = ExchangeThrottle::default();
        let network = |host| Some(IpAddr::from(Ipv4Addr::from_bits(host)));
        let start = Instant::now();
        for second in 0..60 {
            let now = start + Duration::from_secs(second);
            while throttle.charge(network(1), now).is_ok() {}
            assert_eq!(throttle.charge(network(2), now), Ok(()));
        }
        let later = start + Duration::from_secs(600);
        let admitted = (0..1_000).filter(|host| throttle.charge(network(*host), later).is_ok());
        assert_eq!(admitted.count(), EXCHANGE_TOTAL_BURST as usize);
    }

    /// The guesses of alice's password that are admitted at one instant, while other attempts keep
    /// both tables full of entries that are further from recovery than a single guess.
    fn guesses_during_flood(mut throttle: Throttle, host_of_guess: fn(u32) -> u32) -> u32 {
        let now = Instant::now();
        for host in 1..MAX_TRACKED as u32 {
            let other = attempt(&host.to_string(), host);
            assert_eq!(throttle.charge(&other, now), Ok(()));
            assert_eq!(throttle.charge(&other, now), Ok(()));
        }
        let mut guesses = 0;
        for round in 1..100 {
            let guess = attempt("alice", host_of_guess(round));
            guesses += u32::from(throttle.charge(&guess, now).is_ok());
            let new_account = attempt(&format!("new{round}"), 20_000 + round);
            assert_eq!(throttle.charge(&new_account, now), Ok(()));
            let new_network = attempt(&round.to_string(), 30_000 + round);
            assert_eq!(throttle.charge(&new_network, now), Ok(()));
        }
        assert!(throttle.accounts.full_at.len() > MAX_TRACKED);
        guesses
    }

    #[test]
    fn flood_does_not_reset_the_limit_of_an_account() {
        let guesses = guesses_during_flood(Throttle::new(), |round| 10_000 + round);
        assert_eq!(guesses, ACCOUNT_BURST);
    }

    #[test]
    fn flood_does_not_reset_the_limit_of_a_known_login() {
        let mut throttle = Throttle::new();
        throttle.record_success(&attempt("alice", 0), Instant::now());
        assert_eq!(guesses_during_flood(throttle, |_| 0), NETWORK_BURST);
    }

    #[test]
    fn full_table_keeps_throttled_entries() {
        let mut throttle = Throttle::new();
        let now = Instant::now();
        while throttle.charge(&attempt("alice", 0), now).is_ok() {}
        for host in 1..MAX_TRACKED as u32 + 10 {
            let other = attempt(&(host % 1_000).to_string(), host);
            assert_eq!(throttle.charge(&other, now), Ok(()));
        }
        assert_eq!(throttle.networks.full_at.len(), MAX_TRACKED);
        assert!(throttle.charge(&attempt("alice", 0), now).is_err());
    }

    #[test]
    fn recovered_accounts_are_forgotten() {
        let mut throttle = Throttle::new();
        let now = Instant::now();
        for host in 1..=MAX_TRACKED as u32 {
            let other = attempt(&host.to_string(), host);
            assert_eq!(throttle.charge(&other, now), Ok(()));
        }
        let later = now + ACCOUNT_INTERVAL;
        assert_eq!(throttle.charge(&attempt("alice", 0), later), Ok(()));
        assert_eq!(throttle.accounts.full_at.len(), 1);
    }

    #[test]
    fn flood_of_names_leaves_room_for_another_account() {
        let mut throttle = Throttle::new();
        let now = Instant::now();
        for host in 1..=MAX_TRACKED as u32 {
            let other = attempt(&host.to_string(), host);
            assert_eq!(throttle.charge(&other, now), Ok(()));
        }
        assert_eq!(throttle.charge(&attempt("alice", 0), now), Ok(()));
    }
}
