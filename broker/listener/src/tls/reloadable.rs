//! A listener's TLS configuration, which can be reloaded from its files while the listener runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

use parking_lot::{Mutex, RwLock};
use quorate_conf::ListenerTls;
use quorate_model::ids::Timestamp;
use ring::hmac;
use rustls::ServerConfig;
use rustls::time_provider::TimeProvider;
use rustls_pki_types::{CertificateDer, UnixTime};

use super::authorities::Authorities;
use super::client_names::{ClientNames, ClientPath};
use super::error::CertificateError;
use super::expiry::Expiry;
use super::load::{LoadedTls, load};
use super::revocation::Revocations;

#[derive(Debug)]
pub struct ReloadableTls {
    /// Whether the listener speaks WebSocket, and so also offers HTTP/1.1 in ALPN.
    has_websocket: bool,
    /// Decides whether a client's certificate has expired.
    clock: Arc<dyn TimeProvider>,
    /// The rustls configuration built from the listener's settings and the contents of its files.
    current: Mutex<Arc<ServerConfig>>,
    secret: Mutex<Arc<hmac::Key>>,
    authorities: Mutex<Arc<Authorities>>,
    requires_certificate: AtomicBool,
    /// How often `authorities` have lost a CA. Wraps around.
    ca_removals: AtomicU16,
    /// How often they have lost or gained one. Wraps around.
    ca_changes: AtomicU16,
    revocations: Arc<RwLock<Revocations>>,
    expiries: Mutex<Vec<(&'static str, Expiry)>>,
}

impl ReloadableTls {
    pub(crate) fn load(
        config: &ListenerTls,
        has_websocket: bool,
        clock: Arc<dyn TimeProvider>,
    ) -> Result<Self, CertificateError> {
        let revocations = Arc::new(RwLock::new(Revocations::default()));
        let loaded = load(config, has_websocket, &revocations, &clock)?;
        *revocations.write() = loaded.revocations;
        Ok(Self {
            has_websocket,
            clock,
            current: Mutex::new(loaded.server),
            secret: Mutex::new(loaded.secret),
            authorities: Mutex::new(loaded.authorities),
            requires_certificate: AtomicBool::new(loaded.requires_certificate),
            ca_removals: AtomicU16::new(0),
            ca_changes: AtomicU16::new(0),
            revocations,
            expiries: Mutex::new(loaded.expiries),
        })
    }

    /// The configuration for new connections. Existing connections keep the one they started with.
    pub fn current(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.lock())
    }

    /// A secret that depends only on the private key and on `purpose`.
    pub(crate) fn derive_secret(&self, purpose: &str) -> [u8; 32] {
        let key = Arc::clone(&self.secret.lock());
        let mut secret = [0; 32];
        secret.copy_from_slice(hmac::sign(&key, purpose.as_bytes()).as_ref());
        secret
    }

    /// Reads the files of `config`. The result takes effect only when passed to [`Self::replace`],
    /// so the caller can check the files of all listeners before it changes any listener.
    pub fn load_from_files(&self, config: &ListenerTls) -> Result<LoadedTls, CertificateError> {
        load(config, self.has_websocket, &self.revocations, &self.clock)
    }

    /// For when [`Self::load_from_files`] fails. If only the revocation lists are unusable and a CA
    /// has been removed, returns the other files with the lists in force. Removing a CA makes its
    /// list unusable, which must not keep that CA trusted.
    pub fn load_ca_removal(&self, config: &ListenerTls) -> Option<LoadedTls> {
        let without_lists = ListenerTls {
            crl: None,
            ..config.clone()
        };
        let mut loaded = self.load_from_files(&without_lists).ok()?;
        if !self.would_lose_ca(&loaded) {
            return None;
        }
        loaded.revocations = Revocations::clone(&self.revocations.read());
        let of_lists = self.expiries().into_iter().filter(|(key, _)| *key == "crl");
        loaded.expiries.extend(of_lists);
        Some(loaded)
    }

    pub fn would_lose_ca(&self, loaded: &LoadedTls) -> bool {
        !loaded.authorities.include(&self.authorities.lock())
    }

    /// Returns whether the revocations or the CAs have changed, or a certificate has become
    /// required, so that connected clients must be checked.
    pub fn replace(&self, loaded: LoadedTls) -> bool {
        let has_lost_ca = self.would_lose_ca(&loaded);
        let has_gained_ca = !self.authorities.lock().include(&loaded.authorities);
        let has_changed = *self.revocations.read() != loaded.revocations;
        *self.revocations.write() = loaded.revocations;
        *self.authorities.lock() = loaded.authorities;
        let is_required = loaded.requires_certificate;
        let was_required = self
            .requires_certificate
            .swap(is_required, Ordering::AcqRel);
        *self.current.lock() = loaded.server;
        *self.secret.lock() = loaded.secret;
        // Last, so that whoever reads the new count then gets the new configuration.
        if has_lost_ca {
            self.ca_removals.fetch_add(1, Ordering::Release);
        }
        if has_lost_ca || has_gained_ca {
            self.ca_changes.fetch_add(1, Ordering::Release);
        }
        *self.expiries.lock() = loaded.expiries;
        let is_stricter = is_required && !was_required;
        has_changed || has_lost_ca || has_gained_ca || is_stricter
    }

    pub fn requires_certificate(&self) -> bool {
        self.requires_certificate.load(Ordering::Acquire)
    }

    /// When this changes, the certificates that were accepted before must be verified again.
    pub fn ca_removals(&self) -> u16 {
        self.ca_removals.load(Ordering::Acquire)
    }

    /// When this changes, so may the result of [`Self::expiry_of`].
    pub fn ca_changes(&self) -> u16 {
        self.ca_changes.load(Ordering::Acquire)
    }

    /// Whether the lists in force revoke the client's certificate or one of its intermediates.
    pub fn is_revoked(&self, client: &ClientNames) -> bool {
        self.revocations.read().contains_any(&client.chain)
    }

    /// Records in `client` all that its login needs to know of `chain`, which a handshake has just
    /// accepted. rustls does not report the path, so this verifies the chain again, normally from
    /// the results that the handshake has left in the cache.
    pub(crate) fn record_path(&self, client: &mut ClientNames, chain: &[CertificateDer<'static>]) {
        // Read first, so that a change from now on leaves the expiry outdated.
        client.ca_changes = self.ca_changes();
        client.path = self.find_path(chain);
        client.chain_expires = self.expiry_of(client, Some(chain));
    }

    /// The key hashes of the CAs above the certificate of a client, from the root down. `None` if
    /// its chain has expired since the handshake, or if the path found then does not end at a CA in
    /// force. This verifies no signature.
    pub fn authorities_of<'a>(&self, client: &'a ClientNames) -> Option<&'a [[u8; 32]]> {
        let path = client.path.as_ref()?;
        let now = Timestamp::new(self.now()?.as_secs().saturating_mul(1_000));
        let has_expired = client.chain_expires.is_some_and(|expires| expires <= now);
        let is_trusted = !has_expired && self.authorities.lock().has_anchor_of(path);
        is_trusted.then_some(&*path.key_hashes)
    }

    /// Whether the client has any path to the CAs in force. `chain` is what it has sent over TCP.
    /// This verifies signatures.
    pub fn accepts(&self, client: &ClientNames, chain: Option<&[CertificateDer<'static>]>) -> bool {
        let chain = chain.unwrap_or(&client.quic_certificates);
        self.find_path(chain).is_some()
    }

    fn find_path(&self, chain: &[CertificateDer<'static>]) -> Option<ClientPath> {
        let (end_entity, intermediates) = chain.split_first()?;
        let now = self.now()?;
        let authorities = Arc::clone(&self.authorities.lock());
        authorities.verify(end_entity, intermediates, now).ok()
    }

    /// From when the CAs in force will refuse the client. `chain` is what it has sent over TCP.
    /// This verifies signatures only if a sent CA expires before the client's certificate.
    pub fn expiry_of(
        &self,
        client: &ClientNames,
        chain: Option<&[CertificateDer<'static>]>,
    ) -> Option<Timestamp> {
        let expires = client.expires?;
        let Some(ca_expires) = client.early_ca_expiry() else {
            return Some(expires);
        };
        let chain = chain.unwrap_or(&client.quic_certificates);
        let authorities = Arc::clone(&self.authorities.lock());
        Some(authorities.valid_until(chain, ca_expires, expires))
    }

    pub(crate) fn now(&self) -> Option<UnixTime> {
        self.clock.current_time()
    }

    /// What expires first in each file in force, by its key: `cert`, `client_ca` or `crl`.
    pub fn expiries(&self) -> Vec<(&'static str, Expiry)> {
        self.expiries.lock().clone()
    }
}
