//! An OpenID Connect provider that issues whatever ID token a test asks for, including those that no
//! real provider would. `testing/console/keycloak` tests against a real one.
//!
//! It has the traits on which other clients have failed: a port in its issuer, `max-age=0` on every
//! response, and `application/jwk-set+json` as the type of its key set.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use data_encoding::{BASE64, BASE64URL_NOPAD};
use parking_lot::{Mutex, MutexGuard};
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};

pub(crate) const CLIENT_ID: &str = "quorate";
/// Has characters that must be form-encoded, also in a header.
pub(crate) const CLIENT_SECRET: &str = "hunter2+/:%";
pub(crate) const CONSOLE_URL: &str = "https://quorate.example.com/";

pub(crate) const DISCOVERY: &str = "/realm/.well-known/openid-configuration";
pub(crate) const KEYS: &str = "/keys";
pub(crate) const TOKEN: &str = "/token";

type Params = BTreeMap<String, String>;

pub(crate) struct ScriptedProvider {
    address: SocketAddr,
    script: Arc<Mutex<Script>>,
}

pub(crate) struct Script {
    pub(crate) issuer: String,
    /// The methods of client authentication in the discovery document.
    pub(crate) offered_methods: Vec<&'static str>,
    /// The only one that works.
    pub(crate) accepted_method: &'static str,
    /// Whether requests stay unanswered.
    pub(crate) hangs: bool,
    pub(crate) key: SigningKey,
    origin: String,
    /// The PKCE challenge and the ID token of each unused code.
    codes: BTreeMap<String, (String, String)>,
    /// The number of requests, by path.
    requests: BTreeMap<String, usize>,
    unanswered: Vec<TcpStream>,
    is_stopped: bool,
}

pub(crate) struct SigningKey {
    id: &'static str,
    pair: Ed25519KeyPair,
}

impl SigningKey {
    pub(crate) fn generate(id: &'static str) -> Self {
        let pkcs8 = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
        let pair = Ed25519KeyPair::from_pkcs8(pkcs8.as_ref()).unwrap();
        Self { id, pair }
    }

    pub(crate) fn sign(&self, claims: &Value) -> String {
        let signed = signing_input(&json!({"alg": "EdDSA", "kid": self.id}), claims);
        let signature = self.pair.sign(signed.as_bytes());
        format!("{signed}.{}", BASE64URL_NOPAD.encode(signature.as_ref()))
    }
}

/// A token without its last dot and its signature.
pub(crate) fn signing_input(header: &Value, claims: &Value) -> String {
    let parts = [header, claims].map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes()));
    parts.join(".")
}

pub(crate) fn query_of(url: &str) -> Params {
    let (_, query) = url.split_once('?').unwrap();
    form_urlencoded::parse(query.as_bytes())
        .into_owned()
        .collect()
}

impl ScriptedProvider {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let script = Arc::new(Mutex::new(Script {
            issuer: format!("http://{address}/realm"),
            offered_methods: vec!["client_secret_post", "client_secret_basic"],
            accepted_method: "client_secret_basic",
            hangs: false,
            key: SigningKey::generate("first"),
            origin: format!("http://{address}"),
            codes: BTreeMap::new(),
            requests: BTreeMap::new(),
            unanswered: Vec::new(),
            is_stopped: false,
        }));
        let shared = Arc::clone(&script);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if shared.lock().is_stopped {
                    break;
                }
                // A node may give up on a request.
                let _ = serve(stream, &shared);
            }
        });
        Self { address, script }
    }

    pub(crate) fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock()
    }

    pub(crate) fn requests(&self, path: &str) -> usize {
        self.script()
            .requests
            .get(path)
            .copied()
            .unwrap_or_default()
    }

    /// The claims with which Alice, a member of `ops`, would log in at `url`.
    pub(crate) fn claims(&self, url: &str) -> Value {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs();
        json!({
            "iss": self.script().issuer,
            "aud": CLIENT_ID,
            "sub": "4711",
            "email": "alice+mqtt@example.com",
            "groups": ["staff", "ops"],
            "nonce": query_of(url)["nonce"],
            "iat": now,
            "exp": now + 300,
        })
    }

    /// Returns a code for `id_token`, as if a person had logged in at `url`.
    pub(crate) fn authorize(&self, url: &str, id_token: String) -> String {
        let query = query_of(url);
        assert_eq!(query["response_type"], "code");
        assert_eq!(query["client_id"], CLIENT_ID);
        assert_eq!(query["redirect_uri"], CONSOLE_URL);
        assert_eq!(query["code_challenge_method"], "S256");
        // Entra ID refuses a request for the scope `groups`.
        assert_eq!(query["scope"], "openid profile email");
        let code = format!("code/{}", query["state"]);
        let grant = (query["code_challenge"].clone(), id_token);
        self.script().codes.insert(code.clone(), grant);
        code
    }
}

impl Drop for ScriptedProvider {
    fn drop(&mut self) {
        self.script().is_stopped = true;
        let _ = TcpStream::connect(self.address);
    }
}

fn serve(mut stream: TcpStream, script: &Mutex<Script>) -> io::Result<()> {
    let mut reader = BufReader::new(&stream);
    let mut lines = reader.by_ref().lines().map_while(Result::ok);
    let request_line = lines.next().unwrap_or_default();
    let path = request_line.split(' ').nth(1).unwrap_or_default();
    let headers: Params = lines
        .map_while(|line| {
            let (name, value) = line.split_once(": ")?;
            Some((name.to_lowercase(), value.to_owned()))
        })
        .collect();
    let length = headers.get("content-length");
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;
    let form: Params = form_urlencoded::parse(&body).into_owned().collect();

    let mut script = script.lock();
    *script.requests.entry(path.to_owned()).or_default() += 1;
    if script.hangs {
        script.unanswered.push(stream);
        return Ok(());
    }
    let result = match path {
        DISCOVERY => Ok(script.discovery_document()),
        KEYS => Ok(script.key_set()),
        TOKEN => script.redeem(headers.get("authorization"), &form),
        _ => Err("not_found"),
    };
    let status = if result.is_ok() {
        "200 OK"
    } else {
        "400 Bad Request"
    };
    let body = result
        .unwrap_or_else(|error| json!({"error": error}))
        .to_string();
    let subtype = if path == KEYS { "jwk-set+json" } else { "json" };
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: application/{subtype}\r\ncache-control: max-age=0\r\n\
         connection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(response.as_bytes())
}

impl Script {
    fn discovery_document(&self) -> Value {
        let origin = &self.origin;
        json!({
            "issuer": self.issuer,
            "authorization_endpoint": format!("{origin}/authorize?policy=staff"),
            "token_endpoint": format!("{origin}{TOKEN}"),
            "jwks_uri": format!("{origin}{KEYS}"),
            "token_endpoint_auth_methods_supported": self.offered_methods,
        })
    }

    fn key_set(&self) -> Value {
        let x = BASE64URL_NOPAD.encode(self.key.pair.public_key().as_ref());
        json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": self.key.id, "x": x}]})
    }

    fn redeem(&mut self, header: Option<&String>, form: &Params) -> Result<Value, &'static str> {
        let field = |name: &str| form.get(name).map(String::as_str);
        let basic = format!("Basic {}", BASE64.encode(b"quorate:hunter2%2B%2F%3A%25"));
        let method = match (header, field("client_id"), field("client_secret")) {
            (Some(header), None, None) if *header == basic => "client_secret_basic",
            (None, Some(CLIENT_ID), Some(CLIENT_SECRET)) => "client_secret_post",
            (None, Some(CLIENT_ID), None) => "none",
            _ => return Err("invalid_client"),
        };
        if method != self.accepted_method {
            return Err("invalid_client");
        }
        let (challenge, id_token) = self.codes.remove(&form["code"]).ok_or("invalid_grant")?;
        let hash = digest(&SHA256, form["code_verifier"].as_bytes());
        let is_proven = BASE64URL_NOPAD.encode(hash.as_ref()) == challenge;
        if !is_proven || field("redirect_uri") != Some(CONSOLE_URL) {
            return Err("invalid_grant");
        }
        Ok(json!({"id_token": id_token, "access_token": "unused", "token_type": "Bearer"}))
    }
}
