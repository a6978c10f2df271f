//! Tests of authentication by JWT and by an HTTP backend, against scripted HTTP servers.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::num::NonZeroU16;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use data_encoding::BASE64URL_NOPAD;
use quorate_conf::{HumanDuration, Secret};
use quorate_model::access::command::Edit;
use quorate_model::access::{TenantEdit, TenantState};
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair};
use socket2::{Domain, Socket, Type};

use crate::support::users::{Users, connect_as};
use crate::support::{
    Client, TEST_TIMEOUT, TestBroker, TestCa, connect, encode_packet, message, persistent_connect,
    server_config, stream_listener, tenants, wait_until, wrap_tls,
};

const SECRET: &str = "a secret of more than thirty-two bytes";
/// Longer than any test waits, so that only the server decides how a request ends.
const LONG_TIMEOUT: HumanDuration = HumanDuration::new(TEST_TIMEOUT.saturating_mul(3));

/// An HTTP server that runs until the test process exits.
struct Server {
    url: String,
    connections: Arc<AtomicUsize>,
}

impl Server {
    /// `respond` maps a request's body to a status and a body, or to `None` for no response.
    fn start(respond: impl Fn(&str) -> Option<(u16, String)> + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/path", listener.local_addr().unwrap());
        let connections = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        let respond = Arc::new(respond);
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                count.fetch_add(1, Ordering::SeqCst);
                let respond = Arc::clone(&respond);
                thread::spawn(move || serve(&stream, &*respond));
            }
        });
        Self { url, connections }
    }
}

/// A backend that holds each request until the test responds to it.
struct ManualBackend {
    url: String,
    requests: Receiver<HeldRequest>,
}

struct HeldRequest {
    body: String,
    response: SyncSender<(u16, String)>,
}

impl ManualBackend {
    fn start() -> Self {
        let (sender, requests) = sync_channel(0);
        let Server { url, .. } = Server::start(move |body| {
            let (response, responses) = sync_channel(1);
            let body = body.to_owned();
            sender.send(HeldRequest { body, response }).ok()?;
            responses.recv().ok()
        });
        Self { url, requests }
    }

    #[track_caller]
    fn next_request(&self) -> HeldRequest {
        self.requests.recv_timeout(TEST_TIMEOUT).unwrap()
    }
}

impl HeldRequest {
    fn has_password(&self, password: &str) -> bool {
        self.body.contains(&format!(r#""password":"{password}""#))
    }

    fn respond(self, result: &str) {
        let body = format!(r#"{{"result":"{result}"}}"#);
        self.response.send((200, body)).unwrap();
    }
}

fn serve(
    mut stream: &TcpStream,
    respond: &impl Fn(&str) -> Option<(u16, String)>,
) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut length = 0_usize;
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line)? == 0 {
            return Ok(());
        }
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
        if line == "\r\n" {
            let mut request = vec![0; std::mem::take(&mut length)];
            reader.read_exact(&mut request)?;
            if let Some((status, body)) = respond(&String::from_utf8_lossy(&request)) {
                let head = format!("HTTP/1.1 {status} Status\r\ncontent-length: {}", body.len());
                stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
            }
        }
    }
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64URL_NOPAD.encode(bytes.as_ref())
}

fn hs256(secret: &str, claims: &str) -> String {
    let signed = [encode(r#"{"alg":"HS256"}"#), encode(claims)].join(".");
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    format!("{signed}.{}", encode(hmac::sign(&key, signed.as_bytes())))
}

fn signing_key(id: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[id; 32]).unwrap()
}

fn signed_with_key(id: u8) -> String {
    let header = format!(r#"{{"alg":"EdDSA","kid":"{id}"}}"#);
    let claims = r#"{"sub":"carol","exp":4000000000}"#;
    let signed = [encode(header), encode(claims)].join(".");
    let signature = signing_key(id).sign(signed.as_bytes());
    format!("{signed}.{}", encode(signature))
}

fn key_set(id: u8) -> String {
    let x = encode(signing_key(id).public_key());
    format!(r#"{{"keys":[{{"kty":"OKP","crv":"Ed25519","kid":"{id}","x":"{x}"}}]}}"#)
}

/// A CONNECT from a user that is not stored in the cluster.
fn guest<'a>(id: &'a str, password: &'a str) -> Connect<'a> {
    connect_as(Version::V5, id, "guest", password)
}

/// Sends a guest's CONNECT from 127.0.0.2. All other clients connect from 127.0.0.1.
fn send_from_second_address(broker: &TestBroker, password: &str) -> Client {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let source = SocketAddr::from(([127, 0, 0, 2], 0));
    socket.bind(&source.into()).unwrap();
    socket.connect(&broker.address.into()).unwrap();
    let mut client = Client::from_socket(socket.into(), Version::V5);
    client.send(&Packet::Connect(guest("", password)));
    client
}

fn pending_logins(broker: &TestBroker) -> usize {
    let stats = &broker.broker().metrics().logins;
    stats.pending.load(Ordering::Relaxed)
}

fn seconds(count: u64) -> HumanDuration {
    HumanDuration::new(Duration::from_secs(count))
}

fn broker_with_secret() -> TestBroker {
    TestBroker::with_config(|config| {
        config.auth_jwt.secret = Some(Secret::new(SECRET));
        config.auth_jwt.require_exp = false;
    })
}

#[test]
fn token_names_the_client_and_carries_its_rules() {
    let broker = broker_with_secret();
    Users::add_to(&broker);
    let token = hs256(
        SECRET,
        r#"{"sub":"carol","acl":{"all":["own/${username}"]}}"#,
    );
    let mut carol = broker.connect(&guest("id", &token));
    carol.publish(&message("own/carol", QoS::AtLeastOnce, b"1"));
    let reason = carol.publish_for_reason(&message("own/guest", QoS::AtLeastOnce, b"1"));
    assert_eq!(reason, ReasonCode::NotAuthorized);
    // The user name is the same, but the token's subject is not.
    let other = hs256(SECRET, r#"{"sub":"mallory"}"#);
    broker.expect_refusal(&guest("id", &other), ReasonCode::NotAuthorized);
    let forged = hs256("guess", r#"{"sub":"carol"}"#);
    for wrong in [forged.as_str(), "not a token"] {
        broker.expect_refusal(&guest("new", wrong), ReasonCode::BadUserNameOrPassword);
    }
    broker.connect(&connect_as(Version::V5, "stored", "alice", "pencil"));
}

#[test]
fn backlog_is_withheld_from_a_narrower_token() {
    let wide = hs256(SECRET, r#"{"sub":"carol","acl":{"all":["a","b"]}}"#);
    let narrow = hs256(SECRET, r#"{"sub":"carol","acl":{"all":["a"]}}"#);
    let [with_wide, with_narrow] = [&wide, &narrow].map(|token| Connect {
        user_name: Some("guest"),
        password: Some(token.as_bytes()),
        ..persistent_connect(Version::V5, "id")
    });
    for max_offline_sessions in [0, 10] {
        let broker = TestBroker::with_config(|config| {
            config.auth_jwt.secret = Some(Secret::new(SECRET));
            config.auth_jwt.require_exp = false;
            config.mqtt.max_offline_sessions = max_offline_sessions;
        });
        broker.control_plane.enable_message_log();
        let mut publisher = broker.connect(&guest("publisher", &wide));
        broker.subscribe_offline(&with_wide, "#", QoS::AtLeastOnce);
        // The second message was stored when the session had already lost its right.
        for payload in ["owed", "not owed"] {
            broker.control_plane.wait_for_offline_session("id");
            publisher.publish(&message("b", QoS::AtLeastOnce, payload.as_bytes()));
            publisher.publish(&message("a", QoS::AtLeastOnce, b"open"));
            let mut client = broker.expect_session(&with_narrow, true);
            client.expect_and_ack("a", b"open");
            client.expect_nothing_pending();
            client.disconnect();
        }
        broker.control_plane.wait_for_offline_session("id");
        publisher.publish(&message("a", QoS::AtLeastOnce, b"last"));
        let mut client = broker.expect_session(&with_wide, true);
        client.expect_and_ack("b", b"owed");
        client.expect_and_ack("a", b"last");
    }
}

#[test]
fn keys_are_rotated_while_clients_stay_connected() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("secret");
    let token = |secret: &str| hs256(secret, r#"{"sub":"carol","exp":4000000000}"#);
    let refused = ReasonCode::BadUserNameOrPassword;
    let broker = TestBroker::start();
    let use_keys = |extra: &[&str]| {
        broker.reconfigure(|config| {
            config.auth_jwt.secret = Some(Secret::new(format!("file://{}", file.display())));
            config.auth_jwt.extra_secrets = extra.iter().copied().map(Secret::new).collect();
        });
    };
    let mut anonymous = broker.client(Version::V5, "anonymous");
    std::fs::write(&file, "second").unwrap();
    use_keys(&["first"]);
    anonymous.expect_disconnect(ReasonCode::NotAuthorized);
    let mut outdated = broker.connect(&guest("a", &token("first")));
    let mut connected = broker.connect(&guest("b", &token("second")));

    use_keys(&["unrelated", "first"]);
    outdated.expect_nothing_pending();
    use_keys(&[]);
    outdated.expect_disconnect(ReasonCode::NotAuthorized);
    broker.expect_refusal(&guest("c", &token("first")), refused);
    connected.expect_nothing_pending();

    std::fs::write(&file, "third").unwrap();
    broker.broker().configurator().reload_files().unwrap();
    connected.expect_disconnect(ReasonCode::NotAuthorized);
    broker.expect_refusal(&guest("d", &token("second")), refused);
    std::fs::write(&file, "").unwrap();
    broker.broker().configurator().reload_files().unwrap_err();
    broker.connect(&guest("e", &token("third")));

    // Once the secret's file has loaded, later retries do not read it again.
    let retry = || broker.broker().configurator().reload_stale_files();
    retry().unwrap_err();
    std::fs::write(&file, "fourth").unwrap();
    retry().unwrap();
    std::fs::write(&file, "").unwrap();
    retry().unwrap();
    broker.connect(&guest("f", &token("fourth")));
}

#[test]
fn removing_a_key_warns_only_if_it_has_admitted_a_client() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("secret");
    let broker = TestBroker::in_default_tenant(|_| {});
    let warns = |extra: &[&str]| {
        let mut disconnects = Vec::new();
        broker.reconfigure(|config| {
            config.auth_jwt.secret = Some(Secret::new(format!("file://{}", file.display())));
            config.auth_jwt.extra_secrets = extra.iter().copied().map(Secret::new).collect();
            let consequences = broker.broker().configurator().consequences(config);
            disconnects = consequences.disconnects;
        });
        !disconnects.is_empty()
    };
    let log_in = |id: &str, secret: &str| {
        let token = hs256(secret, r#"{"sub":"carol","exp":4000000000}"#);
        broker.connect(&guest(id, &token))
    };
    std::fs::write(&file, "new").unwrap();
    warns(&["old", "unused"]);
    let mut outdated = log_in("a", "old");
    let mut spared = log_in("b", "new");

    assert!(!warns(&["old"]));
    outdated.expect_nothing_pending();
    assert!(warns(&[]));
    outdated.expect_disconnect(ReasonCode::NotAuthorized);
    assert!(!warns(&["other"]));
    spared.expect_nothing_pending();

    // A replaced file is no change of the configuration, and must not hold up a reload.
    std::fs::write(&file, "newer").unwrap();
    assert!(!warns(&["other"]));
}

#[test]
fn stricter_token_settings_disconnect_only_the_clients_that_fail_them() {
    let broker = TestBroker::start();
    let require = |audience: Option<&str>, issuer: Option<&str>, require_exp: bool| {
        broker.reconfigure(|config| {
            config.auth_jwt.secret = Some(Secret::new("secret"));
            config.auth_jwt.audience = audience.map(str::to_owned);
            config.auth_jwt.issuer = issuer.map(str::to_owned);
            config.auth_jwt.require_exp = require_exp;
        });
    };
    require(None, None, false);
    let log_in = |id: &str, claims: &str| {
        let token = hs256("secret", &format!(r#"{{"sub":"{id}",{claims}}}"#));
        broker.connect(&guest(id, &token))
    };
    let mut other_audience = log_in("a", r#""iss":"id","aud":"app","exp":4000000000"#);
    let mut no_issuer = log_in("b", r#""aud":"quorate","exp":4000000000"#);
    let mut no_expiry = log_in("c", r#""iss":"id","aud":"quorate""#);
    let mut spared = log_in(
        "d",
        r#""iss":"id","aud":["app","quorate"],"exp":4000000000"#,
    );

    require(Some("quorate"), None, false);
    other_audience.expect_disconnect(ReasonCode::NotAuthorized);
    no_issuer.expect_nothing_pending();
    let mut of_many = log_in(
        "e",
        r#""iss":"id","aud":["a","b","c","quorate"],"exp":4000000000"#,
    );
    require(Some("quorate"), Some("id"), false);
    no_issuer.expect_disconnect(ReasonCode::NotAuthorized);
    no_expiry.expect_nothing_pending();
    require(Some("quorate"), Some("id"), true);
    no_expiry.expect_disconnect(ReasonCode::NotAuthorized);
    spared.expect_nothing_pending();
    of_many.expect_nothing_pending();
}

#[test]
fn changed_claim_settings_disconnect_only_the_clients_that_they_refuse_or_rename() {
    // The tokens choose the tenant, so the listener has none.
    let broker = TestBroker::in_default_tenant(|_| {});
    tenants::create(&broker.control_plane, "acme");
    let require = |claims: &[(&str, &str)], username_claim: &str, tenant_claim: Option<&str>| {
        broker.reconfigure(|config| {
            let jwt = &mut config.auth_jwt;
            jwt.secret = Some(Secret::new(SECRET));
            jwt.require_exp = false;
            jwt.username_claim = username_claim.to_owned();
            jwt.tenant_claim = tenant_claim.map(str::to_owned);
            for &(name, value) in claims {
                jwt.claims.insert(name.to_owned(), value.to_owned());
            }
        });
    };
    require(&[], "sub", None);
    let log_in = |id: &str, role: &str, device: &str, name: &str, org: &str| {
        let rights = format!(r#""roles":["user","{role}"],"device":"dev-{device}""#);
        let claims = format!(r#"{{"sub":"{id}","name":"{name}","org":"{org}",{rights}}}"#);
        broker.connect(&guest(id, &hs256(SECRET, &claims)))
    };
    let mut other_role = log_in("1", "viewer", "1", "1", "default");
    let mut other_device = log_in("2", "sensor", "9", "2", "default");
    let mut other_name = log_in("3", "sensor", "3", "9", "default");
    let mut other_tenant = log_in("4", "sensor", "4", "4", "acme");
    let mut spared = log_in("5", "sensor", "5", "5", "default");

    let claims = [("roles", "sensor"), ("device", "dev-${clientid}")];
    require(&claims[..1], "sub", None);
    other_role.expect_disconnect(ReasonCode::NotAuthorized);
    other_device.expect_nothing_pending();
    require(&claims, "sub", None);
    other_device.expect_disconnect(ReasonCode::NotAuthorized);
    other_name.expect_nothing_pending();
    require(&claims, "name", None);
    other_name.expect_disconnect(ReasonCode::NotAuthorized);
    other_tenant.expect_nothing_pending();
    require(&claims, "name", Some("org"));
    other_tenant.expect_disconnect(ReasonCode::NotAuthorized);

    let mut of_acme = log_in("6", "sensor", "6", "6", "acme");
    require(&[], "sub", None);
    of_acme.expect_disconnect(ReasonCode::NotAuthorized);
    spared.expect_nothing_pending();
}

#[test]
fn unbinding_the_user_name_warns_only_if_a_token_had_no_subject() {
    let broker = TestBroker::in_default_tenant(|_| {});
    let warns = |binds_user_name: bool| {
        let mut disconnects = Vec::new();
        broker.reconfigure(|config| {
            let jwt = &mut config.auth_jwt;
            jwt.secret = Some(Secret::new(SECRET));
            jwt.require_exp = false;
            if binds_user_name {
                jwt.claims
                    .insert("user".to_owned(), "${username}".to_owned());
            }
            let consequences = broker.broker().configurator().consequences(config);
            disconnects = consequences.disconnects;
        });
        !disconnects.is_empty()
    };
    let log_in = |id: &str, claims: &str| {
        let token = hs256(SECRET, claims);
        broker.connect(&connect_as(Version::V5, id, "bob", &token))
    };
    warns(true);
    let mut spared = log_in("1", r#"{"sub":"alice","user":"bob"}"#);
    assert!(!warns(false));

    assert!(warns(true));
    let mut renamed = log_in("2", r#"{"user":"bob"}"#);
    assert!(warns(false));
    renamed.expect_disconnect(ReasonCode::NotAuthorized);
    spared.expect_nothing_pending();
}

#[test]
fn backend_is_added_and_replaced_while_the_broker_runs() {
    let broker = TestBroker::start();
    for (result, reason) in [
        ("allow", 0),
        ("deny", ReasonCode::BadUserNameOrPassword.byte()),
    ] {
        let server = Server::start(move |_| Some((200, format!(r#"{{"result":"{result}"}}"#))));
        broker.reconfigure(|config| {
            config.auth_http.url = Some(server.url.clone());
            config.auth_http.timeout = LONG_TIMEOUT;
        });
        let mut client = broker.open_socket(Version::V5);
        assert_eq!(client.try_connect(&guest(result, "password")), reason);
    }
}

#[test]
fn refusal_belongs_to_the_suspended_tenant_that_the_backend_names() {
    let answer = r#"{"result":"allow","tenant":"acme"}"#;
    let server = Server::start(move |_| Some((200, answer.to_owned())));
    let broker = TestBroker::in_default_tenant(|config| {
        config.auth_http.url = Some(server.url.clone());
        config.auth_http.timeout = LONG_TIMEOUT;
    });
    let tenant = tenants::create(&broker.control_plane, "acme");
    let suspend = TenantEdit::SetState {
        id: tenant,
        state: TenantState::Suspended,
    };
    tenants::edit(&broker.control_plane, Edit::Tenant(Box::new(suspend)));

    broker.expect_refusal(&guest("id", "password"), ReasonCode::NotAuthorized);
    let refusals = &broker.broker().metrics().refusals;
    let in_tenant = ClientId::in_tenant(tenant, "id").unwrap();
    assert_eq!(refusals.refused_logins(&in_tenant).len(), 1);
    let in_default = ClientId::new("id").unwrap();
    assert!(refusals.refused_logins(&in_default).is_empty());
}

#[test]
fn removed_authenticator_disconnects_only_its_own_clients() {
    let server = Server::start(|_| Some((200, r#"{"result":"allow"}"#.to_owned())));
    let broker = TestBroker::start();
    let use_backend = |url: Option<&String>| {
        broker.reconfigure(|config| {
            config.auth_jwt.secret = Some(Secret::new(SECRET));
            config.auth_http.url = url.cloned();
            config.auth_http.timeout = LONG_TIMEOUT;
        });
    };
    use_backend(Some(&server.url));
    let token = hs256(SECRET, r#"{"sub":"carol","exp":4000000000}"#);
    let mut by_token = broker.connect(&guest("token", &token));
    let mut by_backend = broker.connect(&guest("backend", "password"));

    use_backend(None);
    by_backend.expect_disconnect(ReasonCode::NotAuthorized);
    by_token.expect_nothing_pending();
    broker.reconfigure(|_| {});
    by_token.expect_disconnect(ReasonCode::NotAuthorized);
}

#[test]
fn expiry_of_the_token_disconnects_the_client() {
    let broker = broker_with_secret();
    wait_until(|| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let expiry = now.as_secs() + 3;
        let token = hs256(SECRET, &format!(r#"{{"sub":"carol","exp":{expiry}}}"#));
        let mut client = broker.open_socket(Version::V5);
        let is_accepted = client.try_connect(&guest("id", &token)) == 0;
        if is_accepted {
            assert!(client.close_reason().is_some());
        }
        // The margin allows for rounding between the wall clock and the monotonic clock.
        let closed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        assert!((closed + Duration::from_millis(10)).as_secs() >= expiry);
        // On a stalled machine, the token may expire before it is checked. Try a new one.
        is_accepted
    });
}

#[test]
fn tls_client_that_leaves_during_its_login_takes_over_no_connection() {
    let (arrived, arrivals) = sync_channel(1);
    let (release, released) = sync_channel::<()>(1);
    let released = Mutex::new(released);
    let server = Server::start(move |body| {
        if body.contains("slow") {
            arrived.send(()).unwrap();
            released.lock().unwrap().recv().unwrap();
        }
        Some((200, r#"{"result":"allow"}"#.to_owned()))
    });
    let ca = TestCa::generate();
    let broker = TestBroker::with_config(|config| {
        config.listeners = vec![stream_listener(Some(server_config(&ca)), None)];
        config.auth_http.url = Some(server.url.clone());
        config.auth_http.timeout = LONG_TIMEOUT;
    });
    let open = || wrap_tls(connect(broker.address), &ca.client_config());
    let mut abandoned = open();
    let packet = encode_packet(Version::V5, &Packet::Connect(guest("id", "slow")));
    abandoned.write_all(&packet).unwrap();
    arrivals.recv().unwrap();
    abandoned.conn.send_close_notify();
    abandoned.flush().unwrap();
    abandoned.sock.shutdown(Shutdown::Write).unwrap();

    let mut current = Client::from_stream(Box::new(open()), Version::V5);
    current.connect(&guest("id", "fast"));
    // The broker ends the first attempt without waiting for its verdict.
    wait_until(|| broker.connection_count() == 1);
    release.send(()).unwrap();
    current.expect_nothing_pending();
}

#[test]
fn token_expires_by_the_clock_of_the_cluster() {
    let broker = broker_with_secret();
    let token = hs256(SECRET, r#"{"sub":"carol","iat":1000,"exp":5000}"#);
    let set_time = |seconds| {
        let time = UNIX_EPOCH + Duration::from_secs(seconds);
        broker.control_plane.stop_time_of_day(time);
    };
    set_time(1_000);
    broker
        .connect(&guest("id", &token))
        .expect_nothing_pending();
    for seconds in [0, 5_000] {
        set_time(seconds);
        assert_ne!(
            broker
                .open_socket(Version::V5)
                .try_connect(&guest("id", &token)),
            0
        );
    }
}

#[test]
fn key_set_is_fetched_again_for_an_unknown_key() {
    let response = Arc::new(Mutex::new((200, key_set(1))));
    let current = Arc::clone(&response);
    let server = Server::start(move |_| Some(current.lock().unwrap().clone()));
    let broker = TestBroker::with_config(|config| {
        config.auth_jwt.jwks_url = Some(server.url.clone());
    });
    let old = signed_with_key(1);
    let new = signed_with_key(2);
    broker.connect(&guest("old", &old));

    // A failed fetch leaves the keys in place.
    *response.lock().unwrap() = (500, String::new());
    broker.expect_refusal(&guest("new", &new), ReasonCode::ServerUnavailable);
    broker.connect(&guest("old", &old));

    // Simultaneous logins share one fetch.
    *response.lock().unwrap() = (200, key_set(2));
    let before = server.connections.load(Ordering::SeqCst);
    let clients = ["a", "b", "c"].map(|id| broker.send_connect(&guest(id, &new)));
    for mut client in clients {
        client.expect_accepted();
    }
    assert_eq!(server.connections.load(Ordering::SeqCst), before + 1);
    broker.expect_refusal(&guest("old", &old), ReasonCode::BadUserNameOrPassword);
}

#[test]
fn key_that_leaves_the_key_set_disconnects_its_clients() {
    let response = Arc::new(Mutex::new((200, key_set(1))));
    let current = Arc::clone(&response);
    let server = Server::start(move |_| Some(current.lock().unwrap().clone()));
    let broker = TestBroker::with_config(|config| {
        config.auth_jwt.jwks_url = Some(server.url.clone());
        config.auth_jwt.jwks_refresh = "1s".parse().unwrap();
    });
    let mut old = broker.connect(&guest("old", &signed_with_key(1)));
    *response.lock().unwrap() = (200, key_set(2));
    let mut new = broker.connect(&guest("new", &signed_with_key(2)));
    old.expect_disconnect(ReasonCode::NotAuthorized);
    new.expect_nothing_pending();
}

#[test]
fn backend_decides_for_users_that_are_not_stored() {
    // The password says how to respond.
    let server = Server::start(|request| {
        let has_password = |text: &str| request.contains(&format!(r#""password":"{text}""#));
        let responses = [
            ("allow", 200, r#"{"result":"allow"}"#.to_owned()),
            ("deny", 200, r#"{"result":"deny"}"#.to_owned()),
            ("forbidden", 403, String::new()),
            ("error", 500, String::new()),
            ("garbage", 200, "<html>".to_owned()),
            ("huge", 200, " ".repeat(1 << 20) + r#"{"result":"allow"}"#),
        ];
        let response = responses.into_iter().find(|entry| has_password(entry.0));
        response.map(|(_, status, body)| (status, body))
    });
    let broker = TestBroker::with_config(|config| {
        config.auth_http.url = Some(server.url.clone());
        config.auth_http.timeout = LONG_TIMEOUT;
    });
    Users::add_to(&broker);
    for _ in 0..20 {
        broker.connect(&guest("id", "allow")).disconnect();
    }
    let connections = server.connections.load(Ordering::SeqCst);
    assert!(connections < 10, "connections should be reused");
    for (password, reason) in [
        ("deny", ReasonCode::BadUserNameOrPassword),
        ("forbidden", ReasonCode::BadUserNameOrPassword),
        ("error", ReasonCode::ServerUnavailable),
        ("garbage", ReasonCode::ServerUnavailable),
        ("huge", ReasonCode::ServerUnavailable),
    ] {
        broker.expect_refusal(&guest("id", password), reason);
    }
    let stats = &broker.broker().metrics().logins;
    assert_eq!(stats.http_errors.load(Ordering::Relaxed), 3);
    // The backend cannot override a stored user's password.
    let alice = connect_as(Version::V5, "id", "alice", "allow");
    broker.expect_refusal(&alice, ReasonCode::BadUserNameOrPassword);
}

#[test]
fn refusal_reports_the_status_with_which_the_backend_passed_the_login_on() {
    let server = Server::start(|_| Some((404, String::new())));
    let broker = TestBroker::in_default_tenant(|config| {
        config.auth_http.url = Some(server.url.clone());
        config.auth_http.timeout = LONG_TIMEOUT;
    });
    let assert_reported = |id: &str| {
        let refusals = &broker.broker().metrics().refusals;
        let logins = refusals.refused_logins(&ClientId::new(id).unwrap());
        let (_, incident) = &logins[0];
        let (_, detail) = &incident.examples[0];
        assert!(detail.contains("responded with 404 Not Found"), "{detail}");
    };
    broker.expect_refusal(
        &guest("guest", "password"),
        ReasonCode::BadUserNameOrPassword,
    );
    assert_reported("guest");

    let without_credentials = Connect {
        user_name: None,
        password: None,
        ..guest("anonymous", "")
    };
    broker.expect_refusal(&without_credentials, ReasonCode::NotAuthorized);
    assert_reported("anonymous");
}

#[test]
fn hanging_backend_does_not_block_other_clients() {
    let backend = ManualBackend::start();
    let broker = TestBroker::with_config(|config| {
        config.auth_http.url = Some(backend.url.clone());
        config.auth_http.timeout = LONG_TIMEOUT;
    });
    Users::add_to(&broker);
    let send = |number| broker.send_connect(&guest(&format!("guest-{number}"), "secret"));
    let waiting: Vec<Client> = (0..20).map(send).collect();
    let held: Vec<HeldRequest> = waiting.iter().map(|_| backend.next_request()).collect();

    let mut alice = broker.connect(&connect_as(Version::V5, "alice", "alice", "pencil"));
    alice.subscribe_to("a", QoS::AtMostOnce);
    alice.send_publish(&message("a", QoS::AtMostOnce, b"1"));
    alice.expect_message("a", b"1");
    assert_eq!(pending_logins(&broker), waiting.len());

    for request in held {
        request.respond("allow");
    }
    for mut client in waiting {
        client.expect_accepted();
    }
}

#[test]
fn hanging_backend_denies_after_its_own_timeout() {
    let server = Server::start(|_| None);
    let broker = TestBroker::with_config(|config| {
        config.auth_http.url = Some(server.url.clone());
        config.auth_http.timeout = seconds(3);
        // The timeout for the CONNECT must not close a connection that waits for the backend.
        config.listeners[0].common.first_packet_timeout = seconds(2);
    });
    wait_until(|| {
        let mut client = broker.open_socket(Version::V5);
        // On a stalled machine, the CONNECT itself may be late. The broker then closes the
        // connection without a CONNACK, and the client tries again.
        let _ = client.try_send(&Packet::Connect(guest("id", "secret")));
        let Some(received) = client.try_receive() else {
            return false;
        };
        assert_eq!(received.as_connack().reason, ReasonCode::ServerUnavailable);
        client.expect_closed();
        true
    });
    let stats = &broker.broker().metrics().logins;
    assert_eq!(stats.http_errors.load(Ordering::Relaxed), 1);
}

/// The backend takes one request at a time, which shows the order in which logins are served.
/// `broker/auth/src/workers.rs` has the same test for the threads that check stored passwords.
#[test]
fn flood_of_wrong_passwords_does_not_delay_other_addresses() {
    let backend = ManualBackend::start();
    let broker = TestBroker::with_config(|config| {
        config.auth_http.url = Some(backend.url.clone());
        config.auth_http.timeout = LONG_TIMEOUT;
        config.auth_http.max_requests = 1;
        config.broker.threads = NonZeroU16::new(1);
    });
    Users::add_to(&broker);
    let mut bystander = broker.connect(&connect_as(Version::V5, "alice", "alice", "pencil"));
    // The count changes just before the queue does. A round trip through the only reactor shows
    // that both have.
    let mut wait_for_pending = |count: usize| {
        wait_until(|| pending_logins(&broker) == count);
        bystander.expect_nothing_pending();
    };
    let send_wrong_password = |_| send_from_second_address(&broker, "wrong");
    let flood: Vec<Client> = (0..20).map(send_wrong_password).collect();
    let mut request = backend.next_request();
    wait_for_pending(flood.len());

    // Even the user under attack waits only for the request in progress and for one more.
    let mut valid = broker.send_connect(&guest("valid", "correct"));
    wait_for_pending(flood.len() + 1);
    let mut denied = 0;
    while request.has_password("wrong") {
        request.respond("deny");
        denied += 1;
        request = backend.next_request();
    }
    assert!(denied <= 2, "{denied} wrong passwords were checked first");
    request.respond("allow");
    valid.expect_accepted();
    valid.expect_nothing_pending();

    // The passwords of closed connections are not checked, or they would precede `last`.
    let in_progress = backend.next_request();
    drop(flood);
    wait_for_pending(0);
    let _last = send_from_second_address(&broker, "last");
    in_progress.respond("deny");
    assert!(backend.next_request().has_password("last"));
}

/// Both kinds of backend share this code.
#[test]
fn slow_lookups_of_one_address_leave_requests_to_the_others() {
    for max_requests in [3, 8] {
        check_slow_lookups_of_one_address(max_requests);
    }
}

fn check_slow_lookups_of_one_address(max_requests: u16) {
    let backend = ManualBackend::start();
    let broker = TestBroker::with_config(|config| {
        config.auth_http.url = Some(backend.url.clone());
        config.auth_http.timeout = LONG_TIMEOUT;
        config.auth_http.max_requests = max_requests;
    });
    let _flood = [(); 20].map(|()| send_from_second_address(&broker, "slow"));
    let mut held = Vec::from_iter((1..max_requests).map(|_| backend.next_request()));
    wait_until(|| pending_logins(&broker) == 20);

    let mut valid = broker.send_connect(&guest("valid", "correct"));
    let request = backend.next_request();
    assert!(request.has_password("correct"));
    request.respond("allow");
    valid.expect_accepted();

    held.remove(0).respond("allow");
    assert!(backend.next_request().has_password("slow"));
}

#[test]
fn pending_login_times_out() {
    let server = Server::start(|_| None);
    let broker = TestBroker::with_config(|config| {
        config.auth_http.url = Some(server.url.clone());
        config.auth_http.timeout = seconds(60);
        config.auth.timeout = seconds(1);
    });
    broker.expect_refusal(&guest("id", "secret"), ReasonCode::ServerBusy);
}
