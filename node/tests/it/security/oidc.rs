//! JWT authentication against a real OpenID Connect provider, the `oidc-provider` npm package.
//! `.ci/full oidc` installs it, and `oidc/provider.js` configures it.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet, SubscriptionOptions};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use tempfile::TempDir;

use crate::support::client::{Client, message, tcp_connect};
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::{holds_for, wait_for_listener, wait_until};

const AUDIENCE: &str = "urn:quorate:mqtt";
/// The lifetime of the tokens of the client `short-lived`; see `provider.js`.
const SHORT_LIFETIME: Duration = Duration::from_secs(8);

/// A running provider. Dropping it kills the process.
struct Provider {
    address: SocketAddr,
    child: Child,
}

impl Provider {
    fn start() -> Self {
        Self::start_on(SocketAddr::from(([127, 0, 0, 1], free_port())), "RS256")
    }

    fn start_on(address: SocketAddr, algorithm: &str) -> Self {
        let modules = std::env::var_os("OIDC_MODULES");
        let modules = modules.expect("OIDC_MODULES is not set; run `.ci/full oidc`");
        let child = Command::new("node")
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .arg("tests/it/security/oidc/provider.js")
            .args([address.port().to_string().as_str(), algorithm])
            .env("NODE_PATH", modules)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let provider = Self { address, child };
        wait_for_listener(address);
        provider
    }

    /// Restarts the provider with a new key, which withdraws the old one.
    fn rotate(self, algorithm: &str) -> Self {
        let address = self.address;
        drop(self);
        Self::start_on(address, algorithm)
    }

    fn token(&self, client: &str) -> String {
        self.token_for(client, AUDIENCE)
    }

    fn token_for(&self, client: &str, audience: &str) -> String {
        let form = format!(
            "grant_type=client_credentials&client_id={client}&client_secret=secret\
             &resource={audience}"
        );
        let request = format!(
            "POST /token HTTP/1.0\r\nhost: {}\r\ncontent-length: {}\r\n\
             content-type: application/x-www-form-urlencoded\r\n\r\n{form}",
            self.address,
            form.len()
        );
        let mut stream = tcp_connect(self.address);
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (_, body) = response.split_once("\r\n\r\n").unwrap();
        let json: serde_json::Value = serde_json::from_str(body).unwrap();
        json["access_token"].as_str().expect(body).to_owned()
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A node that trusts a provider.
struct Broker {
    node: Node,
    _dir: TempDir,
}

impl Broker {
    /// `overrides` are further settings.
    fn start(provider: &Provider, overrides: &[&str]) -> Self {
        let issuer = format!("http://{}", provider.address);
        let mut settings = vec![
            format!("auth.jwt.jwks_url={issuer}/jwks"),
            format!("auth.jwt.issuer={issuer}"),
            format!("auth.jwt.audience={AUDIENCE}"),
        ];
        settings.extend(overrides.iter().map(|setting| (*setting).to_owned()));
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start_serving(dir.path(), "core1", settings);
        Self { node, _dir: dir }
    }

    fn try_log_in(&self, name: &str, token: &str) -> Result<Client, ReasonCode> {
        let mut client = Client::open(self.node.mqtt_address(), Version::V5);
        client.send(&Packet::Connect(Connect {
            user_name: Some(name),
            password: Some(token.as_bytes()),
            ..Connect::new(Version::V5, name)
        }));
        let reason = client.receive().as_connack().reason;
        match reason {
            ReasonCode::Success => Ok(client),
            refusal => Err(refusal),
        }
    }

    /// Retries until the node has fetched the key of `token`.
    #[track_caller]
    fn log_in(&self, name: &str, token: &str) -> Client {
        wait_until("the token is accepted", || {
            self.try_log_in(name, token)
                .map_err(|reason| reason.to_string())
        })
    }

    /// A refusal because the node is busy or has no keys does not count.
    #[track_caller]
    fn assert_refused(&self, name: &str, token: &str) {
        let reason = self.try_log_in(name, token).err();
        let is_refused = matches!(
            reason,
            Some(ReasonCode::BadUserNameOrPassword | ReasonCode::NotAuthorized)
        );
        assert!(is_refused, "{reason:?}");
    }
}

#[test]
#[ignore = "needs Node.js, and oidc-provider in OIDC_MODULES"]
fn wrong_audience_and_tampered_token_are_refused() {
    let provider = Provider::start();
    let broker = Broker::start(&provider, &[]);
    let alice = provider.token("alice");
    let bob = provider.token("bob");
    broker.log_in("alice", &alice).disconnect();

    broker.assert_refused("alice", &provider.token_for("alice", "urn:another:service"));
    let (bob_claims, _) = bob.rsplit_once('.').unwrap();
    let (_, alice_signature) = alice.rsplit_once('.').unwrap();
    broker.assert_refused("bob", &format!("{bob_claims}.{alice_signature}"));
    broker.assert_refused("bob", &format!("{bob_claims}."));
    broker.log_in("bob", &bob).disconnect();
}

#[test]
#[ignore = "needs Node.js, and oidc-provider in OIDC_MODULES"]
fn acl_claim_is_enforced() {
    let provider = Provider::start();
    let broker = Broker::start(&provider, &[]);
    let mut alice = broker.log_in("alice", &provider.token("alice"));
    let mut bob = broker.log_in("bob", &provider.token("bob"));

    let options = SubscriptionOptions::from_qos(QoS::AtLeastOnce);
    let filters = ["devices/alice/#", "news", "devices/bob/#"].map(|filter| (filter, options));
    let granted = ReasonCode::GrantedQoS1;
    let denied = ReasonCode::NotAuthorized;
    assert_eq!(alice.subscribe(&filters), [granted, granted, denied]);
    for topic in ["devices/alice/command", "news"] {
        let forged = message(topic, QoS::AtLeastOnce, b"forged");
        assert_eq!(bob.publish_for_reason(&forged), denied);
    }
    alice.send_publish(&message("devices/alice/state", QoS::AtMostOnce, b"on"));
    alice.expect_message("devices/alice/state", b"on");
}

#[test]
#[ignore = "needs Node.js, and oidc-provider in OIDC_MODULES"]
fn client_is_disconnected_when_its_token_expires() {
    let provider = Provider::start();
    let broker = Broker::start(&provider, &[]);
    let mut alice = broker.log_in("alice", &provider.token("alice"));

    let requested_at = Instant::now();
    let token = provider.token("short-lived");
    let mut client = broker.log_in("short-lived", &token);
    client.expect_disconnect(ReasonCode::NotAuthorized);
    // The provider rounds the time of issue down to a whole second.
    assert!(requested_at.elapsed() >= SHORT_LIFETIME - Duration::from_secs(1));
    broker.assert_refused("short-lived", &token);
    alice.expect_nothing_pending();
}

/// With the default refresh interval, only a token of the new key can make the node fetch keys in time.
#[test]
#[ignore = "needs Node.js, and oidc-provider in OIDC_MODULES"]
fn rotated_key_replaces_the_withdrawn_one() {
    let mut provider = Provider::start();
    let broker = Broker::start(&provider, &[]);
    let mut token = provider.token("alice");
    broker.log_in("alice", &token).disconnect();

    for algorithm in ["RS256", "ES256"] {
        provider = provider.rotate(algorithm);
        let withdrawn = std::mem::replace(&mut token, provider.token("alice"));
        broker.log_in("alice", &token).disconnect();
        broker.assert_refused("alice", &withdrawn);
    }
}

#[test]
#[ignore = "needs Node.js, and oidc-provider in OIDC_MODULES"]
fn cached_keys_outlast_an_outage_until_the_next_refresh_succeeds() {
    let provider = Provider::start();
    let broker = Broker::start(&provider, &["auth.jwt.jwks_refresh=1s"]);
    let address = provider.address;
    let token = provider.token("alice");
    broker.log_in("alice", &token).disconnect();

    drop(provider);
    holds_for(Duration::from_secs(4), || {
        broker.try_log_in("alice", &token).unwrap().disconnect();
    });

    // The node sees no token with the new key, so only the periodic refresh can drop the old one.
    let _provider = Provider::start_on(address, "ES256");
    wait_until("the withdrawn key is refused", || {
        let refusal = broker.try_log_in("alice", &token).err();
        refusal.ok_or("still accepted".to_owned())
    });
    broker.assert_refused("alice", &token);
}
