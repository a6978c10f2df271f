//! Tests of loading a listener's TLS files. Every error must name the offending file.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_conf::{ListenerTls, Verify};
use rcgen::{CertificateParams, KeyPair};
use rustls::time_provider::DefaultTimeProvider;
use tempfile::TempDir;

use super::ReloadableTls;

struct TlsFiles {
    dir: TempDir,
    config: ListenerTls,
}

impl TlsFiles {
    fn valid() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["broker".to_owned()]).unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let config = ListenerTls {
            cert: dir.path().join("server.pem"),
            key: dir.path().join("server.key"),
            ..ListenerTls::default()
        };
        std::fs::write(&config.cert, certificate.pem()).unwrap();
        std::fs::write(&config.key, key.serialize_pem()).unwrap();
        Self { dir, config }
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let file = self.dir.path().join(name);
        std::fs::write(&file, text).unwrap();
        file
    }

    #[track_caller]
    fn assert_error(&self, expected: &str) {
        let error =
            ReloadableTls::load(&self.config, false, Arc::new(DefaultTimeProvider)).unwrap_err();
        let error = error.to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn valid_files_set_alpn_and_session_tickets() {
    let mut files = TlsFiles::valid();
    let tls = ReloadableTls::load(&files.config, false, Arc::new(DefaultTimeProvider))
        .unwrap()
        .current();
    assert_eq!(tls.alpn_protocols, [b"mqtt".to_vec()]);
    assert!(tls.ticketer.enabled());
    files.config.verify = Verify::Optional;
    files.config.client_ca = Some(files.config.cert.clone());
    let tls = ReloadableTls::load(&files.config, true, Arc::new(DefaultTimeProvider))
        .unwrap()
        .current();
    assert_eq!(tls.alpn_protocols, [b"mqtt".to_vec(), b"http/1.1".to_vec()]);
    // With client certificates, resumption is off: a resumed session would skip their verification.
    assert!(!tls.ticketer.enabled() && tls.send_tls13_tickets == 0);
}

#[test]
fn alpn_names_can_be_replaced_or_ignored() {
    let mut files = TlsFiles::valid();
    files.config.alpn = vec!["fleet".to_owned()];
    let tls = ReloadableTls::load(&files.config, false, Arc::new(DefaultTimeProvider))
        .unwrap()
        .current();
    assert_eq!(tls.alpn_protocols, [b"fleet".to_vec()]);
    files.config.alpn.clear();
    let tls = ReloadableTls::load(&files.config, true, Arc::new(DefaultTimeProvider))
        .unwrap()
        .current();
    assert!(tls.alpn_protocols.is_empty());
}

#[test]
fn errors_name_the_invalid_file() {
    let files = TlsFiles::valid();
    files.write("server.pem", "-----BEGIN CERTIFICATE-----\n***\n");
    files.assert_error("server.pem is not valid PEM");
    files.write("server.pem", "");
    files.assert_error("server.pem contains no certificate");

    let files = TlsFiles::valid();
    files.write("server.key", "nothing");
    files.assert_error("server.key contains no private key");
    files.write("server.key", &KeyPair::generate().unwrap().serialize_pem());
    files.assert_error("server.key does not match");
    std::fs::remove_file(&files.config.key).unwrap();
    files.assert_error("server.key cannot be read");

    let mut files = TlsFiles::valid();
    let ca = files.write("ca.pem", "");
    files.config.verify = Verify::Required;
    files.config.client_ca = Some(ca);
    files.assert_error("ca.pem contains no certificate");
    let text = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    files.write("ca.pem", text);
    files.assert_error("ca.pem contains an invalid CA certificate");
}
