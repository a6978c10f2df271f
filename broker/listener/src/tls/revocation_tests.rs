//! Tests of which chains a set of revocation lists revokes, and of the lists that are rejected.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};

use super::*;

/// A certificate that can issue others.
struct Signer {
    der: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl Signer {
    fn new(name: &str, serial: u64, parent: Option<&Self>) -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.serial_number = Some(serial.into());
        let certificate = match parent {
            Some(parent) => params.signed_by(&key, &parent.issuer),
            None => params.self_signed(&key),
        };
        Self {
            der: certificate.unwrap().der().clone(),
            issuer: Issuer::new(params, key),
        }
    }

    /// The list is outdated.
    fn revoke(&self, serials: &[u64]) -> CertificateRevocationListDer<'static> {
        let entry = |serial: &u64| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: date_time_ymd(2000, 1, 1),
            reason_code: Some(rcgen::RevocationReason::KeyCompromise),
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2000, 1, 1),
            next_update: date_time_ymd(2001, 1, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).unwrap().into()
    }
}

fn certificates(signers: &[&Signer]) -> Vec<CertificateDer<'static>> {
    signers.iter().map(|signer| signer.der.clone()).collect()
}

fn load(lists: &[CertificateRevocationListDer<'_>], cas: &[&Signer]) -> Revocations {
    let loaded = Revocations::from_lists(lists, &certificates(cas));
    loaded.unwrap().0
}

fn is_revoked(revocations: &Revocations, chain: &[&Signer]) -> bool {
    let chain = certificates(chain);
    revocations.contains_any(&ChainLink::of_chain(&chain[0], &chain[1..]))
}

#[test]
fn lists_revoke_by_issuer_and_serial_number() {
    let root = Signer::new("root", 1, None);
    let other = Signer::new("other", 1, None);
    // 200 is encoded with a leading zero. The second list is longer than 64 KiB.
    let many = Vec::from_iter(1_000..4_000);
    let lists = [root.revoke(&[200, 1]), root.revoke(&many)];
    let revocations = load(&lists, &[&root, &other]);
    for (serial, expected) in [(1, true), (2, false), (200, true), (3_999, true)] {
        let client = Signer::new("client", serial, Some(&root));
        assert_eq!(is_revoked(&revocations, &[&client]), expected, "{serial}");
        // The root has a revoked serial number too.
        assert_eq!(is_revoked(&revocations, &[&client, &root]), expected);
        let without_list = Signer::new("client", serial, Some(&other));
        assert!(!is_revoked(&revocations, &[&without_list]));
    }
}

#[test]
fn revoked_intermediate_revokes_what_it_issued() {
    let root = Signer::new("root", 1, None);
    let upper = Signer::new("upper", 2, Some(&root));
    let lower = Signer::new("lower", 3, Some(&upper));
    let client = Signer::new("client", 4, Some(&lower));
    let lists = [root.revoke(&[2])];
    let presented = load(&lists, &[&root]);
    assert!(is_revoked(&presented, &[&client, &lower, &upper]));
    let configured = load(&lists, &[&lower, &upper, &root]);
    assert!(is_revoked(&configured, &[&client]));
    let sibling = Signer::new("client", 4, Some(&root));
    assert!(!is_revoked(&configured, &[&sibling]));
}

#[test]
fn intermediate_with_the_name_of_its_issuer_can_be_revoked() {
    let root = Signer::new("root", 1, None);
    let rollover = Signer::new("root", 2, Some(&root));
    let client = Signer::new("client", 3, Some(&rollover));
    let chain = [&client, &rollover, &root];
    assert!(!is_revoked(&load(&[root.revoke(&[1])], &[&root]), &chain));
    let lists = [root.revoke(&[2])];
    let revocations = load(&lists, &[&root]);
    assert!(is_revoked(&revocations, &chain));
    let sibling = Signer::new("client", 4, Some(&root));
    assert!(!is_revoked(&revocations, &[&sibling, &root]));

    let trusted = certificates(&[&root, &rollover]);
    let error = Revocations::from_lists(&lists, &trusted).unwrap_err();
    assert!(
        error.to_string().contains("remove the revoked one"),
        "{error}"
    );
}

#[test]
fn unusable_lists_are_rejected() {
    let root = Signer::new("root", 1, None);
    let old = Signer::new("issuing", 2, Some(&root));
    let new = Signer::new("issuing", 3, Some(&root));
    let cas = certificates(&[&root, &old, &new]);
    let valid = root.revoke(&[]).to_vec();
    let signed_by = |name: &str| Signer::new(name, 1, None).revoke(&[]).to_vec();
    for (der, expected) in [
        (Vec::new(), "expected"),
        (valid[..valid.len() - 1].to_vec(), "expected"),
        (valid.repeat(2), "expected"),
        (signed_by("other"), "CN=other is not in client_ca"),
        (signed_by("root"), "signature"),
        (root.revoke(&[2]).to_vec(), "remove the revoked one"),
    ] {
        let lists = [CertificateRevocationListDer::from(der)];
        let error = Revocations::from_lists(&lists, &cas).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}
