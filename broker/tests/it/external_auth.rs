//! Tests of authentication by JWT and by an HTTP backend, against scripted HTTP servers.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use data_encoding::BASE64URL_NOPAD;
use quorate_conf::{HumanDuration, Secret};
use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair};

use crate::support::users::{Users, connect_as};
use crate::support::{TestBroker, message, wait_until};

const SECRET: &str = "a secret of more than thirty-two bytes";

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
        let (count, respond) = (Arc::clone(&connections), Arc::new(respond));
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

fn serve(
    mut stream: &TcpStream,
    respond: &impl Fn(&str) -> Option<(u16, String)>,
) -> io::Result<()> {
    let (mut reader, mut length) = (BufReader::new(stream), 0_usize);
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
    let signed = [encode(header), encode(r#"{"sub":"carol"}"#)].join(".");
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

fn seconds(count: u64) -> HumanDuration {
    HumanDuration::new(Duration::from_secs(count))
}

fn broker_with_secret() -> TestBroker {
    TestBroker::with_config(|config| config.auth_jwt.secret = Some(Secret::new(SECRET)))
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
fn expiry_of_the_token_disconnects_the_client() {
    let broker = broker_with_secret();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let claims = format!(r#"{{"sub":"carol","exp":{}}}"#, now.as_secs() + 3);
    let token = hs256(SECRET, &claims);
    let mut client = broker.connect(&guest("id", &token));
    assert!(client.close_reason().is_some());
    // The margin allows for rounding between the wall clock and the monotonic clock.
    let closed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    assert!((closed + Duration::from_millis(10)).as_secs() >= now.as_secs() + 3);
}

#[test]
fn key_set_is_fetched_again_for_an_unknown_key() {
    let response = Arc::new(Mutex::new((200, key_set(1))));
    let current = Arc::clone(&response);
    let server = Server::start(move |_| Some(current.lock().unwrap().clone()));
    let broker = TestBroker::with_config(|config| {
        config.auth_jwt.jwks_url = Some(server.url.clone());
    });
    let (old, new) = (signed_with_key(1), signed_with_key(2));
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
fn hanging_backend_denies_while_other_clients_keep_flowing() {
    let server = Server::start(|_| None);
    let broker = TestBroker::with_config(|config| {
        config.auth_http.url = Some(server.url.clone());
        config.auth_http.timeout = seconds(3);
        // Shorter than the wait for the backend, to which it must not apply.
        config.listeners[0].common.first_packet_timeout = seconds(2);
    });
    Users::add_to(&broker);
    let stats = &broker.broker().metrics().logins;
    let pending = || stats.pending.load(Ordering::Relaxed);
    let ids: Vec<String> = (0..20).map(|number| format!("guest-{number}")).collect();
    let waiting = ids
        .iter()
        .map(|id| broker.send_connect(&guest(id, "secret")));
    let waiting: Vec<_> = waiting.collect();
    wait_until(|| pending() == ids.len());
    let mut alice = broker.connect(&connect_as(Version::V5, "alice", "alice", "pencil"));
    alice.subscribe_to("a", QoS::AtMostOnce);
    alice.send_publish(&message("a", QoS::AtMostOnce, b"1"));
    alice.expect_message("a", b"1");
    assert_eq!(pending(), ids.len());
    for mut client in waiting {
        client.expect_refusal(ReasonCode::ServerUnavailable);
    }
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
