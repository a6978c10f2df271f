//! The certificates that clients and browsers see, and the CA that issues them unless the operator
//! has their own. The nodes' CA cannot serve here: browsers and many devices refuse Ed25519.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER;
use quorate_admin::api::{Code, Problem, Secret};
use quorate_broker::Expiry;
use quorate_core::{SystemClock, TimeSource};
use quorate_model::cluster::node_name::NodeName;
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

const DAY_SECONDS: u64 = 24 * 60 * 60;
/// Devices keep the CA for as long as they live.
const CA_LIFETIME: Duration = Duration::from_secs(20 * 365 * DAY_SECONDS);
/// Apple's systems refuse a server certificate that is valid for more than 825 days.
const SERVER_LIFETIME: Duration = Duration::from_secs(2 * 365 * DAY_SECONDS);
/// For clients whose clocks are behind.
const BACKDATING: Duration = Duration::from_secs(DAY_SECONDS);

/// A host's certificate chain and private key, in PEM.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ServerCertificate {
    pub(super) chain: String,
    pub(super) key: Secret,
}

impl ServerCertificate {
    /// Fails unless the key belongs to the certificate, and no certificate has expired.
    pub(super) fn validate(&self) -> Result<(), Problem> {
        let chain = parse_chain(&self.chain)?;
        let expiry = Expiry::earliest(&chain);
        if let Some(expiry) = expiry.filter(|expiry| expiry.expires <= SystemClock.now()) {
            let time = expiry.expires.rfc3339();
            return Err(unusable(format!("{} expired at {time}", expiry.name)));
        }
        // The parser's error may quote a line of the key.
        let key = PrivateKeyDer::from_pem_slice(self.key.expose().as_bytes());
        let key = key.map_err(|_| unusable("there is no unencrypted private key in PEM format"))?;
        match CertifiedKey::from_der(chain, key, &quorate_outbound::provider()) {
            Ok(_) => Ok(()),
            Err(rustls::Error::InconsistentKeys(_)) => {
                Err(unusable("the private key belongs to another certificate"))
            }
            Err(error) => Err(unusable(error)),
        }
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
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    chain.ok_or_else(|| unusable("there is no certificate in PEM format"))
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
