//! Tests of TLS listeners: protocol versions, client certificates and certificate reloads.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use quinn::TransportConfig;
use quorate_conf::{AuthMethod, CertificateName, ListenerTls, TlsVersion, Verify};
use quorate_model::access::command::Edit;
use quorate_model::access::{TenantEdit, TenantSettings, TenantState};
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use rustls::version::{TLS12, TLS13};

use crate::support::users::{Users, connect_as};
use crate::support::{
    Client, Connector, QuicClient, TestBroker, TestCa, connect, message, quic_listener,
    server_config, stream_listener, tenants, wait_until, websocket_config, wrap_tls,
};

fn tls_broker(tls: ListenerTls) -> TestBroker {
    TestBroker::with_listeners(vec![stream_listener(Some(tls), None)])
}

/// Starts a TLS broker that accepts anonymous clients although it verifies certificates.
fn tls_broker_with_anonymous(tls: ListenerTls) -> TestBroker {
    TestBroker::with_config(|config| {
        config.listeners = vec![stream_listener(Some(tls), None)];
        config.auth.allow_anonymous = Some(true);
    })
}

fn requiring_certificates(ca: &TestCa) -> ListenerTls {
    ListenerTls {
        verify: Verify::Required,
        client_ca: Some(ca.file_path("ca.pem")),
        ..server_config(ca)
    }
}

fn tls_connector(tls: std::sync::Arc<rustls::ClientConfig>) -> Connector {
    Connector {
        tls: Some(tls),
        ..Connector::default()
    }
}

fn expect_served(broker: &TestBroker, connector: &Connector) {
    let mut client = connector.client(broker.address, "one");
    client.expect_nothing_pending();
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
    let tls_1_2 = tls_connector(ca.client_config_with(&[&TLS12], None, &[]));
    let tls_1_3 = tls_connector(ca.client_config_with(&[&TLS13], None, &["mqtt"]));
    let mut tls = server_config(&ca);
    let broker = tls_broker(tls.clone());
    for connector in [&tls_1_2, &tls_1_3, &tls_1_2, &tls_1_3] {
        expect_served(&broker, connector);
    }
    tls.min_version = TlsVersion::V1_3;
    let broker = tls_broker(tls);
    expect_served(&broker, &tls_1_3);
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
    let untrusted = || connector_with(Some(untrusted_ca.issue_client_identity("sensor")));
    for version in [&TLS12, &TLS13] {
        let mut tls = server_config(&ca);
        tls.verify = Verify::Required;
        tls.client_ca = Some(ca_path.clone());
        // The certificate alone authenticates a client; no user name is needed.
        let broker = tls_broker(tls.clone());
        let trusted =
            ca.client_config_with(&[version], Some(ca.issue_client_identity("sensor")), &[]);
        let trusted = tls_connector(trusted);
        for _ in 0..2 {
            expect_served(&broker, &trusted);
        }
        let error = handshake_error(&broker, &connector_with(None));
        assert!(error.contains("CertificateRequired"), "{error}");
        let error = handshake_error(&broker, &untrusted());
        assert!(
            error.contains("UnknownCA") || error.contains("DecryptError"),
            "{error}"
        );
        // With optional certificates, a client that has none is anonymous. An untrusted certificate
        // still fails the handshake.
        tls.verify = Verify::Optional;
        let broker = tls_broker_with_anonymous(tls.clone());
        expect_served(&broker, &trusted);
        let mut anonymous = connector_with(None).client(broker.address, "two");
        anonymous.expect_nothing_pending();
        let strict_broker = tls_broker(tls);
        expect_served(&strict_broker, &trusted);
        let stream = connector_with(None).open(strict_broker.address);
        let mut anonymous = Client::from_stream(stream, Version::V5);
        anonymous.send(&Packet::Connect(Connect::new(Version::V5, "two")));
        anonymous.expect_refusal(ReasonCode::NotAuthorized);
        handshake_error(&broker, &untrusted());
    }
}

/// Returns a connector with a certificate for `name`, and a TLS session cache of its own.
fn certified(ca: &TestCa, name: &str) -> Connector {
    let identity = Some(ca.issue_client_identity(name));
    tls_connector(ca.client_config_with(rustls::DEFAULT_VERSIONS, identity, &[]))
}

/// Returns the reason code of the CONNACK.
fn try_connect(connector: &Connector, address: SocketAddr, connect: &Connect<'_>) -> u8 {
    Client::from_stream(connector.open(address), connect.version).try_connect(connect)
}

#[test]
fn certificate_cannot_resume_the_session_of_another_name() {
    let ca = TestCa::generate();
    let broker = TestBroker::with_listeners(vec![
        stream_listener(Some(requiring_certificates(&ca)), None),
        stream_listener(Some(requiring_certificates(&ca)), Some(websocket_config())),
        quic_listener(requiring_certificates(&ca)),
    ]);
    let [tls, wss, quic] = [0, 1, 2].map(|index: usize| broker.broker().addresses()[index]);
    let persistent = Connect {
        clean_start: false,
        session_expiry_s: Some(60),
        // Unverified, and so without effect.
        user_name: Some("alice"),
        ..Connect::new(Version::V5, "id")
    };
    let over_websocket = |name: &str| Connector {
        has_websocket: true,
        ..certified(&ca, name)
    };
    let over_quic = |name: &str| {
        let identity = Some(ca.issue_client_identity(name));
        let config = ca.client_config_with(&[&TLS13], identity, &["mqtt"]);
        let client = QuicClient::open(quic, &config, TransportConfig::default()).unwrap();
        let mut control = client.client_on_new_stream(Version::V5);
        control.try_connect(&persistent)
    };
    let alice = certified(&ca, "alice");
    let mallory = certified(&ca, "mallory");
    let mut client = alice.connect(tls, &persistent);
    client.subscribe_to("a", QoS::AtLeastOnce);
    client.disconnect();
    let mut publisher = mallory.client(tls, "publisher");
    publisher.publish(&message("a", QoS::AtLeastOnce, b"private"));

    // Both connectors have connected before, and so resume their TLS sessions if they can.
    let refused = ReasonCode::NotAuthorized.byte();
    assert_eq!(try_connect(&mallory, tls, &persistent), refused);
    assert_eq!(
        try_connect(&over_websocket("mallory"), wss, &persistent),
        refused
    );
    assert_eq!(over_quic("mallory"), refused);
    let mut client = alice.connect(tls, &persistent);
    client.expect_and_ack("a", b"private");
    client.disconnect();
    assert_eq!(try_connect(&over_websocket("alice"), wss, &persistent), 0);
    assert_eq!(over_quic("alice"), 0);
}

#[test]
fn certificate_without_the_chosen_name_is_not_anonymous() {
    let ca = TestCa::generate();
    let broker = tls_broker_with_anonymous(ListenerTls {
        certificate_name: CertificateName::Email,
        ..requiring_certificates(&ca)
    });
    let connect = Connect::new(Version::V5, "id");
    let code = try_connect(&certified(&ca, "sensor"), broker.address, &connect);
    assert_eq!(code, ReasonCode::NotAuthorized.byte());
}

#[test]
fn listener_can_demand_both_certificate_and_password() {
    let ca = TestCa::generate();
    let mut listener = stream_listener(Some(requiring_certificates(&ca)), None);
    listener.common.authenticators = vec![AuthMethod::Password];
    let broker = TestBroker::with_listeners(vec![listener]);
    Users::add_to(&broker);
    let alice = |password| connect_as(Version::V5, "id", "alice", password);
    for (connect, reason) in [
        (Connect::new(Version::V5, "id"), ReasonCode::NotAuthorized),
        (alice("wrong"), ReasonCode::BadUserNameOrPassword),
        (alice("pencil"), ReasonCode::Success),
    ] {
        let code = try_connect(&certified(&ca, "alice"), broker.address, &connect);
        assert_eq!(code, reason.byte());
    }
}

#[test]
fn certificate_enters_the_tenant_of_its_ca_on_every_transport() {
    let ca = TestCa::generate();
    let config = ListenerTls {
        require_tenant_ca: true,
        ..requiring_certificates(&ca)
    };
    let listeners = vec![
        stream_listener(Some(config.clone()), None),
        quic_listener(config),
    ];
    // The CA must choose the tenant, so the listeners have none.
    let broker = TestBroker::in_default_tenant(|config| config.listeners = listeners);
    let [tls, quic] = [0, 1].map(|index: usize| broker.broker().addresses()[index]);
    let sensor = certified(&ca, "sensor");
    let connect = Connect::new(Version::V5, "id");
    let tenant = tenants::create(&broker.control_plane, "acme");
    let code = try_connect(&sensor, tls, &connect);
    assert_eq!(code, ReasonCode::NotAuthorized.byte());

    let pem = fs::read_to_string(ca.file_path("ca.pem")).unwrap();
    let update = TenantEdit::Update {
        id: tenant,
        expected: TenantSettings::default(),
        settings: TenantSettings {
            authorities: quorate_broker::authority_key_hashes(&pem).unwrap(),
            ..TenantSettings::default()
        },
    };
    tenants::edit(&broker.control_plane, Edit::Tenant(Box::new(update)));
    let identity = Some(ca.issue_client_identity("sensor"));
    let quic_config = ca.client_config_with(&[&TLS13], identity, &["mqtt"]);
    let over_quic = QuicClient::open(quic, &quic_config, TransportConfig::default()).unwrap();
    let clients = [sensor.client(tls, "tls"), over_quic.connect(&connect)];
    let suspend = TenantEdit::SetState {
        id: tenant,
        state: TenantState::Suspended,
    };
    tenants::edit(&broker.control_plane, Edit::Tenant(Box::new(suspend)));
    for mut client in clients {
        client.expect_disconnect(ReasonCode::NotAuthorized);
    }
}

#[test]
fn refusal_before_the_login_belongs_to_the_tenant_of_the_certificate() {
    let ca = TestCa::generate();
    let listeners = vec![stream_listener(Some(requiring_certificates(&ca)), None)];
    let broker = TestBroker::in_default_tenant(|config| config.listeners = listeners);
    let tenant = tenants::create(&broker.control_plane, "acme");
    let pem = fs::read_to_string(ca.file_path("ca.pem")).unwrap();
    let update = TenantEdit::Update {
        id: tenant,
        expected: TenantSettings::default(),
        settings: TenantSettings {
            authorities: quorate_broker::authority_key_hashes(&pem).unwrap(),
            ..TenantSettings::default()
        },
    };
    tenants::edit(&broker.control_plane, Edit::Tenant(Box::new(update)));
    let metrics = broker.broker().metrics();
    metrics.refuses_new_clients.store(true, Ordering::Relaxed);

    let connect = Connect::new(Version::V5, "id");
    let code = try_connect(&certified(&ca, "sensor"), broker.address, &connect);
    assert_eq!(code, ReasonCode::UseAnotherServer.byte());
    let in_tenant = ClientId::in_tenant(tenant, "id").unwrap();
    assert_eq!(metrics.refusals.refused_logins(&in_tenant).len(), 1);
    let in_default = ClientId::new("id").unwrap();
    assert!(metrics.refusals.refused_logins(&in_default).is_empty());
}

#[test]
fn abandoned_handshake_is_a_refusal_but_a_tcp_probe_is_not() {
    let ca = TestCa::generate();
    let broker = tls_broker(server_config(&ca));
    for (sends_hello, expected) in [(false, 0), (true, 1)] {
        let mut stream = wrap_tls(connect(broker.address), &ca.client_config());
        if sends_hello {
            stream.conn.write_tls(&mut stream.sock).unwrap();
        }
        stream.sock.shutdown(Shutdown::Write).unwrap();
        stream.sock.read_to_end(&mut Vec::new()).unwrap();
        let totals = broker.broker().metrics().refusals.totals();
        assert!(totals.contains(&("tls_handshake", expected)), "{totals:?}");
    }
}

#[test]
fn leaving_right_after_the_handshake_is_evidence_but_no_refusal() {
    let ca = TestCa::generate();
    let broker = tls_broker(server_config(&ca));
    for (data, expected) in [(&b"\x10"[..], 0), (&b""[..], 1)] {
        let mut stream = wrap_tls(connect(broker.address), &ca.client_config());
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock).unwrap();
        }
        stream.write_all(data).unwrap();
        stream.flush().unwrap();
        stream.sock.shutdown(Shutdown::Write).unwrap();
        stream.sock.read_to_end(&mut Vec::new()).unwrap();
        let metrics = broker.broker().metrics();
        let address = stream.sock.local_addr().unwrap().ip();
        let unused = metrics.refusals.unused_tls(address);
        assert_eq!(unused.map_or(0, |incident| incident.count), expected);
        assert!(metrics.refusals.totals().contains(&("tls_handshake", 0)));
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
    let mut existing_client = tls_connector(ca.client_config()).client(broker.address, "old");
    assert_eq!(server_certificate(&broker), first);
    // Overwriting the files has no effect until the reload.
    ca.issue_server_certificate();
    assert_eq!(server_certificate(&broker), first);
    let reload = || broker.broker().configurator().reload_files();
    reload().unwrap();
    let second = server_certificate(&broker);
    assert_ne!(second, first);
    existing_client.expect_nothing_pending();
    // A reload with a key that does not match the certificate fails and changes nothing.
    let certificate = fs::read(ca.file_path("server.pem")).unwrap();
    ca.issue_server_certificate();
    fs::write(ca.file_path("server.pem"), certificate).unwrap();
    let error = reload().unwrap_err().to_string();
    assert!(error.contains("server.key does not match"), "{error}");
    assert!(error.starts_with("listener tls.default: "), "{error}");
    assert_eq!(server_certificate(&broker), second);
    fs::remove_file(ca.file_path("server.key")).unwrap();
    let error = reload().unwrap_err().to_string();
    assert!(error.contains("server.key cannot be read"), "{error}");
    existing_client.expect_nothing_pending();
}

#[test]
fn revoked_certificate_is_disconnected_and_refused_on_every_transport() {
    let ca = TestCa::generate();
    let crl = ca.revoke(&[]);
    let config = ListenerTls {
        crl: Some(crl.clone()),
        ..requiring_certificates(&ca)
    };
    let broker = TestBroker::with_listeners(vec![
        stream_listener(Some(config.clone()), None),
        stream_listener(Some(config.clone()), Some(websocket_config())),
        quic_listener(config),
    ]);
    let [tls, wss, quic] = [0, 1, 2].map(|index: usize| broker.broker().addresses()[index]);
    let alice = certified(&ca, "alice");
    let mallory = certified(&ca, "mallory");
    let over_websocket = Connector {
        has_websocket: true,
        ..certified(&ca, "mallory")
    };
    let identity = Some(ca.issue_client_identity("mallory"));
    let quic_config = ca.client_config_with(&[&TLS13], identity, &["mqtt"]);
    let over_quic = QuicClient::open(quic, &quic_config, TransportConfig::default()).unwrap();
    let mut spared = alice.client(tls, "spared");
    let revoked = [
        mallory.client(tls, "tls"),
        over_websocket.client(wss, "wss"),
        over_quic.connect(&Connect::new(Version::V5, "quic")),
    ];
    // The WebSocket upgrade shows that the broker has completed the TLS handshake.
    let mut before_connect = Client::from_stream(over_websocket.open(wss), Version::V5);

    ca.revoke(&["mallory"]);
    broker.broker().configurator().reload_files().unwrap();
    for mut client in revoked {
        client.expect_disconnect(ReasonCode::NotAuthorized);
    }
    let code = before_connect.try_connect(&Connect::new(Version::V5, "late"));
    assert_eq!(code, ReasonCode::NotAuthorized.byte());
    spared.expect_nothing_pending();

    fs::write(&crl, "").unwrap();
    let error = broker.broker().configurator().reload_files().unwrap_err();
    assert!(error.to_string().contains("clients.crl"), "{error}");
    // The previous list holds. This connector would resume its TLS session if it could.
    let error = handshake_error(&broker, &mallory);
    assert!(error.contains("CertificateRevoked"), "{error}");
    expect_served(&broker, &alice);
}

#[test]
fn removing_a_ca_disconnects_only_its_clients_on_every_transport() {
    // Both have the same name, as when a CA is replaced because its key has leaked.
    let leaked = TestCa::generate();
    let kept = TestCa::generate();
    let bundle = leaked.file_path("bundle.pem");
    let pem = |ca: &TestCa| fs::read_to_string(ca.file_path("ca.pem")).unwrap();
    fs::write(&bundle, pem(&leaked) + &pem(&kept)).unwrap();
    let config = ListenerTls {
        client_ca: Some(bundle.clone()),
        ..requiring_certificates(&leaked)
    };
    let broker = TestBroker::with_listeners(vec![
        stream_listener(Some(config.clone()), Some(websocket_config())),
        quic_listener(config),
    ]);
    let [wss, quic] = [0, 1].map(|index: usize| broker.broker().addresses()[index]);
    let tls = |issuer: &TestCa, name, alpn| {
        let identity = Some(issuer.issue_client_identity(name));
        leaked.client_config_with(&[&TLS13], identity, alpn)
    };
    let over_websocket = |issuer, name| Connector {
        has_websocket: true,
        ..tls_connector(tls(issuer, name, &[]))
    };
    let over_quic = |issuer, name| {
        let config = tls(issuer, name, &["mqtt"]);
        QuicClient::open(quic, &config, TransportConfig::default()).unwrap()
    };
    let connect = |id| Connect::new(Version::V5, id);
    let quic_clients = [over_quic(&leaked, "a"), over_quic(&kept, "b")];
    let removed = [
        quic_clients[0].connect(&connect("a")),
        over_websocket(&leaked, "c").client(wss, "c"),
    ];
    let spared = [
        quic_clients[1].connect(&connect("b")),
        over_websocket(&kept, "d").client(wss, "d"),
    ];
    let before_connect = over_websocket(&leaked, "late").open(wss);

    fs::write(&bundle, pem(&kept)).unwrap();
    broker.broker().configurator().reload_files().unwrap();
    for mut client in removed {
        client.expect_disconnect(ReasonCode::NotAuthorized);
    }
    let code = Client::from_stream(before_connect, Version::V5).try_connect(&connect("late"));
    assert_eq!(code, ReasonCode::NotAuthorized.byte());
    for mut client in spared {
        client.expect_nothing_pending();
    }
    over_websocket(&kept, "e").client(wss, "e");
}

#[test]
fn ca_is_removed_although_its_revocation_list_stays() {
    let leaked = TestCa::generate();
    let kept = TestCa::generate();
    let read = |path: PathBuf| fs::read_to_string(path).unwrap();
    let pem = |ca: &TestCa| read(ca.file_path("ca.pem"));
    let bundle = kept.file_path("bundle.pem");
    fs::write(&bundle, pem(&leaked) + &pem(&kept)).unwrap();
    let crl = kept.file_path("both.crl");
    let lists = read(leaked.revoke(&[])) + &read(kept.revoke(&["mallory"]));
    fs::write(&crl, lists).unwrap();
    let broker = tls_broker(ListenerTls {
        client_ca: Some(bundle.clone()),
        crl: Some(crl),
        ..requiring_certificates(&kept)
    });
    let identity = Some(leaked.issue_client_identity("thief"));
    let thief = tls_connector(kept.client_config_with(&[&TLS13], identity, &[]));
    let mut removed = thief.client(broker.address, "thief");
    let mut spared = certified(&kept, "alice").client(broker.address, "alice");

    fs::write(&bundle, pem(&kept)).unwrap();
    let error = broker.broker().configurator().reload_files().unwrap_err();
    removed.expect_disconnect(ReasonCode::NotAuthorized);
    assert!(error.to_string().contains("remove the list"), "{error}");
    handshake_error(&broker, &thief);
    spared.expect_nothing_pending();
    let error = handshake_error(&broker, &certified(&kept, "mallory"));
    assert!(error.contains("CertificateRevoked"), "{error}");
}

#[test]
fn requiring_certificates_disconnects_only_clients_without_one() {
    let ca = TestCa::generate();
    let broker = tls_broker_with_anonymous(ListenerTls {
        verify: Verify::Optional,
        ..requiring_certificates(&ca)
    });
    let uncertified = tls_connector(ca.client_config_with(&[&TLS13], None, &[]));
    let mut refused = uncertified.client(broker.address, "refused");
    let mut spared = certified(&ca, "alice").client(broker.address, "alice");

    broker.reconfigure(|config| {
        config.listeners = vec![stream_listener(Some(requiring_certificates(&ca)), None)];
        config.auth.allow_anonymous = Some(true);
    });
    refused.expect_disconnect(ReasonCode::NotAuthorized);
    spared.expect_nothing_pending();
}

#[test]
fn changed_certificate_name_disconnects_only_the_clients_that_it_renames() {
    let ca = TestCa::generate();
    let broker = tls_broker(requiring_certificates(&ca));
    Users::add_to(&broker);
    let name_by = |certificate_name: CertificateName| {
        let tls = ListenerTls {
            certificate_name,
            ..requiring_certificates(&ca)
        };
        broker.reconfigure(|config| config.listeners = vec![stream_listener(Some(tls), None)]);
    };
    let mut by_certificate = certified(&ca, "sensor").client(broker.address, "sensor");
    let as_alice = connect_as(Version::V5, "id", "alice", "pencil");
    let mut by_password = certified(&ca, "alice").connect(broker.address, &as_alice);

    // The certificates have their common name as a DNS name too, but no email address.
    name_by(CertificateName::Dns);
    by_certificate.expect_nothing_pending();
    name_by(CertificateName::Email);
    by_certificate.expect_disconnect(ReasonCode::NotAuthorized);
    by_password.expect_nothing_pending();
}

#[test]
fn naming_clients_by_certificate_disconnects_the_anonymous_ones_that_have_one() {
    let ca = TestCa::generate();
    let listeners = |authenticators: &[AuthMethod]| {
        let tls = ListenerTls {
            verify: Verify::Optional,
            ..requiring_certificates(&ca)
        };
        let mut listener = stream_listener(Some(tls), None);
        listener.common.authenticators = authenticators.to_vec();
        listener.common.allow_anonymous = Some(true);
        vec![listener]
    };
    let broker = TestBroker::in_default_tenant(|config| {
        config.listeners = listeners(&[AuthMethod::Password]);
    });
    let mut renamed = certified(&ca, "sensor").client(broker.address, "sensor");
    let uncertified = tls_connector(ca.client_config_with(&[&TLS13], None, &[]));
    let mut spared = uncertified.client(broker.address, "spared");

    broker.reconfigure(|config| {
        config.listeners = listeners(&[AuthMethod::Certificate, AuthMethod::Password]);
        let consequences = broker.broker().configurator().consequences(config);
        assert_eq!(consequences.disconnects.len(), 1);
    });
    renamed.expect_disconnect(ReasonCode::NotAuthorized);
    spared.expect_nothing_pending();
    expect_served(&broker, &certified(&ca, "sensor"));
}

#[test]
fn requiring_a_tenant_ca_disconnects_only_the_clients_of_other_cas() {
    let unassigned = TestCa::generate();
    let owned = TestCa::generate();
    let pem = |ca: &TestCa| fs::read_to_string(ca.file_path("ca.pem")).unwrap();
    let bundle = owned.file_path("bundle.pem");
    fs::write(&bundle, pem(&unassigned) + &pem(&owned)).unwrap();
    let listeners = |require_tenant_ca: bool| {
        let tls = ListenerTls {
            client_ca: Some(bundle.clone()),
            require_tenant_ca,
            ..requiring_certificates(&owned)
        };
        vec![stream_listener(Some(tls), None)]
    };
    // The CA must choose the tenant, so the listener has none.
    let broker = TestBroker::in_default_tenant(|config| config.listeners = listeners(false));
    let update = TenantEdit::Update {
        id: tenants::create(&broker.control_plane, "acme"),
        expected: TenantSettings::default(),
        settings: TenantSettings {
            authorities: quorate_broker::authority_key_hashes(&pem(&owned)).unwrap(),
            ..TenantSettings::default()
        },
    };
    tenants::edit(&broker.control_plane, Edit::Tenant(Box::new(update)));
    let identity = Some(unassigned.issue_client_identity("stray"));
    let stray = tls_connector(owned.client_config_with(&[&TLS13], identity, &[]));
    let mut refused = stray.client(broker.address, "stray");
    let mut spared = certified(&owned, "sensor").client(broker.address, "sensor");

    broker.reconfigure(|config| config.listeners = listeners(true));
    refused.expect_disconnect(ReasonCode::NotAuthorized);
    spared.expect_nothing_pending();
}

#[test]
fn expiry_of_an_intermediate_ca_disconnects_its_clients_on_every_transport() {
    let ca = TestCa::generate();
    let broker = TestBroker::with_listeners(vec![
        stream_listener(Some(requiring_certificates(&ca)), None),
        quic_listener(requiring_certificates(&ca)),
    ]);
    let [tls, quic] = [0, 1].map(|index: usize| broker.broker().addresses()[index]);
    // Each handshake sees the same instant, so that a slow machine cannot fail it.
    let now = SystemTime::now();
    broker.control_plane.stop_time_of_day(now);
    let config = |name: &str, lifetime_s| {
        let identity = ca.issue_through_intermediate(name, now + Duration::from_secs(lifetime_s));
        ca.client_config_with(&[&TLS13], Some(identity), &["mqtt"])
    };
    let mut spared = tls_connector(config("a", 3_600)).client(tls, "a");
    let mut over_tls = tls_connector(config("b", 1)).client(tls, "b");
    let connection = QuicClient::open(quic, &config("c", 1), TransportConfig::default()).unwrap();
    let mut over_quic = connection.connect(&Connect::new(Version::V5, "c"));

    over_tls.expect_disconnect(ReasonCode::NotAuthorized);
    over_quic.expect_disconnect(ReasonCode::NotAuthorized);
    spared.expect_nothing_pending();
}

#[test]
fn expiry_of_a_ca_that_a_client_sends_but_does_not_need_spares_it() {
    /// Outlasts the client's own certificate.
    const FOREVER_S: u64 = 100_000_000_000;
    let ca = TestCa::generate();
    let broker = TestBroker::with_listeners(vec![
        stream_listener(Some(requiring_certificates(&ca)), None),
        quic_listener(requiring_certificates(&ca)),
    ]);
    let [tls, quic] = [0, 1].map(|index: usize| broker.broker().addresses()[index]);
    let now = SystemTime::now();
    broker.control_plane.stop_time_of_day(now);
    let config = |name: &str, lifetimes_s: &[u64]| {
        let expiries = lifetimes_s.iter().map(|&s| now + Duration::from_secs(s));
        let identity = ca.issue_through_renewed_ca(name, &Vec::from_iter(expiries));
        ca.client_config_with(&[&TLS13], Some(identity), &["mqtt"])
    };
    let mut over_tls = tls_connector(config("a", &[0, 1, 3_600])).client(tls, "a");
    let renewed = config("b", &[0, FOREVER_S]);
    let connection = QuicClient::open(quic, &renewed, TransportConfig::default()).unwrap();
    let mut over_quic = connection.connect(&Connect::new(Version::V5, "b"));
    let mut lapsed = tls_connector(config("c", &[0, 1])).client(tls, "c");
    let mut never_renewed = tls_connector(config("d", &[1])).client(tls, "d");

    lapsed.expect_disconnect(ReasonCode::NotAuthorized);
    never_renewed.expect_disconnect(ReasonCode::NotAuthorized);
    over_tls.expect_nothing_pending();
    over_quic.expect_nothing_pending();
}

#[test]
fn chain_with_too_many_paths_is_refused_although_one_is_valid() {
    let ca = TestCa::generate();
    let broker = tls_broker(requiring_certificates(&ca));
    for version in [&TLS12, &TLS13] {
        let connector = |namesakes| {
            let identity = ca.issue_with_namesakes("a", namesakes);
            tls_connector(ca.client_config_with(&[version], Some(identity), &[]))
        };
        // These have 129 and 651 paths.
        expect_served(&broker, &connector(4));
        let error = handshake_error(&broker, &connector(5));
        assert!(error.contains("CertificateUnknown"), "{error}");
    }
}

#[test]
fn chain_that_takes_too_many_signatures_is_refused_although_it_is_valid() {
    let ca = TestCa::generate();
    let broker = tls_broker(requiring_certificates(&ca));
    let connector = |forgeries| {
        let identity = ca.issue_with_forged_cas("a", forgeries);
        tls_connector(ca.client_config_with(&[&TLS13], Some(identity), &[]))
    };
    expect_served(&broker, &connector(8));
    let costly = connector(60);
    // The listener remembers the signatures, which must not change its verdict.
    for _ in 0..2 {
        let error = handshake_error(&broker, &costly);
        assert!(error.contains("CertificateUnknown"), "{error}");
    }
}

#[test]
fn expiry_of_a_chain_follows_changes_of_the_trusted_cas() {
    let ca = TestCa::generate();
    let bundle = ca.file_path("bundle.pem");
    let pem = |file: &str| fs::read_to_string(ca.file_path(file)).unwrap();
    fs::write(&bundle, pem("ca.pem")).unwrap();
    let broker = tls_broker(ListenerTls {
        client_ca: Some(bundle.clone()),
        ..requiring_certificates(&ca)
    });
    let trust = |cas: String| {
        fs::write(&bundle, cas).unwrap();
        broker.broker().configurator().reload_files().unwrap();
    };
    let now = SystemTime::now();
    broker.control_plane.stop_time_of_day(now);
    let expires = now + Duration::from_secs(3_600);
    let [mut anchored, mut lapsed] = ["a", "b"].map(|name| {
        let identity = ca.issue_through_intermediate(name, expires);
        let config = ca.client_config_with(&[&TLS13], Some(identity), &[]);
        tls_connector(config).client(broker.address, name)
    });

    // The logins' timers have an hour left. One that is set from now on has at most a second.
    broker.control_plane.stop_time_of_day(expires);
    // A CA in `client_ca` ends the path, so its own expiry does not count.
    trust(pem("ca.pem") + &pem("a-ca.pem"));
    lapsed.expect_disconnect(ReasonCode::NotAuthorized);
    anchored.expect_nothing_pending();

    // The root still vouches for the client, but only through the intermediate CA.
    trust(pem("ca.pem"));
    anchored.expect_disconnect(ReasonCode::NotAuthorized);
}

#[test]
fn certificate_expires_by_the_clock_of_the_cluster() {
    let ca = TestCa::generate();
    let broker = tls_broker(requiring_certificates(&ca));
    let hour = Duration::from_secs(3_600);
    // By this node's clock, it expired an hour ago.
    let expires = SystemTime::now() - hour;
    let identity = ca.issue_through_intermediate("a", expires);
    let connector = tls_connector(ca.client_config_with(&[&TLS13], Some(identity), &[]));
    broker.control_plane.stop_time_of_day(expires - hour);
    expect_served(&broker, &connector);
    broker.control_plane.stop_time_of_day(expires + hour);
    assert!(handshake_error(&broker, &connector).contains("CertificateExpired"));
}

#[test]
fn chain_that_expires_between_handshake_and_login_is_refused() {
    let ca = TestCa::generate();
    let listener = stream_listener(Some(requiring_certificates(&ca)), Some(websocket_config()));
    let broker = TestBroker::with_listeners(vec![listener]);
    let wss = broker.broker().addresses()[0];
    let now = SystemTime::now();
    broker.control_plane.stop_time_of_day(now);
    let hour = Duration::from_secs(3_600);
    let identity = ca.issue_through_intermediate("a", now + hour);
    let over_websocket = Connector {
        has_websocket: true,
        ..tls_connector(ca.client_config_with(&[&TLS13], Some(identity), &[]))
    };
    // The WebSocket upgrade shows that the broker has completed the TLS handshake.
    let mut client = Client::from_stream(over_websocket.open(wss), Version::V5);

    broker.control_plane.stop_time_of_day(now + 2 * hour);
    let code = client.try_connect(&Connect::new(Version::V5, "late"));
    assert_eq!(code, ReasonCode::NotAuthorized.byte());
}

#[test]
fn invalid_file_of_one_listener_does_not_delay_the_revocations_of_another() {
    let other_ca = TestCa::generate();
    let ca = TestCa::generate();
    let config = ListenerTls {
        crl: Some(ca.revoke(&[])),
        ..requiring_certificates(&ca)
    };
    let broker = TestBroker::with_listeners(vec![
        stream_listener(Some(server_config(&other_ca)), None),
        stream_listener(Some(config), None),
    ]);
    let address = broker.broker().addresses()[1];
    let mut mallory = certified(&ca, "mallory").client(address, "mallory");

    fs::remove_file(other_ca.file_path("server.key")).unwrap();
    ca.revoke(&["mallory"]);
    broker.broker().configurator().reload_files().unwrap_err();
    mallory.expect_disconnect(ReasonCode::NotAuthorized);
}

#[test]
fn retried_reload_touches_only_the_listener_that_failed() {
    let failing = TestCa::generate();
    let healthy = TestCa::generate();
    let broker = TestBroker::with_listeners(vec![
        stream_listener(Some(server_config(&failing)), None),
        stream_listener(Some(server_config(&healthy)), None),
    ]);
    let configurator = broker.broker().configurator();
    fs::remove_file(failing.file_path("server.key")).unwrap();
    configurator.reload_files().unwrap_err();
    configurator.reload_stale_files().unwrap_err();

    // Reading the healthy listener's files would now fail.
    fs::remove_file(healthy.file_path("server.key")).unwrap();
    failing.issue_server_certificate();
    configurator.reload_stale_files().unwrap();
    configurator.reload_files().unwrap_err();
}

#[test]
fn connection_closed_without_close_notify_is_removed() {
    let ca = TestCa::generate();
    let broker = tls_broker(server_config(&ca));
    drop(tls_connector(ca.client_config()).client(broker.address, "one"));
    wait_until(|| broker.connection_count() == 0);
}
