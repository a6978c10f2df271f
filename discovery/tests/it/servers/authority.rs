//! Generates TLS certificates for test servers on loopback.

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, IsCa, Issuer, KeyPair};

/// Creates a CA and a certificate for 127.0.0.1 in `dir`. Returns the paths of `ca.pem`, `cert.pem`
/// and `key.pem`.
pub(crate) fn write_certificates(dir: &Path) -> [PathBuf; 3] {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_key = KeyPair::generate().unwrap();
    let ca_certificate = ca.self_signed(&ca_key).unwrap();
    let issuer = Issuer::new(ca, ca_key);
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    // No Common Name: with authentication enabled, etcd's gateway rejects client certificates that
    // have one.
    params.distinguished_name = DistinguishedName::new();
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &issuer).unwrap();
    let pems = [ca_certificate.pem(), certificate.pem(), key.serialize_pem()];
    let files = ["ca.pem", "cert.pem", "key.pem"].map(|file| dir.join(file));
    for (file, pem) in files.iter().zip(pems) {
        fs::write(file, pem).unwrap();
    }
    files
}
