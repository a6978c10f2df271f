//! Tests of TLS listeners: protocol versions, client certificates and certificate reloads.
//!
//! `client_via` connects an MQTT client with the given version and client ID, and
//! `expect_nothing_pending` proves with a ping that its connection works. `listener` names every
//! listener `some.name`.

use std::fs;
use std::io::{Read, Write};

use quorate_broker::{ClientCertificates, ListenerTransport, TlsConfig, TlsVersion};
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use rustls::version::{TLS12, TLS13};

use crate::support::{
    Client, Connector, TestBroker, TestCa, connect, listener, server_config, wait_until, wrap_tls,
};

fn tls_broker(tls: TlsConfig) -> TestBroker {
    TestBroker::with_listeners(vec![listener(tls_transport(tls))])
}

/// Starts a TLS broker that refuses anonymous clients.
fn tls_broker_without_anonymous(tls: TlsConfig) -> TestBroker {
    TestBroker::with_config(|config| {
        config.listeners = vec![listener(tls_transport(tls))];
        config.authentication.allow_anonymous = false;
    })
}

fn tls_transport(tls: TlsConfig) -> ListenerTransport {
    ListenerTransport::Stream {
        proxy_protocol: false,
        tls: Some(tls),
        websocket: None,
    }
}

fn tls_connector(tls: std::sync::Arc<rustls::ClientConfig>) -> Connector {
    Connector {
        tls: Some(tls),
        ..Connector::default()
    }
}

/// Expects the TLS handshake to be rejected and returns the error text.
fn handshake_error(broker: &TestBroker, connector: &Connector) -> String {
    let tls = connector.tls.as_ref().unwrap();
    let mut stream = wrap_tls(connect(broker.address), tls);
    // With TLS 1.3, the client learns that its certificate was rejected only when it reads, so send
    // an arbitrary byte and read.
    let write_result = stream.write_all(&[0xc0]).and_then(|()| stream.flush());
    let read_result = write_result.and_then(|()| stream.read(&mut [0; 10]));
    read_result
        .expect_err("the broker should reject the handshake")
        .to_string()
}

#[test]
fn min_tls_version_and_alpn_are_enforced() {
    let ca = TestCa::generate();
    // The arguments are the TLS versions, the client certificate and the ALPN protocols.
    let tls_1_2 = tls_connector(ca.client_config_with(&[&TLS12], None, &[]));
    let tls_1_3 = tls_connector(ca.client_config_with(&[&TLS13], None, &["mqtt"]));
    let mut tls = server_config(&ca);
    let broker = tls_broker(tls.clone());
    for connector in [&tls_1_2, &tls_1_3, &tls_1_2, &tls_1_3] {
        broker
            .client_via(connector, Version::V5, "one")
            .expect_nothing_pending();
    }
    tls.min_version = TlsVersion::V1_3;
    let broker = tls_broker(tls);
    broker
        .client_via(&tls_1_3, Version::V5, "one")
        .expect_nothing_pending();
    assert!(handshake_error(&broker, &tls_1_2).contains("ProtocolVersion"));
    // A client that offers only another application protocol is rejected.
    let http2 = tls_connector(ca.client_config_with(&[&TLS13], None, &["h2"]));
    assert!(handshake_error(&broker, &http2).contains("NoApplicationProtocol"));
}

#[test]
fn client_certificates_are_verified_as_configured() {
    let ca = TestCa::generate();
    let untrusted_ca = TestCa::generate();
    let ca_path = ca.file_path("ca.pem");
    let connector_with =
        |identity| tls_connector(ca.client_config_with(rustls::DEFAULT_VERSIONS, identity, &[]));
    for version in [&TLS12, &TLS13] {
        let mut tls = server_config(&ca);
        tls.client_certificates = ClientCertificates::Required {
            ca: ca_path.clone(),
        };
        // The certificate alone authenticates a client; no user name is needed.
        let broker = tls_broker_without_anonymous(tls.clone());
        let trusted =
            ca.client_config_with(&[version], Some(ca.issue_client_identity("sensor")), &[]);
        let trusted = tls_connector(trusted);
        for _ in 0..2 {
            broker
                .client_via(&trusted, Version::V5, "one")
                .expect_nothing_pending();
        }
        let missing_cert_error = handshake_error(&broker, &connector_with(None));
        assert!(
            missing_cert_error.contains("CertificateRequired"),
            "{missing_cert_error}"
        );
        let untrusted_cert_error = handshake_error(
            &broker,
            &connector_with(Some(untrusted_ca.issue_client_identity("sensor"))),
        );
        assert!(
            untrusted_cert_error.contains("UnknownCA")
                || untrusted_cert_error.contains("DecryptError"),
            "{untrusted_cert_error}"
        );
        // With optional certificates, a client that has none is anonymous. An untrusted certificate
        // still fails the handshake.
        tls.client_certificates = ClientCertificates::Optional {
            ca: ca_path.clone(),
        };
        let broker = tls_broker(tls.clone());
        for connector in [&trusted, &connector_with(None)] {
            broker
                .client_via(connector, Version::V5, "one")
                .expect_nothing_pending();
        }
        let strict_broker = tls_broker_without_anonymous(tls);
        strict_broker
            .client_via(&trusted, Version::V5, "one")
            .expect_nothing_pending();
        let mut anonymous = Client::from_stream(
            connector_with(None).open(strict_broker.address),
            Version::V5,
        );
        anonymous.send(&Packet::Connect(Connect::new(Version::V5, "two")));
        anonymous.expect_refusal(ReasonCode::NotAuthorized);
        handshake_error(
            &broker,
            &connector_with(Some(untrusted_ca.issue_client_identity("sensor"))),
        );
    }
}

#[test]
fn certificate_reload_affects_only_new_connections() {
    let ca = TestCa::generate();
    let broker = tls_broker(server_config(&ca));
    let server_certificate = |broker: &TestBroker| {
        let mut stream = wrap_tls(connect(broker.address), &ca.client_config());
        stream.flush().unwrap();
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock).unwrap();
        }
        stream.conn.peer_certificates().unwrap()[0].clone()
    };
    let first = server_certificate(&broker);
    let mut existing_client =
        broker.client_via(&tls_connector(ca.client_config()), Version::V5, "old");
    assert_eq!(server_certificate(&broker), first);
    // Overwriting the files has no effect until the reload.
    ca.issue_server_certificate();
    assert_eq!(server_certificate(&broker), first);
    broker.broker().reload_certificates().unwrap();
    let second = server_certificate(&broker);
    assert_ne!(second, first);
    existing_client.expect_nothing_pending();
    // A reload with a key that does not match the certificate fails and changes nothing.
    let certificate = fs::read(ca.file_path("server.pem")).unwrap();
    ca.issue_server_certificate();
    fs::write(ca.file_path("server.pem"), certificate).unwrap();
    let error = broker
        .broker()
        .reload_certificates()
        .unwrap_err()
        .to_string();
    assert!(error.contains("server.key does not match"), "{error}");
    assert!(error.starts_with("listener some.name: "), "{error}");
    assert_eq!(server_certificate(&broker), second);
    fs::remove_file(ca.file_path("server.key")).unwrap();
    let error = broker
        .broker()
        .reload_certificates()
        .unwrap_err()
        .to_string();
    assert!(error.contains("server.key cannot be read"), "{error}");
    existing_client.expect_nothing_pending();
}

#[test]
fn connection_closed_without_close_notify_is_removed() {
    let ca = TestCa::generate();
    let broker = tls_broker(server_config(&ca));
    let mut client = Client::from_stream(
        tls_connector(ca.client_config()).open(broker.address),
        Version::V5,
    );
    client.connect(&Connect::new(Version::V5, "one"));
    drop(client);
    let connections = || {
        let metrics = broker.broker().metrics();
        metrics
            .connections
            .load(std::sync::atomic::Ordering::Relaxed)
    };
    wait_until(|| connections() == 0);
}
