//! Certificates for servers on loopback.

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, IsCa, Issuer, KeyPair};

/// `ca.pem`, `cert.pem` and `key.pem` of a server at 127.0.0.1, under an authority of their own.
pub(crate) fn write_certificates(dir: &Path) -> [PathBuf; 3] {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_key = KeyPair::generate().unwrap();
    let ca_certificate = ca.self_signed(&ca_key).unwrap();
    let issuer = Issuer::new(ca, ca_key);
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    // With one, etcd takes it from no client while it has users.
    params.distinguished_name = DistinguishedName::new();
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &issuer).unwrap();
    let texts = [ca_certificate.pem(), certificate.pem(), key.serialize_pem()];
    let files = ["ca.pem", "cert.pem", "key.pem"].map(|file| dir.join(file));
    for (file, text) in files.iter().zip(texts) {
        fs::write(file, text).unwrap();
    }
    files
}
