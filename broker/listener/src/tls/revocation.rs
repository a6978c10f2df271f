//! Certificate revocation lists (CRLs), reduced to an index of the revoked certificates.
//!
//! A list's signature is verified once, when it is loaded. The same index then serves handshakes
//! and connected clients, so the two cannot disagree. See ADR 0074.

use std::collections::BTreeSet;

use quorate_outbound::x509_v1::{V1Certificate, has_signed, name_content};
use ring::digest::{SHA256, digest};
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, SubjectPublicKeyInfoDer};
use webpki::EndEntityCert;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::OID_X509_EXT_ISSUER_DISTRIBUTION_POINT;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::x509::X509Name;

use super::authorities::is_self_issued;
use super::error::CrlError;
use super::expiry::Expiry;

/// Hashes of a certificate's issuer and serial number, which identify it (RFC 5280, 4.1.2.2). A
/// collision can only revoke too much; with 10^5 entries and 10^8 clients, its chance is 10^-6.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct CertificateId {
    issuer: u64,
    serial: u64,
}

/// A certificate that a client has presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChainLink {
    id: CertificateId,
    /// The key hash of a CA that has its issuer's name: a root, or a certificate by which a CA
    /// changes its key. Telling them apart by their signatures would add to each handshake's work.
    self_issued_key: Option<u64>,
}

impl ChainLink {
    /// A client's certificate and the intermediates that it presented.
    pub(super) fn of_chain(
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Box<[Self]> {
        let mut links = Vec::with_capacity(1 + intermediates.len());
        // Verification uses the same parsers, so what they reject is not in the verified path.
        if let Ok(certificate) = EndEntityCert::try_from(end_entity) {
            links.push(Self {
                id: CertificateId::of(&certificate),
                self_issued_key: None,
            });
        } else if let Some(certificate) = V1Certificate::parse(end_entity) {
            let id = CertificateId {
                issuer: hash(certificate.issuer()),
                serial: hash(certificate.serial()),
            };
            links.push(Self {
                id,
                self_issued_key: None,
            });
        }
        for der in intermediates {
            if let Ok(certificate) = EndEntityCert::try_from(der) {
                let is_self_issued = certificate.issuer() == certificate.subject();
                let key = || hash(certificate.subject_public_key_info().as_ref());
                links.push(Self {
                    id: CertificateId::of(&certificate),
                    self_issued_key: is_self_issued.then(key),
                });
            }
        }
        links.into_boxed_slice()
    }
}

impl CertificateId {
    fn of(certificate: &EndEntityCert<'_>) -> Self {
        Self {
            issuer: hash(certificate.issuer()),
            serial: hash(certificate.serial()),
        }
    }
}

/// What the lists of one listener revoke.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Revocations {
    /// Sorted.
    certificates: Vec<CertificateId>,
    /// The name hashes of the revoked CAs in `client_ca`. Clients need not present those, so their
    /// chains can lack the revoked certificate itself.
    issuers: BTreeSet<u64>,
    /// The key hashes of the roots in `client_ca`. A root cannot be revoked, and simple CAs reuse
    /// its serial number for a client.
    root_keys: BTreeSet<u64>,
}

impl Revocations {
    /// Each list must be signed by one of `cas`. Also returns the earliest next update of a list.
    pub(super) fn from_lists(
        lists: &[CertificateRevocationListDer<'_>],
        cas: &[CertificateDer<'_>],
    ) -> Result<(Self, Option<Expiry>), CrlError> {
        let parsed = cas
            .iter()
            .filter_map(|der| x509_parser::parse_x509_certificate(der).ok());
        let cas: Vec<X509Certificate<'_>> = parsed.map(|(_, ca)| ca).collect();
        let mut revocations = Self::default();
        let mut expiries = Vec::new();
        for der in lists {
            // Trailing bytes could be a further list, which must not be ignored.
            let Ok(([], list)) = x509_parser::parse_x509_crl(der) else {
                return Err(CrlError::Malformed);
            };
            check_signature(&list, &cas)?;
            check_extensions(&list)?;
            let issuer = name_hash(list.issuer());
            for entry in list.iter_revoked_certificates() {
                let serial = hash(entry.raw_serial());
                let id = CertificateId { issuer, serial };
                revocations.certificates.push(id);
            }
            if let Some(next_update) = list.next_update() {
                expiries.push(Expiry::new(list.issuer(), list.last_update(), next_update));
            }
        }
        revocations.certificates.sort_unstable();
        let roots = cas.iter().filter(|ca| is_root(ca, &cas));
        revocations.root_keys = roots.map(|root| hash(root.public_key().raw)).collect();
        revocations.revoke_issuers(&cas)?;
        let expiry = expiries.into_iter().min_by_key(|expiry| expiry.expires);
        Ok((revocations, expiry))
    }

    pub(super) fn contains_any(&self, chain: &[ChainLink]) -> bool {
        chain.iter().any(|link| self.contains(*link))
    }

    fn contains(&self, link: ChainLink) -> bool {
        if link
            .self_issued_key
            .is_some_and(|key| self.root_keys.contains(&key))
        {
            return false;
        }
        let id = link.id;
        self.issuers.contains(&id.issuer) || self.certificates.binary_search(&id).is_ok()
    }

    fn contains_ca(&self, ca: &X509Certificate<'_>) -> bool {
        let id = CertificateId {
            issuer: name_hash(ca.issuer()),
            serial: hash(ca.raw_serial()),
        };
        let self_issued_key = is_self_issued(ca).then(|| hash(ca.public_key().raw));
        self.contains(ChainLink {
            id,
            self_issued_key,
        })
    }

    /// Adds the revoked ones of `cas` to `issuers`, and then those that they have issued.
    fn revoke_issuers(&mut self, cas: &[X509Certificate<'_>]) -> Result<(), CrlError> {
        let mut has_grown = true;
        while has_grown {
            has_grown = false;
            for ca in cas {
                if self.contains_ca(ca) {
                    has_grown |= self.issuers.insert(name_hash(ca.subject()));
                }
            }
        }
        // Issuers are revoked by name, which would also lock out the clients of a replacement.
        for ca in cas {
            if self.issuers.contains(&name_hash(ca.subject())) && !self.contains_ca(ca) {
                return Err(CrlError::AmbiguousCa(ca.subject().to_string()));
            }
        }
        Ok(())
    }
}

/// Whether `ca` is self-issued, and no other key in `cas` has signed it. Its own signature need not
/// verify, because old roots use algorithms that are not supported.
fn is_root(ca: &X509Certificate<'_>, cas: &[X509Certificate<'_>]) -> bool {
    if !is_self_issued(ca) {
        return false;
    }
    let algorithms = quorate_outbound::provider().signature_verification_algorithms;
    let message: &[u8] = ca.tbs_certificate.as_ref();
    let signature: &[u8] = &ca.signature_value.data;
    let is_signer = |signer: &X509Certificate<'_>| {
        let key = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
        signer.subject().as_raw() == ca.issuer().as_raw()
            && has_signed(&key, algorithms.all, message, signature)
    };
    is_signer(ca) || !cas.iter().any(is_signer)
}

fn check_signature(
    list: &CertificateRevocationList<'_>,
    cas: &[X509Certificate<'_>],
) -> Result<(), CrlError> {
    let issuer = list.issuer();
    let is_issuer = |ca: &&X509Certificate<'_>| ca.subject().as_raw() == issuer.as_raw();
    let candidates: Vec<_> = cas.iter().filter(is_issuer).collect();
    if candidates.is_empty() {
        return Err(CrlError::UnknownIssuer(issuer.to_string()));
    }
    let provider = quorate_outbound::provider();
    let message: &[u8] = list.tbs_cert_list.as_ref();
    let signature: &[u8] = &list.signature_value.data;
    for ca in candidates {
        let key: &[u8] = &ca.public_key().subject_public_key.data;
        // Any algorithm that is accepted for certificates will do, whichever the list names.
        for algorithm in provider.signature_verification_algorithms.all {
            if algorithm.verify_signature(key, message, signature).is_ok() {
                return Ok(());
            }
        }
    }
    Err(CrlError::Signature(issuer.to_string()))
}

/// Critical extensions mark delta and indirect lists, whose entries have another meaning. The
/// distribution point is harmless: it only says which certificates the list does not cover.
fn check_extensions(list: &CertificateRevocationList<'_>) -> Result<(), CrlError> {
    let entries = list.iter_revoked_certificates();
    let of_entries = entries.flat_map(|entry| entry.extensions());
    for extension in list.extensions().iter().chain(of_entries) {
        if extension.critical && extension.oid != OID_X509_EXT_ISSUER_DISTRIBUTION_POINT {
            return Err(CrlError::Unsupported {
                issuer: list.issuer().to_string(),
                extension: extension.oid.to_id_string(),
            });
        }
    }
    Ok(())
}

fn name_hash(name: &X509Name<'_>) -> u64 {
    hash(name_content(name))
}

fn hash(bytes: &[u8]) -> u64 {
    let mut prefix = [0; 8];
    prefix.copy_from_slice(&digest(&SHA256, bytes).as_ref()[..8]);
    u64::from_le_bytes(prefix)
}

#[cfg(test)]
#[path = "revocation_tests.rs"]
mod tests;
