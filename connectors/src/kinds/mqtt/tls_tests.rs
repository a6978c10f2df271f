//! A bridge's TLS with certificates of X.509 version 1.

use std::io;
use std::sync::Arc;

use data_encoding::BASE64;
use quorate_model::object::{ConnectorSpec, Options};
use quorate_outbound::{Identity, Pem, TlsOptions, Trust, explain_handshake_error};
use ring::rand::SystemRandom;
use ring::signature::{Ed25519KeyPair, KeyPair};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConnection, Connection, ServerConfig, ServerConnection};

use super::Bridge;
use crate::settings::{Context, Settings};
use crate::sockets::Sockets;
use crate::tenancy::Tenancy;

const SEQUENCE: u8 = 0x30;
const ED25519: &[u8] = &[SEQUENCE, 5, 6, 3, 0x2b, 0x65, 0x70];
const COMMON_NAME: &[u8] = &[6, 3, 0x55, 4, 3];

fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let mut bytes = match (content.len() as u16).to_be_bytes() {
        [0, low @ 0..0x80] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    bytes.extend(content);
    bytes
}

fn bit_string(bytes: &[u8]) -> Vec<u8> {
    element(0x03, &[&[0], bytes])
}

/// A name and a key.
struct Party {
    name: Vec<u8>,
    pkcs8: Vec<u8>,
}

impl Party {
    fn new(common_name: &str) -> Self {
        let value = element(0x0c, &[common_name.as_bytes()]);
        let attribute = element(SEQUENCE, &[COMMON_NAME, &value]);
        let set = element(0x31, &[&attribute]);
        let pkcs8 = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
        Self {
            name: element(SEQUENCE, &[&set]),
            pkcs8: pkcs8.as_ref().to_vec(),
        }
    }

    fn key(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_pkcs8(&self.pkcs8).unwrap()
    }

    fn certify(&self, subject: &Self) -> Vec<u8> {
        let serial = element(0x02, &[&[1]]);
        let from = element(0x17, &["000101000000Z".as_bytes()]);
        let until = element(0x18, &["40000101000000Z".as_bytes()]);
        let validity = element(SEQUENCE, &[&from, &until]);
        let key = bit_string(subject.key().public_key().as_ref());
        let key = element(SEQUENCE, &[ED25519, &key]);
        let fields: [&[u8]; 6] = [&serial, ED25519, &self.name, &validity, &subject.name, &key];
        let content = element(SEQUENCE, &fields);
        let signature = bit_string(self.key().sign(&content).as_ref());
        element(SEQUENCE, &[&content, ED25519, &signature])
    }
}

fn pem(label: &str, der: &[u8]) -> String {
    let encoded = BASE64.encode(der);
    format!("-----BEGIN {label}-----\n{encoded}\n-----END {label}-----\n")
}

/// The TLS client of a bridge to `host` that trusts `ca`.
fn client(host: &str, ca: &Party, allows_v1: bool) -> Connection {
    let mut spec = ConnectorSpec {
        url: format!("mqtts://{host}"),
        ..ConnectorSpec::default()
    };
    spec.options
        .set("tls_ca", &pem("CERTIFICATE", &ca.certify(ca)));
    if allows_v1 {
        spec.options.set("allow_v1_certificates", "true");
    }
    let context = Context::for_connection_test(Tenancy::of_default(), Sockets::new(1));
    let settings = Settings::new(&spec, &Options::default(), &[], context).unwrap();
    let config = Bridge::new(&settings).unwrap().dialer.endpoint.tls.unwrap();
    let name = ServerName::try_from(host.to_owned()).unwrap();
    ClientConnection::new(config, name).unwrap().into()
}

/// A server for each version of TLS, which signs with the key of `owner`.
fn servers(certificate: &[u8], owner: &Party) -> [Connection; 2] {
    [&TLS12, &TLS13].map(|version| {
        let provider = quorate_outbound::provider();
        let key = PrivateKeyDer::Pkcs8(owner.pkcs8.clone().into());
        let key = provider.key_provider.load_private_key(key).unwrap();
        let identity = CertifiedKey::new(vec![certificate.to_vec().into()], key);
        let config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
        ServerConnection::new(Arc::new(config)).unwrap().into()
    })
}

fn transfer(from: &mut Connection, to: &mut Connection) -> Result<(), rustls::Error> {
    let mut records: Vec<u8> = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut records).unwrap();
    }
    let mut rest = records.as_slice();
    while !rest.is_empty() {
        to.read_tls(&mut rest).unwrap();
        to.process_new_packets()?;
    }
    Ok(())
}

fn handshake(mut client: Connection, mut server: Connection) -> Result<(), rustls::Error> {
    for _ in 0..2 {
        transfer(&mut client, &mut server)?;
        transfer(&mut server, &mut client)?;
    }
    assert!(!client.is_handshaking());
    Ok(())
}

#[test]
fn bridge_accepts_a_v1_certificate_only_if_allowed_signed_owned_and_for_its_host() {
    let ca = Party::new("ca");
    let namesake = Party::new("ca");
    let broker = Party::new("Broker.test");
    let by_address = Party::new("192.0.2.1");
    for (host, allows_v1, issuer, subject, owner, is_accepted) in [
        ("broker.test", true, &ca, &broker, &broker, true),
        ("192.0.2.1", true, &ca, &by_address, &by_address, true),
        ("broker.test", false, &ca, &broker, &broker, false),
        ("other.test", true, &ca, &broker, &broker, false),
        ("192.0.2.2", true, &ca, &by_address, &by_address, false),
        ("broker.test", true, &namesake, &broker, &broker, false),
        ("broker.test", true, &ca, &broker, &by_address, false),
    ] {
        for server in servers(&issuer.certify(subject), owner) {
            let result = handshake(client(host, &ca, allows_v1), server);
            assert_eq!(result.is_ok(), is_accepted, "{host}: {result:?}");
        }
    }
}

#[test]
fn refusal_of_a_v1_certificate_names_the_option_that_accepts_it() {
    let ca = Party::new("ca");
    let broker = Party::new("broker.test");
    let [server, _] = servers(&ca.certify(&broker), &broker);
    let error = handshake(client("broker.test", &ca, false), server).unwrap_err();
    let text = explain_handshake_error(io::Error::other(error)).to_string();
    assert!(
        text.ends_with("with allow_v1_certificates accepts"),
        "{text}"
    );
}

#[test]
fn client_certificate_may_have_version_1_but_needs_its_own_key() {
    let ca = Party::new("ca");
    let bridge = Party::new("bridge");
    let certificate = pem("CERTIFICATE", &ca.certify(&bridge));
    for (owner, is_usable) in [(&bridge, true), (&ca, false)] {
        let key = pem("PRIVATE KEY", &owner.pkcs8);
        let options = TlsOptions {
            trust: Trust::AnyCertificate,
            identity: Some(Identity {
                cert: Pem::Text(&certificate),
                key: Pem::Text(&key),
            }),
        };
        assert_eq!(options.client_config().is_ok(), is_usable);
    }
}
