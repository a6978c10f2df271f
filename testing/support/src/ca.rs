//! A throwaway certificate authority that issues server and client certificates for one test.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber, date_time_ymd,
};
use ring::digest::{SHA256, digest};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use tempfile::TempDir;

/// Keeps `ca.pem`, `server.pem` and `server.key` in a temporary directory, deleted on drop.
pub struct TestCa {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

/// A client certificate chain and its private key.
pub struct ClientIdentity {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl TestCa {
    /// Generates a CA and issues a first server certificate.
    pub fn generate() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(DnType::CommonName, "Quorate test CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap();
        let ca = Self {
            dir: tempfile::tempdir().unwrap(),
            issuer: Issuer::new(params, key),
            certificate: certificate.der().clone(),
        };
        fs::write(ca.file_path("ca.pem"), certificate.pem()).unwrap();
        ca.issue_server_certificate();
        ca
    }

    /// Issues a new certificate for 127.0.0.1, overwriting `server.pem` and `server.key`.
    pub fn issue_server_certificate(&self) -> CertificateDer<'static> {
        // No Common Name: etcd's gateway rejects a client certificate that has one.
        let (certificate, key) = self.issue("127.0.0.1", DnType::OrganizationName);
        let [_, certificate_path, key_path] = self.files();
        fs::write(certificate_path, certificate.pem()).unwrap();
        fs::write(&key_path, key.serialize_pem()).unwrap();
        // The node warns about private keys that other users can read.
        fs::set_permissions(key_path, Permissions::from_mode(0o600)).unwrap();
        certificate.der().clone()
    }

    pub fn issue_client_identity(&self, name: &str) -> ClientIdentity {
        let (certificate, key) = self.issue(name, DnType::CommonName);
        ClientIdentity {
            chain: vec![certificate.der().clone()],
            key: PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        }
    }

    /// Like [`Self::issue_client_identity`], but signed by an intermediate CA that is valid until
    /// `expires`, and is written to `NAME-ca.pem`. The chain also has an unneeded CA, which expired
    /// in 2001.
    pub fn issue_through_intermediate(&self, name: &str, expires: SystemTime) -> ClientIdentity {
        let intermediate = |name: &str, not_after| {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.not_after = not_after;
            let certificate = params.signed_by(&key, &self.issuer).unwrap();
            (certificate, Issuer::new(params, key))
        };
        let (needed, issuer) = intermediate("Issuing CA", expires.into());
        fs::write(self.file_path(&format!("{name}-ca.pem")), needed.pem()).unwrap();
        let (unneeded, _) = intermediate("Retired CA", date_time_ymd(2001, 1, 1));
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        let certificate = params.signed_by(&key, &issuer).unwrap();
        let chain = [certificate, needed, unneeded];
        ClientIdentity {
            chain: Vec::from_iter(chain.iter().map(|certificate| certificate.der().clone())),
            key: PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        }
    }

    /// Like [`Self::issue_client_identity`], but signed by an intermediate CA whose key was
    /// certified once for each of `expiries`. The chain has all those certificates, in that order.
    pub fn issue_through_renewed_ca(&self, name: &str, expiries: &[SystemTime]) -> ClientIdentity {
        let ca_key = KeyPair::generate().unwrap();
        let mut ca = CertificateParams::default();
        ca.distinguished_name.push(DnType::CommonName, "Issuing CA");
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let mut chain = Vec::new();
        for &expires in expiries {
            ca.not_after = expires.into();
            chain.push(ca.signed_by(&ca_key, &self.issuer).unwrap().der().clone());
        }
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        let certificate = params.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap();
        chain.insert(0, certificate.der().clone());
        ClientIdentity {
            chain,
            key: PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        }
    }

    /// A valid chain through an intermediate CA, followed by `count` self-signed ones with the same
    /// name. A verifier that refuses the first CA tries those in every order.
    pub fn issue_with_namesakes(&self, name: &str, count: usize) -> ClientIdentity {
        let expires = SystemTime::now() + Duration::from_secs(3_600);
        let mut identity = self.issue_through_renewed_ca(name, &[expires]);
        let mut ca = CertificateParams::default();
        ca.distinguished_name.push(DnType::CommonName, "Issuing CA");
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        for _ in 0..count {
            let namesake = ca.self_signed(&KeyPair::generate().unwrap()).unwrap();
            identity.chain.push(namesake.der().clone());
        }
        identity
    }

    /// A valid chain through an intermediate CA. That is preceded by `count` forgeries, which have
    /// its name and name this CA as their issuer.
    pub fn issue_with_forged_cas(&self, name: &str, count: u64) -> ClientIdentity {
        let expires = SystemTime::now() + Duration::from_secs(3_600);
        let mut identity = self.issue_through_renewed_ca(name, &[expires]);
        let expiries = (0..count).map(|extra| expires + Duration::from_secs(extra));
        let forged = Self::generate().issue_through_renewed_ca(name, &Vec::from_iter(expiries));
        let genuine = identity.chain.split_off(1);
        identity.chain.extend(forged.chain.into_iter().skip(1));
        identity.chain.extend(genuine);
        identity
    }

    /// Writes `clients.crl`, a list that revokes the client certificates of `names` and was due
    /// for an update in 2001. Returns its path.
    pub fn revoke(&self, names: &[&str]) -> PathBuf {
        let entry = |name: &&str| RevokedCertParams {
            serial_number: client_serial_number(name),
            revocation_time: date_time_ymd(2000, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2000, 1, 1),
            next_update: date_time_ymd(2001, 1, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: names.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = params.signed_by(&self.issuer).unwrap();
        let path = self.file_path("clients.crl");
        fs::write(&path, list.pem().unwrap()).unwrap();
        path
    }

    /// `name` becomes the alternative name, and the subject's only attribute.
    fn issue(&self, name: &str, attribute: DnType) -> (rcgen::Certificate, KeyPair) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        if attribute == DnType::CommonName {
            params.serial_number = Some(client_serial_number(name));
        }
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(attribute, name);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        (certificate, key)
    }

    pub fn file_path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The paths of the CA certificate, the server certificate and the server key.
    pub fn files(&self) -> [PathBuf; 3] {
        ["ca.pem", "server.pem", "server.key"].map(|name| self.file_path(name))
    }

    /// The settings that make a listener, such as `tls.default`, present the server certificate.
    pub fn listener_settings(&self, listener: &str) -> [String; 2] {
        let [_, cert, key] = self.files();
        [
            format!("listeners.{listener}.cert={}", cert.display()),
            format!("listeners.{listener}.key={}", key.display()),
        ]
    }

    pub fn client_config(&self) -> Arc<ClientConfig> {
        self.client_config_with(rustls::DEFAULT_VERSIONS, None, &[])
    }

    /// Returns a TLS client configuration that trusts this CA.
    pub fn client_config_with(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        identity: Option<ClientIdentity>,
        alpn: &[&str],
    ) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(quorate_outbound::provider())
            .with_protocol_versions(versions)
            .unwrap()
            .with_root_certificates(roots);
        let mut config = match identity {
            Some(ClientIdentity { chain, key }) => {
                builder.with_client_auth_cert(chain, key).unwrap()
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        Arc::new(config)
    }
}

fn client_serial_number(name: &str) -> SerialNumber {
    SerialNumber::from_slice(&digest(&SHA256, name.as_bytes()).as_ref()[..16])
}
