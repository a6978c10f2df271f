//! Credentials that end: revoked and expired certificates, tokens, and bans on address ranges.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use quorate_mqtt::packet::Connect;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::support::assertions::EXIT_CONFIG;
use crate::support::ca::TestCa;
use crate::support::client::{Client, connect_v5, tcp_connect};
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::{ensure, wait_for_listener, wait_for_text, wait_until};

pub(super) const JWT_SECRET: &str = "a-secret-of-more-than-thirty-two-bytes";
/// `{"sub":"carol"}`
const TOKEN_WITHOUT_EXP: &str = "\
    eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJjYXJvbCJ9.\
    0rzmAdYRzdTrS0cbNgQ3ty1nvr0Fhv-alRzKa8fiOAY";
/// `{"sub":"carol","exp":4000000000}`
pub(super) const TOKEN_WITH_EXP: &str = "\
    eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJjYXJvbCIsImV4cCI6NDAwMDAwMDAwMH0.\
    KGCTViWWITjGkXNV6P6ZZ7V8qD0QR4uEHWHH3qnqNa0";

/// Starts a node with the listener `tls.default`, and returns its address.
fn start_with_tls(node: Node, ca: &TestCa) -> (Node, SocketAddr) {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let node = node
        .with(["listeners.tcp.default.enabled=false"])
        .with([format!("listeners.tls.default.bind={address}")])
        .with(ca.listener_settings("tls.default"))
        .started();
    wait_for_listener(address);
    (node, address)
}

fn connect_tls(address: SocketAddr, config: Arc<ClientConfig>, id: &str) -> Client {
    let connection = ClientConnection::new(config, "127.0.0.1".try_into().unwrap()).unwrap();
    let stream = StreamOwned::new(connection, tcp_connect(address));
    let mut client = Client::from_stream(Box::new(stream), Version::V5);
    client.connect(&Connect::new(Version::V5, id));
    client
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn reload_disconnects_clients_with_revoked_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::generate();
    let client_ca = ca.file_path("ca.pem");
    let crl = ca.revoke(&[]);
    let node = Node::new(dir.path(), "single").with([
        "node.roles=core,replicant".to_owned(),
        format!("listeners.tls.default.client_ca={}", client_ca.display()),
        format!("listeners.tls.default.crl={}", crl.display()),
    ]);
    let (node, address) = start_with_tls(node, &ca);
    let [mut alice, mut mallory] = ["alice", "mallory"].map(|name| {
        let identity = Some(ca.issue_client_identity(name));
        let config = ca.client_config_with(rustls::DEFAULT_VERSIONS, identity, &[]);
        connect_tls(address, config, name)
    });
    ca.revoke(&["mallory"]);
    node.cli("config reload").expect_success();
    mallory.expect_disconnect(ReasonCode::NotAuthorized);

    fs::write(&crl, "not a list").unwrap();
    let output = node.cli("config reload");
    let error = output.expect_failure(EXIT_CONFIG);
    assert!(error.contains("unusable revocation list"), "{error}");
    alice.expect_nothing_pending();
    let alarms = || node.cli("cluster alarms").stdout;
    wait_for_text(&["certificate_reload_failed"], || Ok(alarms()));

    ca.revoke(&["mallory"]);
    node.cli("config reload").expect_success();
    wait_until("the alarm clears", || {
        let alarms = alarms();
        ensure(!alarms.contains("certificate_reload_failed"), alarms)
    });
}

#[test]
fn expiry_of_its_certificate_disconnects_the_client() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::generate();
    let client_ca = ca.file_path("client-ca.pem");
    let issuer_key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    fs::write(&client_ca, params.self_signed(&issuer_key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(params, issuer_key);
    let node = Node::new(dir.path(), "single").with([
        "node.roles=core,replicant".to_owned(),
        format!("listeners.tls.default.client_ca={}", client_ca.display()),
    ]);
    let (_node, address) = start_with_tls(node, &ca);
    let connect_for = |name: &str, lifetime: Duration| {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap() + lifetime;
        let chain = vec![params.signed_by(&key, &issuer).unwrap().der().clone()];
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let mut config = ClientConfig::clone(&ca.client_config());
        let identity = CertifiedKey::from_der(chain, key, config.crypto_provider()).unwrap();
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        connect_tls(address, Arc::new(config), name)
    };
    let mut lasting = connect_for("lasting", Duration::from_secs(3_600));
    let mut brief = connect_for("brief", Duration::from_secs(5));
    brief.expect_disconnect(ReasonCode::NotAuthorized);
    lasting.expect_nothing_pending();
}

#[test]
fn expired_certificate_has_a_metric_and_an_alarm() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::generate();
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.not_after = date_time_ymd(2020, 1, 1);
    let certificate = params.self_signed(&key).unwrap();
    fs::write(ca.file_path("server.pem"), certificate.pem()).unwrap();
    fs::write(ca.file_path("server.key"), key.serialize_pem()).unwrap();
    let node = Node::new(dir.path(), "single").with(["node.roles=core,replicant"]);
    let (node, _) = start_with_tls(node, &ca);
    let series = "quorate_certificate_expiry_timestamp_seconds\
                  {certificate=\"listeners.tls.default.cert\"} 1577836800";
    node.wait_for_http("/metrics", &[series]);
    let expected = ["certificate_expired", "listeners.tls.default.cert"];
    wait_for_text(&expected, || Ok(node.cli("cluster alarms").stdout));
}

#[test]
fn expired_certificates_for_other_servers_have_metrics_and_alarms() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let key = KeyPair::generate().unwrap();
    let valid_until = |year| {
        let mut params = CertificateParams::default();
        params.not_after = date_time_ymd(year, 1, 1);
        params.self_signed(&key).unwrap().pem()
    };
    let cert = write("client.pem", &valid_until(2020));
    let ca = write("ca.pem", &[valid_until(2020), valid_until(2100)].concat());
    let key = write("client.key", &key.serialize_pem());
    let settings = vec![
        "auth.http.url=https://127.0.0.1:1/".to_owned(),
        format!("auth.http.ca={ca}"),
        format!("auth.http.cert={cert}"),
        format!("auth.http.key={key}"),
    ];
    let node = Node::start_serving(dir.path(), "single", settings);
    let create = format!(
        "sink create hook --topic h --to https://127.0.0.1:1/ --tls-ca {ca} --tls-cert {cert} \
         --tls-key {key} --no-test"
    );
    node.cli(&create).expect_success();

    let series = [
        "{certificate=\"auth.http.cert\"} 1577836800",
        "{certificate=\"auth.http.ca\"} 4102444800",
        "{certificate=\"tls_cert\",kind=\"sink\",name=\"hook\"} 1577836800",
    ];
    node.wait_for_http("/metrics", &series);
    let expected = ["certificate_expired", "auth.http.cert", "tls_cert"];
    let alarms = wait_for_text(&expected, || Ok(node.cli("cluster alarms").stdout));
    assert!(!alarms.contains("auth.http.ca"), "{alarms}");
    assert!(!alarms.contains("tls_ca"), "{alarms}");
}

#[test]
fn ban_on_a_range_disconnects_and_refuses_its_addresses() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_serving(dir.path(), "single", Vec::new());
    let mut client = connect_v5(node.mqtt_address(), "device");
    node.cli("ban add address:127.0.0.0/8").expect_success();
    client.expect_disconnect(ReasonCode::AdministrativeAction);
    let mut client = Client::open(node.mqtt_address(), Version::V5);
    let code = client.try_connect(&Connect::new(Version::V5, "other"));
    assert_eq!(code, ReasonCode::Banned.byte());
    node.cli("ban remove address:127.0.0.0/8").expect_success();
    connect_v5(node.mqtt_address(), "other");
}

#[test]
fn token_without_an_expiry_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let settings = vec![format!("auth.jwt.secret={JWT_SECRET}")];
    let node = Node::start_serving(dir.path(), "single", settings);
    for (token, expected) in [
        (TOKEN_WITHOUT_EXP, ReasonCode::BadUserNameOrPassword),
        (TOKEN_WITH_EXP, ReasonCode::Success),
    ] {
        let connect = Connect {
            user_name: Some("guest"),
            password: Some(token.as_bytes()),
            ..Connect::new(Version::V5, "device")
        };
        let mut client = Client::open(node.mqtt_address(), Version::V5);
        assert_eq!(client.try_connect(&connect), expected.byte());
    }
}
