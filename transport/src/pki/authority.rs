//! The cluster's built-in certificate authority (CA) and the node keys that it certifies.
//!
//! The CA is created when the cluster forms. Every core stores it, so any core can admit a node.

use std::fmt;

use quorate_model::cluster::member::NODE_KEY_BYTES;
use quorate_model::ids::{ClusterId, Timestamp};
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, PublicKeyData, SanType, SerialNumber,
    SignatureAlgorithm, SigningKey,
};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use time::{Duration, OffsetDateTime};

use crate::pki::identity::PeerIdentity;
use crate::pki::session::SessionBinding;

/// Long enough that operators need not plan for expiry; the `rotate-ca` command creates a new CA.
const CA_LIFETIME: Duration = Duration::days(3650);
/// Validity period of a node certificate. A node renews it when a third of this remains.
pub const NODE_LIFETIME: Duration = Duration::days(90);
/// Tolerated clock difference between nodes. Certificates are backdated by this much.
pub const CLOCK_SKEW: Duration = Duration::hours(24);

const PROOF_CONTEXT: &[u8] = b"quorate admission by key v1";

pub struct CertificateAuthority {
    cluster: ClusterId,
    /// Numbers the successive CAs of one cluster. This is not the X.509 serial number of the
    /// certificate, which is random.
    serial: u32,
    certificate: CertificateDer<'static>,
    key: KeyPair,
}

/// A node's key pair. The private key never leaves the node.
pub struct NodeKey(KeyPair);

/// A node's Ed25519 public key, for which the CA issues a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodePublicKey([u8; NODE_KEY_BYTES]);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CaError {
    #[error("invalid key: {0}")]
    Key(String),
    #[error("cannot create the certificate: {0}")]
    Certificate(String),
    #[error("the system random number generator failed")]
    Random,
}

impl CertificateAuthority {
    pub fn generate(cluster: ClusterId, serial: u32, now: Timestamp) -> Result<Self, CaError> {
        let key = new_key()?;
        let certificate = ca_params(cluster, serial, now)?
            .self_signed(&key)
            .map_err(certificate_error)?;
        Ok(Self {
            cluster,
            serial,
            certificate: certificate.der().clone(),
            key,
        })
    }

    /// Restores a CA from the output of [`CertificateAuthority::certificate`] and
    /// [`CertificateAuthority::key_bytes`].
    pub fn restore(
        cluster: ClusterId,
        serial: u32,
        certificate: Vec<u8>,
        key: &[u8],
    ) -> Result<Self, CaError> {
        Ok(Self {
            cluster,
            serial,
            certificate: certificate.into(),
            key: parse_key(key)?,
        })
    }

    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// The private key in PKCS #8 form.
    pub fn key_bytes(&self) -> &[u8] {
        self.key.serialized_der()
    }

    pub fn serial(&self) -> u32 {
        self.serial
    }

    /// Issues a node certificate that binds `identity` to `key`.
    pub fn issue(
        &self,
        identity: &PeerIdentity,
        key: &NodePublicKey,
        now: Timestamp,
    ) -> Result<CertificateDer<'static>, CaError> {
        // Rebuild the CA's parameters to get the issuer name and key identifier. Their validity
        // period does not affect the issued certificate.
        let params = ca_params(self.cluster, self.serial, now)?;
        let issuer = Issuer::new(params, &self.key);
        let certificate = node_params(identity, now)?
            .signed_by(key, &issuer)
            .map_err(certificate_error)?;
        Ok(certificate.der().clone())
    }
}

impl NodeKey {
    pub fn generate() -> Result<Self, CaError> {
        new_key().map(Self)
    }

    pub fn restore(pkcs8: &[u8]) -> Result<Self, CaError> {
        parse_key(pkcs8).map(Self)
    }

    pub fn public(&self) -> NodePublicKey {
        let mut key = [0; NODE_KEY_BYTES];
        key.copy_from_slice(self.0.public_key_raw());
        NodePublicKey(key)
    }

    /// Signs `session`, a value unique to one TLS session, to prove possession of the private key.
    pub fn prove(&self, session: &SessionBinding) -> Result<Vec<u8>, CaError> {
        let signature = self.0.sign(&session.proof_input(PROOF_CONTEXT));
        signature.map_err(|error| CaError::Key(error.to_string()))
    }

    /// The private key in PKCS #8 form.
    pub fn bytes(&self) -> &[u8] {
        self.0.serialized_der()
    }
}

impl NodePublicKey {
    pub const fn new(key: [u8; NODE_KEY_BYTES]) -> Self {
        Self(key)
    }

    pub const fn bytes(&self) -> &[u8; NODE_KEY_BYTES] {
        &self.0
    }

    /// Whether `proof` was made for `session` with the matching private key.
    pub fn verify(&self, session: &SessionBinding, proof: &[u8]) -> bool {
        session.verify_signature(PROOF_CONTEXT, &self.0, proof)
    }
}

impl PublicKeyData for NodePublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

/// Generates an Ed25519 key. Its signatures have a fixed length, which keeps packet sizes
/// reproducible in simulated runs.
fn new_key() -> Result<KeyPair, CaError> {
    KeyPair::generate_for(&PKCS_ED25519).map_err(|error| CaError::Key(error.to_string()))
}

fn parse_key(pkcs8: &[u8]) -> Result<KeyPair, CaError> {
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(pkcs8), &PKCS_ED25519)
        .map_err(|error| CaError::Key(error.to_string()))
}

fn ca_params(
    cluster: ClusterId,
    serial: u32,
    now: Timestamp,
) -> Result<CertificateParams, CaError> {
    let mut params = new_params(now, CA_LIFETIME)?;
    let name = format!("Quorate {cluster} CA {serial:08x}");
    params.distinguished_name.push(DnType::CommonName, name);
    // Path length 0: this CA may sign node certificates, but no intermediate CAs.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(params)
}

fn node_params(identity: &PeerIdentity, now: Timestamp) -> Result<CertificateParams, CaError> {
    let mut params = new_params(now, NODE_LIFETIME)?;
    let uri = Ia5String::try_from(identity.to_string()).map_err(certificate_error)?;
    params.subject_alt_names = vec![SanType::URI(uri)];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn new_params(now: Timestamp, lifetime: Duration) -> Result<CertificateParams, CaError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.serial_number = Some(serial_number()?);
    let seconds = i64::try_from(now.get() / 1000).unwrap_or(i64::MAX);
    let now = OffsetDateTime::from_unix_timestamp(seconds).map_err(certificate_error)?;
    params.not_before = now.checked_sub(CLOCK_SKEW).unwrap_or(now);
    params.not_after = now
        .checked_add(lifetime)
        .ok_or_else(|| certificate_error("the clock is set beyond the year 9999"))?;
    Ok(params)
}

/// A random certificate serial number that is positive and has a fixed encoded length.
fn serial_number() -> Result<SerialNumber, CaError> {
    let mut bytes = [0; 16];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| CaError::Random)?;
    // Clear the sign bit and set the next one, so that DER neither adds nor strips a leading byte.
    bytes[0] = (bytes[0] & 0x3f) | 0x40;
    Ok(SerialNumber::from(bytes.to_vec()))
}

fn certificate_error(error: impl fmt::Display) -> CaError {
    CaError::Certificate(error.to_string())
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateAuthority")
            .field("cluster", &self.cluster)
            .field("serial", &self.serial)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeKey(<redacted>)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_bound_to_key_and_session() {
        let key = NodeKey::generate().unwrap();
        let other = NodeKey::generate().unwrap();
        let session = SessionBinding([1; 32]);
        let proof = key.prove(&session).unwrap();
        assert!(key.public().verify(&session, &proof));
        assert!(!key.public().verify(&SessionBinding([2; 32]), &proof));
        assert!(!other.public().verify(&session, &proof));
        assert!(!key.public().verify(&session, &proof[1..]));
    }
}
