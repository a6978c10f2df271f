//! Handshakes with client certificates of version 1, against a listener's real configuration.

use std::fs;
use std::sync::Arc;

use quorate_conf::{ListenerTls, Verify};
use rcgen::{
    CertificateParams, CertificateRevocationListParams, DnType, GeneralSubtree, Issuer,
    KeyIdMethod, KeyPair, NameConstraints, RevokedCertParams, SigningKey, date_time_ymd,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::DefaultTimeProvider;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::TempDir;
use x509_parser::asn1_rs::{Any, FromDer, ParseResult};

use crate::layers::LayersBuilder;
use crate::tls::{ClientNames, ReloadableTls};

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;
/// A serial number above 127, which DER encodes with a leading zero.
const SERIAL: u64 = 200;

/// Returns the content of the first DER element, and what follows that element.
fn split_element(der: &[u8]) -> (&[u8], &[u8]) {
    let parsed: ParseResult<'_, Any<'_>> = Any::from_der(der);
    let (rest, element) = parsed.unwrap();
    (element.data, rest)
}

fn fields_of(sequence: &[u8]) -> Vec<&[u8]> {
    let (mut content, _) = split_element(sequence);
    let mut fields = Vec::new();
    while !content.is_empty() {
        let (_, rest) = split_element(content);
        fields.push(&content[..content.len() - rest.len()]);
        content = rest;
    }
    fields
}

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut bytes = match (content.len() as u16).to_be_bytes() {
        [0, low @ 0..0x80] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    bytes.extend_from_slice(content);
    bytes
}

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(SERIAL.into());
    params
}

struct Device {
    certificate: CertificateDer<'static>,
    key: KeyPair,
}

struct Fixture {
    dir: TempDir,
    config: ListenerTls,
    server_certificate: CertificateDer<'static>,
    ca: Issuer<'static, KeyPair>,
}

impl Fixture {
    fn new(ca: CertificateParams) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: String| {
            let file = dir.path().join(name);
            fs::write(&file, text).unwrap();
            file
        };
        let server_key = KeyPair::generate().unwrap();
        let server = named("broker").self_signed(&server_key).unwrap();
        let ca_key = KeyPair::generate().unwrap();
        let config = ListenerTls {
            cert: write("server.pem", server.pem()),
            key: write("server.key", server_key.serialize_pem()),
            client_ca: Some(write("ca.pem", ca.self_signed(&ca_key).unwrap().pem())),
            verify: Verify::Required,
            allow_v1_certificates: true,
            ..ListenerTls::default()
        };
        Self {
            dir,
            config,
            server_certificate: server.der().clone(),
            ca: Issuer::new(ca, ca_key),
        }
    }

    /// rcgen writes only version 3, so this signs it again without the version and extensions.
    fn issue(&self, params: &CertificateParams) -> Device {
        let key = KeyPair::generate().unwrap();
        let v3 = params.signed_by(&key, &self.ca).unwrap();
        let fields = fields_of(v3.der());
        let mut content = element(SEQUENCE, &fields_of(fields[0])[1..7].concat());
        let mut signature = vec![0];
        signature.extend(self.ca.key().sign(&content).unwrap());
        content.extend_from_slice(fields[1]);
        content.extend(element(BIT_STRING, &signature));
        let certificate = element(SEQUENCE, &content).into();
        Device { certificate, key }
    }

    fn revoke(&mut self, serial: u64) {
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2000, 1, 1),
            next_update: date_time_ymd(2001, 1, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: serial.into(),
                revocation_time: date_time_ymd(2000, 1, 1),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let file = self.dir.path().join("crl.der");
        fs::write(&file, params.signed_by(&self.ca).unwrap().der()).unwrap();
        self.config.crl = Some(file);
    }

    fn load(&self) -> ReloadableTls {
        ReloadableTls::load(&self.config, false, Arc::new(DefaultTimeProvider)).unwrap()
    }

    fn client(
        &self,
        device: &Device,
        version: &'static SupportedProtocolVersion,
    ) -> ClientConnection {
        let provider = quorate_outbound::provider();
        let key = PrivateKeyDer::Pkcs8(device.key.serialize_der().into());
        let key = provider.key_provider.load_private_key(key).unwrap();
        let identity = CertifiedKey::new(vec![device.certificate.clone()], key);
        let mut roots = RootCertStore::empty();
        roots.add(self.server_certificate.clone()).unwrap();
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
        ClientConnection::new(Arc::new(config), "broker".try_into().unwrap()).unwrap()
    }

    fn connect(
        &self,
        device: &Device,
        version: &'static SupportedProtocolVersion,
    ) -> Result<ClientNames, String> {
        let mut client = self.client(device, version);
        let builder = LayersBuilder {
            tls: Some(self.load().current()),
            ..LayersBuilder::default()
        };
        let mut layers = builder.build().unwrap().unwrap();
        let mut peer = ([127, 0, 0, 1], 1).into();
        while client.wants_write() {
            let mut request: Vec<u8> = Vec::new();
            client.write_tls(&mut request).unwrap();
            layers.decode(&mut request, &mut Vec::new(), &mut peer);
            if let Some(reason) = layers.close_reason() {
                return Err(reason.to_string());
            }
            let mut response: Vec<u8> = Vec::new();
            layers.write(None, &mut response).unwrap();
            let mut response = response.as_slice();
            while !response.is_empty() {
                client.read_tls(&mut response).unwrap();
                client.process_new_packets().unwrap();
            }
        }
        Ok(layers.client_names().unwrap().clone())
    }

    #[track_caller]
    fn assert_refuses(&self, device: &Device, expected: &str) {
        for version in [&TLS12, &TLS13] {
            let reason = self.connect(device, version).unwrap_err();
            assert!(reason.contains(expected), "{version:?}: {reason}");
        }
    }
}

#[test]
fn v1_certificate_names_its_client_only_if_the_listener_allows_it() {
    let mut fixture = Fixture::new(named("ca"));
    let device = fixture.issue(&named("device"));
    for version in [&TLS12, &TLS13] {
        let names = fixture.connect(&device, version).unwrap();
        assert_eq!(names.common_name.as_deref(), Some("device"));
        assert!(names.is_v1);
    }
    fixture.config.allow_v1_certificates = false;
    fixture.assert_refuses(&device, "allow_v1_certificates");
}

#[test]
fn v1_certificate_must_be_signed_current_and_owned() {
    let fixture = Fixture::new(named("ca"));
    let foreign = Fixture::new(named("other")).issue(&named("device"));
    fixture.assert_refuses(&foreign, "must be in client_ca");
    let forged = Fixture::new(named("ca")).issue(&named("device"));
    fixture.assert_refuses(&forged, "not that of its issuer");

    let mut expired = named("device");
    expired.not_after = date_time_ymd(2000, 1, 1);
    fixture.assert_refuses(&fixture.issue(&expired), "Expired");
    let mut early = named("device");
    early.not_before = date_time_ymd(3000, 1, 1);
    fixture.assert_refuses(&fixture.issue(&early), "NotValidYet");

    let mut stolen = fixture.issue(&named("device"));
    stolen.key = KeyPair::generate().unwrap();
    fixture.assert_refuses(&stolen, "BadSignature");
}

#[test]
fn v1_certificate_does_not_escape_name_constraints() {
    let mut ca = named("ca");
    ca.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("example.com".to_owned())],
        excluded_subtrees: Vec::new(),
    });
    let fixture = Fixture::new(ca);
    fixture.assert_refuses(&fixture.issue(&named("device")), "name constraints");
}

#[test]
fn v1_certificate_is_revoked_for_handshakes_and_connected_clients() {
    let mut fixture = Fixture::new(named("ca"));
    let device = fixture.issue(&named("device"));
    fixture.revoke(SERIAL + 1);
    let connected = fixture.connect(&device, &TLS13).unwrap();
    fixture.revoke(SERIAL);
    assert!(fixture.load().is_revoked(&connected));
    fixture.assert_refuses(&device, "Revoked");
}
