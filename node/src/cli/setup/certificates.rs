//! The certificates that clients and browsers see, and the CA that issues them unless the operator
//! has their own. The nodes' CA cannot serve here: browsers and many devices refuse Ed25519.

use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER;
use quorate_admin::api::{Code, Problem, Secret};
use quorate_broker::Expiry;
use quorate_core::{SystemClock, TimeSource};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use ring::digest::{SHA256, digest};
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use serde::{Deserialize, Serialize};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::x509::X509Version;

const DAY_SECONDS: u64 = 24 * 60 * 60;
/// Devices keep the CA for as long as they live.
const CA_LIFETIME: Duration = Duration::from_secs(20 * 365 * DAY_SECONDS);
/// Apple's systems refuse a server certificate that is valid for more than 825 days.
const SERVER_LIFETIME: Duration = Duration::from_secs(2 * 365 * DAY_SECONDS);
/// For clients whose clocks are behind.
const BACKDATING: Duration = Duration::from_secs(DAY_SECONDS);
const BYTE_ORDER_MARK: char = '\u{feff}';

/// A host's certificate chain and private key, in PEM.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ServerCertificate {
    pub(super) chain: String,
    pub(super) key: Secret,
}

impl ServerCertificate {
    /// Fails if the node cannot load the certificate, or if clients reject it whichever CA they
    /// trust and whichever name they use.
    pub(super) fn validate(&self) -> Result<(), Problem> {
        let chain = parse_chain(&self.chain)?;
        let certificates = decode(&chain)?;
        let leaf = &certificates[0];
        if leaf.version() != X509Version::V3 {
            return Err(unusable(
                "it is not X.509 version 3; have it issued with a subjectAltName",
            ));
        }
        self.check_key()?;
        let now = SystemClock.now();
        let expiry = Expiry::earliest(&chain);
        if let Some(expiry) = expiry.filter(|expiry| expiry.expires <= now) {
            let time = expiry.expires.rfc3339();
            return Err(unusable(format!("{} expired at {time}", expiry.name)));
        }
        for certificate in &certificates {
            let seconds = u64::try_from(certificate.validity().not_before.timestamp()).unwrap_or(0);
            let start = Timestamp::new(seconds.saturating_mul(1_000));
            if start > now {
                let name = certificate.subject();
                let time = start.rfc3339();
                return Err(unusable(format!("{name} is not valid before {time}")));
            }
        }
        let usage = leaf.extended_key_usage().map_err(unusable)?;
        if usage.is_some_and(|usage| !usage.value.server_auth) {
            return Err(unusable(
                "it is not for servers: its extended key usage lacks serverAuth",
            ));
        }
        Ok(())
    }

    /// Fails unless the key is supported, and belongs to the first certificate.
    pub(super) fn check_key(&self) -> Result<(), Problem> {
        let chain = parse_chain(&self.chain)?;
        let pem = self.key.expose();
        // The parser's error may quote a line of the key.
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| {
            if pem.contains(BYTE_ORDER_MARK) {
                return unusable("the key has a byte order mark; save it without one");
            }
            unusable("there is no unencrypted private key in PEM format")
        })?;
        let provider = quorate_outbound::provider();
        let key = provider.key_provider.load_private_key(key).map_err(|_| {
            unusable(
                "the key is damaged or of an unsupported type; use ECDSA with P-256 or P-384, \
                 RSA (not RSA-PSS) with 2048 to 4096 bits, or Ed25519",
            )
        })?;
        let check = |certificate: &CertificateDer<'static>| {
            CertifiedKey::new(vec![certificate.clone()], Arc::clone(&key)).keys_match()
        };
        match check(&chain[0]) {
            Ok(()) => Ok(()),
            Err(_) if chain.iter().any(|other| check(other).is_ok()) => Err(unusable(
                "the chain is in the wrong order: the host's certificate must come first",
            )),
            Err(rustls::Error::InconsistentKeys(_)) => {
                Err(unusable("the private key belongs to another certificate"))
            }
            Err(error) => Err(unusable(error)),
        }
    }

    /// The names for which the certificate is valid, in lower case.
    pub(super) fn names(&self) -> Result<Vec<String>, Problem> {
        Ok(Identity::of(&self.chain)?.names)
    }

    /// Says why clients that accept `current` may reject this certificate.
    pub(super) fn risks_of_replacing(&self, current: &Self) -> Result<Vec<String>, Problem> {
        let new = Identity::of(&self.chain)?;
        // No client accepts a damaged certificate.
        let Ok(old) = Identity::of(&current.chain) else {
            return Ok(Vec::new());
        };
        let mut risks = Vec::new();
        let mut dropped = old.names;
        dropped.retain(|name| !new.covers(name));
        if !dropped.is_empty() {
            risks.push(format!(
                "unlike the current certificate, the new one is not valid for {}",
                dropped.join(", ")
            ));
        }
        if new.root != old.root {
            risks.push(format!(
                "clients must trust \"{}\" instead of \"{}\": the new certificate is from \
                 another CA, or its chain is incomplete",
                new.root, old.root
            ));
        } else if new.is_self_issued && self.chain != current.chain {
            risks.push(String::from(
                "the new certificate is self-signed, so clients need a copy of it",
            ));
        }
        Ok(risks)
    }

    /// Fails unless a client that trusts `ca` accepts this certificate for `host`.
    pub(super) fn verify(&self, ca: &str, host: &str) -> Result<(), Problem> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(parse_chain(ca)?);
        let provider = quorate_outbound::provider();
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        let verifier = verifier.build().map_err(unusable)?;
        let chain = parse_chain(&self.chain)?;
        let name = ServerName::try_from(host).map_err(unusable)?;
        let now = UnixTime::now();
        let verified = verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], now);
        verified.map(drop).map_err(unusable)
    }
}

/// What a client compares with its own settings.
struct Identity {
    /// In lower case.
    names: Vec<String>,
    /// The name of the CA at which the chain ends.
    root: String,
    is_self_issued: bool,
}

impl Identity {
    fn of(pem: &str) -> Result<Self, Problem> {
        let chain = parse_chain(pem)?;
        let certificates = decode(&chain)?;
        let leaf = &certificates[0];
        let mut names = Vec::new();
        if let Some(extension) = leaf.subject_alternative_name().map_err(unusable)? {
            names.extend(extension.value.general_names.iter().filter_map(host_name));
        }
        if names.is_empty() {
            // OpenSSL's clients then use the common name.
            let common_names = leaf.subject().iter_common_name();
            let common_names = common_names.filter_map(|name| name.as_str().ok());
            names.extend(common_names.map(str::to_ascii_lowercase));
        }
        // The CAs may be in any order, and may form a loop.
        let mut root = leaf.issuer();
        for _ in 1..certificates.len() {
            if let Some(ca) = certificates
                .iter()
                .find(|ca| ca.subject().as_raw() == root.as_raw())
            {
                root = ca.issuer();
            }
        }
        Ok(Self {
            names,
            root: root.to_string(),
            is_self_issued: leaf.subject().as_raw() == leaf.issuer().as_raw(),
        })
    }

    fn covers(&self, name: &str) -> bool {
        let wildcard = name
            .split_once('.')
            .map(|(_, domain)| format!("*.{domain}"));
        let mut names = self.names.iter();
        names.any(|own| own == name || Some(own) == wildcard.as_ref())
    }
}

fn host_name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(*bytes).map(IpAddr::from);
            v4.or(v6).ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

pub(super) struct Authority {
    key: KeyPair,
}

impl Authority {
    pub(super) fn generate() -> Result<Self, Problem> {
        let key = KeyPair::generate().map_err(not_generated)?;
        Ok(Self { key })
    }

    pub(super) fn from_key(pem: &str) -> Result<Self, Problem> {
        let key = KeyPair::from_pem(pem).map_err(|_| unusable("the CA's key is damaged"))?;
        Ok(Self { key })
    }

    pub(super) fn key(&self) -> String {
        self.key.serialize_pem()
    }

    pub(super) fn certificate(&self) -> Result<String, Problem> {
        let certificate = self.params().self_signed(&self.key);
        Ok(certificate.map_err(not_generated)?.pem())
    }

    /// The certificate is valid for the node's host and for `other_names`.
    pub(super) fn issue(
        &self,
        node: &NodeName,
        other_names: &[&str],
    ) -> Result<ServerCertificate, Problem> {
        let mut names = vec![node.host().to_owned()];
        names.extend(other_names.iter().copied().map(String::from));
        let mut params = CertificateParams::new(names).map_err(not_generated)?;
        set_subject(&mut params, node.name().to_owned(), SERVER_LIFETIME);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().map_err(not_generated)?;
        let certificate = params.signed_by(&key, &Issuer::new(self.params(), &self.key));
        Ok(ServerCertificate {
            chain: certificate.map_err(not_generated)?.pem(),
            key: Secret::new(key.serialize_pem()),
        })
    }

    /// The name follows from the key, so it differs between clusters and need not be stored.
    fn params(&self) -> CertificateParams {
        let hash = digest(&SHA256, self.key.public_key_raw());
        let name = format!("Quorate server CA {}", HEXLOWER.encode(&hash.as_ref()[..8]));
        let mut params = CertificateParams::default();
        set_subject(&mut params, name, CA_LIFETIME);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params
    }
}

fn set_subject(params: &mut CertificateParams, name: String, lifetime: Duration) {
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now();
    params.not_before = (now - BACKDATING).into();
    params.not_after = (now + lifetime).into();
}

pub(super) fn parse_tls_name(text: &str) -> Result<String, &'static str> {
    match ServerName::try_from(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("expected a domain name or an IP address"),
    }
}

/// The result is not empty.
fn parse_chain(pem: &str) -> Result<Vec<CertificateDer<'static>>, Problem> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let chain = chain.map_err(|_| unusable("its PEM format is damaged"))?;
    // The parser silently skips a certificate that does not start its line.
    if pem.matches("-----BEGIN CERTIFICATE-----").count() > chain.len() {
        if pem.contains(BYTE_ORDER_MARK) {
            return Err(unusable("it has a byte order mark; save it without one"));
        }
        return Err(unusable(
            "each -----BEGIN CERTIFICATE----- must start a new line",
        ));
    }
    if chain.is_empty() {
        return Err(unusable("there is no certificate in PEM format"));
    }
    Ok(chain)
}

fn decode<'a>(chain: &'a [CertificateDer<'static>]) -> Result<Vec<X509Certificate<'a>>, Problem> {
    let mut certificates = Vec::new();
    for der in chain {
        let parsed = x509_parser::parse_x509_certificate(der.as_ref());
        let (_, certificate) =
            parsed.map_err(|_| unusable("a certificate in its chain is damaged"))?;
        certificates.push(certificate);
    }
    Ok(certificates)
}

fn unusable(reason: impl Display) -> Problem {
    Problem::usage(format!("cannot use the certificate: {reason}"))
}

fn not_generated(error: rcgen::Error) -> Problem {
    let error = format!("cannot generate a certificate: {error}");
    Problem::new(Code::Internal, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn self_signed(edit: impl FnOnce(&mut CertificateParams)) -> ServerCertificate {
        let mut params = CertificateParams::new([String::from("a.example.com")]).unwrap();
        edit(&mut params);
        let key = KeyPair::generate().unwrap();
        ServerCertificate {
            chain: params.self_signed(&key).unwrap().pem(),
            key: Secret::new(key.serialize_pem()),
        }
    }

    #[track_caller]
    fn assert_refused(certificate: &ServerCertificate, reason: &str) {
        let error = certificate.validate().unwrap_err().error;
        assert!(error.contains(reason), "{error}");
    }

    #[test]
    fn certificate_that_every_client_rejects_is_refused() {
        let future = self_signed(|params| params.not_before = rcgen::date_time_ymd(3000, 1, 1));
        assert_refused(&future, "not valid before 3000");
        let for_clients = self_signed(|params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        });
        assert_refused(&for_clients, "serverAuth");
    }

    #[test]
    fn wildcard_or_new_intermediate_is_no_risk_but_a_missing_intermediate_is() {
        let issue = |host: &str, intermediate: &str| {
            let ca = |name: &str| {
                let mut params = CertificateParams::default();
                set_subject(&mut params, name.to_owned(), CA_LIFETIME);
                params
            };
            let key = KeyPair::generate().unwrap();
            let params = CertificateParams::new([host.to_owned()]).unwrap();
            let leaf = params.signed_by(&key, &Issuer::new(ca(intermediate), &key));
            let signer = ca(intermediate).signed_by(&key, &Issuer::new(ca("root"), &key));
            [leaf.unwrap().pem(), signer.unwrap().pem()]
        };
        let server = |chain: &[String]| ServerCertificate {
            chain: chain.concat(),
            key: Secret::new(""),
        };
        let current = server(&issue("a.example.com", "first"));
        let risks = |chain: &[String]| server(chain).risks_of_replacing(&current).unwrap();
        let chain = issue("*.example.com", "second");
        assert!(risks(&chain).is_empty());
        assert!(risks(&chain[..1])[0].contains("incomplete"));
        assert!(risks(&issue("other.org", "first"))[0].ends_with("a.example.com"));
    }

    #[test]
    fn malformed_chain_or_unsupported_key_is_refused_with_its_cause() {
        let server = self_signed(|_| {});
        let leaf = &server.chain;
        let ca = Authority::generate().unwrap().certificate().unwrap();
        let with_chain = |chain: String| ServerCertificate {
            chain,
            key: server.key.clone(),
        };
        with_chain(format!("{leaf}{ca}")).validate().unwrap();
        assert_refused(&with_chain(format!("{}{ca}", leaf.trim_end())), "new line");
        assert_refused(&with_chain(format!("{ca}{leaf}")), "must come first");
        assert_refused(
            &with_chain(format!("\u{feff}{leaf}{ca}")),
            "byte order mark",
        );
        assert_refused(&with_chain(ca), "another certificate");

        let key = "-----BEGIN PRIVATE KEY-----\nMAA=\n-----END PRIVATE KEY-----\n";
        let unsupported = ServerCertificate {
            chain: leaf.clone(),
            key: Secret::new(key),
        };
        assert_refused(&unsupported, "P-256");
    }
}
