//! Finds the CAs that vouch for a client's certificate. A CA is identified by the hash of its
//! public key, because any CA can give another any name.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::Timestamp;
use quorate_outbound::x509_v1::{V1Certificate, has_signed};
use ring::digest::{SHA256, digest};
use rustls::RootCertStore;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath, spki_for_anchor};
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

use super::client_names::{ClientPath, intermediate_expiry};
use super::error::{ChainRefusal, path_error};
use super::signatures::{SignatureBudget, SignatureCache, hash_parts};

/// The different signatures that one verification may check. Three generations of a root with one
/// name, which are sent with all their cross-certificates, can take 30.
const MAX_SIGNATURES: usize = 30;
/// Added for each of the trusted CAs that have the commonest name, because all of them are tried.
const SIGNATURES_PER_NAMESAKE: usize = 2;

/// The SHA-256 hash of a SubjectPublicKeyInfo in DER.
type KeyHash = [u8; 32];

/// The key hash of each CA certificate in `pem`, in order and without repetitions.
pub fn authority_key_hashes(pem: &str) -> Result<Vec<[u8; 32]>, String> {
    let mut hashes = Vec::new();
    for der in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let der = der.map_err(|error| format!("invalid PEM: {error}"))?;
        let parsed = parse_x509_certificate(&der);
        let (_, ca) = parsed.map_err(|error| format!("invalid certificate: {error}"))?;
        // A root of X.509 version 1 cannot say that it is a CA.
        if !ca.is_ca() && !is_self_issued(&ca) {
            return Err(format!("`{}` is not a CA certificate", ca.subject()));
        }
        let hash = key_hash(ca.public_key().raw);
        if !hashes.contains(&hash) {
            hashes.push(hash);
        }
    }
    if hashes.is_empty() {
        return Err("no certificate in PEM format".to_owned());
    }
    Ok(hashes)
}

/// The CAs in a listener's `client_ca`.
#[derive(Debug)]
pub(super) struct Authorities {
    pub(super) roots: Arc<RootCertStore>,
    /// The [`anchor_hash`] of each of `roots`.
    anchors: BTreeSet<[u8; 32]>,
    /// For each CA that another in the file has signed, that other one. A verified path ends at the
    /// first CA that is in the file, which must not hide those above it.
    parents: BTreeMap<KeyHash, KeyHash>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    max_signatures: usize,
    signatures: SignatureCache,
}

impl Authorities {
    pub(super) fn new(
        cas: &[CertificateDer<'_>],
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<Self, rustls::Error> {
        let mut roots = RootCertStore::empty();
        for ca in cas {
            roots.add(ca.clone())?;
        }
        let mut namesakes = BTreeMap::<&[u8], usize>::new();
        for ca in &roots.roots {
            *namesakes.entry(&*ca.subject).or_default() += 1;
        }
        let most_namesakes = namesakes.into_values().max().unwrap_or(0);
        Ok(Self {
            anchors: roots.roots.iter().map(anchor_hash).collect(),
            roots: Arc::new(roots),
            parents: find_parents(cas, &algorithms),
            algorithms,
            max_signatures: MAX_SIGNATURES + SIGNATURES_PER_NAMESAKE * most_namesakes,
            signatures: SignatureCache::default(),
        })
    }

    /// Whether these have all of `others`, with the same names, keys and constraints.
    pub(super) fn include(&self, others: &Self) -> bool {
        self.anchors.is_superset(&others.anchors)
    }

    /// Whether these have the CA at which `path` ends.
    pub(super) fn has_anchor_of(&self, path: &ClientPath) -> bool {
        self.anchors.contains(&path.anchor)
    }

    /// Finds a valid path from `end_entity` to one of these CAs. Does not check revocation.
    pub(super) fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientPath, rustls::Error> {
        if let Some(certificate) = V1Certificate::parse(end_entity) {
            // The CAs that the client has sent are not looked at, so it cannot add to the work.
            let budget = SignatureBudget::new(&self.signatures, usize::MAX);
            let issuer = budget.run(self.algorithms.all, |algorithms| {
                certificate.verify(&self.roots, "client_ca", algorithms, now)
            });
            return Ok(self.complete_path(Vec::new(), issuer?));
        }
        let certificate = EndEntityCert::try_from(end_entity).map_err(path_error)?;
        let budget = SignatureBudget::new(&self.signatures, self.max_signatures);
        let verified = budget.run(self.algorithms.all, |algorithms| {
            certificate.verify_for_usage(
                algorithms,
                &self.roots.roots,
                intermediates,
                now,
                KeyUsage::client_auth(),
                None,
                None,
            )
        });
        if verified.is_err() && budget.is_exceeded() {
            return Err(ChainRefusal::TooManySignatures.into());
        }
        let verified = verified.map_err(path_error)?;
        let mut cas = Vec::new();
        for ca in verified.intermediate_certificates() {
            cas.push(key_hash(&ca.subject_public_key_info()));
        }
        Ok(self.complete_path(cas, verified.anchor()))
    }

    /// `cas` are those below `anchor`, from the issuer of the client's certificate up.
    fn complete_path(&self, mut cas: Vec<KeyHash>, anchor: &TrustAnchor<'_>) -> ClientPath {
        let mut top = key_hash(&spki_for_anchor(anchor));
        cas.push(top);
        // CAs that have signed each other form a cycle.
        while let Some(&parent) = self.parents.get(&top)
            && !cas.contains(&parent)
        {
            cas.push(parent);
            top = parent;
        }
        cas.reverse();
        ClientPath {
            key_hashes: cas.into_boxed_slice(),
            anchor: anchor_hash(anchor),
        }
    }

    /// When the last of the paths that are valid at `from` expires, or `from` if there is none.
    /// `limit` is the expiry of the first certificate of `chain`.
    pub(super) fn valid_until(
        &self,
        chain: &[CertificateDer<'_>],
        from: Timestamp,
        limit: Timestamp,
    ) -> Timestamp {
        let Some((end_entity, intermediates)) = chain.split_first() else {
            return from;
        };
        // Only version 1 fails here, and a trusted CA has signed that directly.
        let Ok(certificate) = EndEntityCert::try_from(end_entity) else {
            return limit;
        };
        let latest = Cell::new(from);
        // Refusing a path makes webpki look for another, within its budget of signatures.
        let visit = |path: &VerifiedPath<'_>| {
            let cas = path.intermediate_certificates();
            let expiries = cas.filter_map(|ca| intermediate_expiry(&ca.der()));
            let expires = expiries.fold(limit, Timestamp::min);
            latest.set(latest.get().max(expires));
            if expires == limit {
                Ok(())
            } else {
                Err(webpki::Error::UnknownIssuer)
            }
        };
        let budget = SignatureBudget::new(&self.signatures, self.max_signatures);
        budget.run(self.algorithms.all, |algorithms| {
            let _ = certificate.verify_for_usage(
                algorithms,
                &self.roots.roots,
                intermediates,
                UnixTime::since_unix_epoch(Duration::from_millis(from.get())),
                KeyUsage::client_auth(),
                None,
                Some(&visit),
            );
        });
        latest.get()
    }
}

/// Covers all that verification uses of a trusted CA: its name, key and constraints.
fn anchor_hash(anchor: &TrustAnchor<'_>) -> [u8; 32] {
    let mut parts: Vec<&[u8]> = vec![&*anchor.subject, &*anchor.subject_public_key_info];
    parts.extend(anchor.name_constraints.as_deref());
    hash_parts(&parts)
}

fn find_parents(
    cas: &[CertificateDer<'_>],
    algorithms: &WebPkiSupportedAlgorithms,
) -> BTreeMap<KeyHash, KeyHash> {
    let parsed = cas
        .iter()
        .filter_map(|der| parse_x509_certificate(der).ok());
    let cas: Vec<X509Certificate<'_>> = parsed.map(|(_, ca)| ca).collect();
    let mut keys_by_name = BTreeMap::<&[u8], Vec<&[u8]>>::new();
    for ca in &cas {
        let keys = keys_by_name.entry(ca.subject().as_raw()).or_default();
        keys.push(ca.public_key().raw);
    }
    let mut parents = BTreeMap::new();
    for ca in cas.iter().filter(|ca| !is_self_issued(ca)) {
        let message: &[u8] = ca.tbs_certificate.as_ref();
        let signature: &[u8] = &ca.signature_value.data;
        let candidates = keys_by_name.get(ca.issuer().as_raw());
        for key in candidates.into_iter().flatten() {
            let key = SubjectPublicKeyInfoDer::from(*key);
            if has_signed(&key, algorithms.all, message, signature) {
                parents.insert(key_hash(ca.public_key().raw), key_hash(&key));
            }
        }
    }
    // Any CA can sign the key of a root, which must not make it that root's parent.
    for root in cas.iter().filter(|ca| is_self_issued(ca)) {
        parents.remove(&key_hash(root.public_key().raw));
    }
    parents
}

pub(super) fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.issuer().as_raw() == certificate.subject().as_raw()
}

fn key_hash(key: &[u8]) -> KeyHash {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, key).as_ref());
    hash
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    struct Ca {
        certificate: Certificate,
        issuer: Issuer<'static, KeyPair>,
    }

    impl Ca {
        fn new(name: &str, parent: Option<&Self>) -> Self {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let certificate = match parent {
                Some(parent) => params.signed_by(&key, &parent.issuer),
                None => params.self_signed(&key),
            };
            Self {
                certificate: certificate.unwrap(),
                issuer: Issuer::new(params, key),
            }
        }

        fn issue(&self) -> Certificate {
            let key = KeyPair::generate().unwrap();
            let params = CertificateParams::default();
            params.signed_by(&key, &self.issuer).unwrap()
        }

        fn hash(&self) -> KeyHash {
            authority_key_hashes(&self.certificate.pem()).unwrap()[0]
        }
    }

    fn above(trusted: &[&Ca], issuer: &Ca, presented: &[&Ca]) -> Option<Vec<KeyHash>> {
        let der = |ca: &&Ca| ca.certificate.der().clone();
        let algorithms = quorate_outbound::provider().signature_verification_algorithms;
        let trusted = Vec::from_iter(trusted.iter().map(der));
        let presented = Vec::from_iter(presented.iter().map(der));
        let authorities = Authorities::new(&trusted, algorithms).unwrap();
        let path = authorities.verify(issuer.issue().der(), &presented, UnixTime::now());
        Some(path.ok()?.key_hashes.into_vec())
    }

    #[test]
    fn path_starts_at_the_root_even_if_the_intermediate_is_trusted_too() {
        let root = Ca::new("root", None);
        let middle = Ca::new("middle", Some(&root));
        let expected = Some(vec![root.hash(), middle.hash()]);
        assert_eq!(above(&[&root], &middle, &[&middle]), expected);
        assert_eq!(above(&[&root, &middle], &middle, &[]), expected);
        assert_eq!(above(&[&root], &middle, &[]), None);
    }

    #[test]
    fn neither_a_name_nor_a_presented_certificate_claims_a_ca() {
        let victim = Ca::new("ca", None);
        let namesake = Ca::new("ca", None);
        let path = above(&[&victim, &namesake], &namesake, &[&victim]);
        assert_eq!(path, Some(vec![namesake.hash()]));
        let middle = Ca::new("middle", Some(&namesake));
        let path = above(&[&middle, &victim], &middle, &[&victim]);
        assert_eq!(path, Some(vec![middle.hash()]));
    }

    #[test]
    fn trusted_cas_with_one_name_are_all_tried() {
        let cas = [(); MAX_SIGNATURES + 5].map(|()| Ca::new("ca", None));
        let last = &cas[cas.len() - 1];
        let path = above(&cas.each_ref(), last, &[]);
        assert_eq!(path, Some(vec![last.hash()]));
    }

    #[test]
    fn only_ca_certificates_have_key_hashes() {
        let ca = Ca::new("ca", None);
        let twice = ca.certificate.pem().repeat(2);
        assert_eq!(authority_key_hashes(&twice), Ok(vec![ca.hash()]));
        assert!(authority_key_hashes(&ca.issue().pem()).is_err());
        assert!(authority_key_hashes("").is_err());
    }
}
