//! Tests of the client against a scripted peer, which plays the proxy, the server or both.

use std::assert_matches;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::client::HttpClient;
use crate::connector::Stream;
use crate::error::HttpError;
use crate::proxy::Proxies;
use crate::reach::{AllowList, Reach};
use crate::tls::{Identity, Pem, TlsOptions, TlsPart, Trust, provider};

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
const TUNNEL_OPEN: &str = "HTTP/1.1 200 Connection established\r\n\r\n";
/// For the user `u` with the password `hunter@2`.
const CREDENTIALS: &str = "Basic dTpodW50ZXJAMg==";

struct Peer(TcpListener);

impl Peer {
    async fn bind() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    async fn accept(&self) -> TcpStream {
        self.0.accept().await.unwrap().0
    }

    fn url(&self) -> String {
        format!("http://{}", self.0.local_addr().unwrap())
    }

    fn proxied_client(&self, url: &str, tls: &TlsOptions<'_>) -> HttpClient {
        let proxy = self.url().replace("//", "//u:hunter%402@");
        let proxies =
            Proxies::from_variables(&|name| name.starts_with("HTTP").then(|| proxy.clone()));
        HttpClient::new(&url.parse().unwrap(), tls, &proxies, Reach::Any).unwrap()
    }
}

/// A self-signed certificate for `server.test`, which also serves as the client's.
struct Certificate {
    cert: String,
    key: String,
}

impl Certificate {
    fn generate() -> Self {
        let generated = rcgen::generate_simple_self_signed(["server.test".to_owned()]).unwrap();
        Self {
            cert: generated.cert.pem(),
            key: generated.signing_key.serialize_pem(),
        }
    }

    fn options(&self) -> TlsOptions<'_> {
        options(&self.cert, &self.cert, &self.key)
    }

    /// Requires a client certificate.
    fn acceptor(&self) -> TlsAcceptor {
        let cert = CertificateDer::from_pem_slice(self.cert.as_bytes()).unwrap();
        let chain = CertificateDer::pem_slice_iter(self.cert.as_bytes()).map(Result::unwrap);
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(cert).unwrap();
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier.build().unwrap())
            .with_single_cert(chain.collect(), key)
            .unwrap();
        TlsAcceptor::from(Arc::new(config))
    }
}

fn options<'a>(ca: &'a str, cert: &'a str, key: &'a str) -> TlsOptions<'a> {
    TlsOptions {
        trust: Trust::Ca(Pem::Text(ca)),
        identity: Some(Identity {
            cert: Pem::Text(cert),
            key: Pem::Text(key),
        }),
    }
}

fn direct_client(url: &str) -> HttpClient {
    let tls = TlsOptions::default();
    HttpClient::new(&url.parse().unwrap(), &tls, &Proxies::none(), Reach::Any).unwrap()
}

/// Accepts a body of up to two bytes.
async fn get(client: &HttpClient, uri: &str) -> Result<Bytes, HttpError> {
    let request = Request::get(uri).body(Bytes::new()).unwrap();
    Ok(client.fetch(request, 2).await?.into_body())
}

/// Answers one request, and returns its head.
async fn answer(stream: &mut impl Stream, response: &str) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(char::from(stream.read_u8().await.unwrap()));
    }
    stream.write_all(response.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    head
}

#[tokio::test]
async fn only_a_connection_with_an_abandoned_request_is_reset() {
    let peer = Peer::bind().await;
    let client = direct_client(&peer.url());
    let mut rest = Vec::new();

    let receive = async {
        let mut stream = peer.accept().await;
        answer(&mut stream, "").await;
        stream
    };
    let mut stream = tokio::select! {
        result = get(&client, "/") => panic!("{result:?}"),
        stream = receive => stream,
    };
    let error = stream.read_to_end(&mut rest).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);

    let respond = async {
        let mut stream = peer.accept().await;
        answer(&mut stream, OK).await;
        stream
    };
    let (body, mut stream) = tokio::join!(get(&client, "/"), respond);
    assert_eq!(body.unwrap(), "ok");
    client.close_idle();
    assert_eq!(stream.read_to_end(&mut rest).await.unwrap(), 0);
}

#[tokio::test]
async fn https_is_tunnelled_and_only_the_proxy_sees_its_credentials() {
    let peer = Peer::bind().await;
    let certificate = Certificate::generate();
    let client = peer.proxied_client("https://server.test", &certificate.options());
    let script = async {
        let mut stream = peer.accept().await;
        let head = answer(&mut stream, TUNNEL_OPEN).await;
        assert!(head.starts_with("CONNECT server.test:443 "), "{head}");
        assert!(head.contains(CREDENTIALS), "{head}");
        let mut stream = certificate.acceptor().accept(stream).await.unwrap();
        answer(&mut stream, OK).await
    };
    let (body, head) = tokio::join!(get(&client, "https://server.test?a"), script);
    assert_eq!(body.unwrap(), "ok");
    assert_eq!(head, "GET /?a HTTP/1.1\r\nhost: server.test\r\n\r\n");
}

#[tokio::test]
async fn server_behind_a_tunnel_must_have_the_right_ca_and_name() {
    let peer = Peer::bind().await;
    let certificate = Certificate::generate();
    let other = Certificate::generate();
    for (url, trusted) in [
        ("https://server.test", &other),
        ("https://other.test", &certificate),
    ] {
        let client = peer.proxied_client(url, &trusted.options());
        let script = async {
            let mut stream = peer.accept().await;
            answer(&mut stream, TUNNEL_OPEN).await;
            assert!(certificate.acceptor().accept(stream).await.is_err());
        };
        let (result, ()) = tokio::join!(get(&client, "/"), script);
        assert!(matches!(result, Err(HttpError::Handshake { .. })), "{url}");
    }
}

#[tokio::test]
async fn server_whose_chain_has_too_many_paths_or_certificates_is_refused() {
    let peer = Peer::bind().await;
    let trusted = Certificate::generate();
    // All have the same name, but different keys.
    let namesakes = [(); 5].map(|()| Certificate::generate().cert).concat();
    // Copies of a certificate that is in a path do not continue it.
    let copies = |count| trusted.cert.repeat(count);
    for (cas, is_accepted) in [(copies(64), true), (copies(65), false), (namesakes, false)] {
        let presented = Certificate {
            cert: trusted.cert.clone() + &cas,
            key: trusted.key.clone(),
        };
        let client = peer.proxied_client("https://server.test", &trusted.options());
        let script = async {
            let mut stream = peer.accept().await;
            answer(&mut stream, TUNNEL_OPEN).await;
            if let Ok(mut stream) = presented.acceptor().accept(stream).await {
                answer(&mut stream, OK).await;
            }
        };
        let (result, ()) = tokio::join!(get(&client, "/"), script);
        assert_eq!(result.is_ok(), is_accepted, "{result:?}");
    }
}

#[tokio::test]
async fn plain_http_is_forwarded_and_an_error_page_is_not_a_response() {
    let peer = Peer::bind().await;
    for (content_type, is_response) in [("text/html", false), ("application/json", true)] {
        let client = peer.proxied_client("http://server.test", &TlsOptions::default());
        let refusal = format!("HTTP/1.1 403 Forbidden\r\ncontent-type: {content_type}\r\n\r\n");
        let script = async { answer(&mut peer.accept().await, &refusal).await };
        let (result, head) = tokio::join!(get(&client, "/a?b"), script);
        assert!(head.starts_with("GET http://server.test/a?b "), "{head}");
        assert!(head.contains(CREDENTIALS), "{head}");
        assert_eq!(result.is_ok(), is_response);
    }
}

#[tokio::test]
async fn route_fails_its_test_if_a_forwarding_proxy_cannot_reach_the_server() {
    let peer = Peer::bind().await;
    for (status, passes) in [(502, false), (407, false), (403, true), (501, true)] {
        let client = peer.proxied_client("http://server.test/hook", &TlsOptions::default());
        let page = format!("HTTP/1.1 {status} Status\r\ncontent-type: text/html\r\n\r\n");
        let script = async { answer(&mut peer.accept().await, &page).await };
        let (result, head) = tokio::join!(client.test_route(), script);
        assert!(head.starts_with("OPTIONS http://server.test/ "), "{head}");
        assert_eq!(result.is_ok(), passes, "{status}");
    }
    // Nothing responds, so this would hang if it made a request.
    direct_client(&peer.url()).test_route().await.unwrap();
}

#[tokio::test]
async fn route_fails_its_test_if_the_server_requires_a_missing_certificate() {
    let peer = Peer::bind().await;
    let certificate = Certificate::generate();
    let mut tls = certificate.options();
    tls.identity = None;
    let client = peer.proxied_client("https://server.test", &tls);
    let script = async {
        let mut stream = peer.accept().await;
        answer(&mut stream, TUNNEL_OPEN).await;
        assert!(certificate.acceptor().accept(&mut stream).await.is_err());
        stream
    };
    let (result, _stream) = tokio::join!(client.test_route(), script);
    assert_matches!(result, Err(HttpError::Blocked { .. }));
}

#[tokio::test]
async fn route_fails_its_test_if_nginx_refuses_the_certificate() {
    let peer = Peer::bind().await;
    let certificate = Certificate::generate();
    for (page, passes) in [
        ("<title>400 The SSL certificate error</title>", false),
        ("<title>400 Bad Request</title>", true),
    ] {
        let client = peer.proxied_client("https://server.test", &certificate.options());
        let length = page.len();
        let response = format!("HTTP/1.1 400 Bad\r\ncontent-length: {length}\r\n\r\n{page}");
        let script = async {
            let mut stream = peer.accept().await;
            answer(&mut stream, TUNNEL_OPEN).await;
            let mut stream = certificate.acceptor().accept(stream).await.unwrap();
            answer(&mut stream, &response).await
        };
        let (result, head) = tokio::join!(client.test_route(), script);
        assert!(head.starts_with("OPTIONS / "), "{head}");
        assert_eq!(result.is_ok(), passes, "{page}");
    }
}

#[tokio::test]
async fn unusable_proxy_is_not_bypassed() {
    let proxies = Proxies::from_variables(&|_| Some("socks5://proxy:1".to_owned()));
    let url = "http://server.test".parse().unwrap();
    let client = HttpClient::new(&url, &TlsOptions::default(), &proxies, Reach::Any).unwrap();
    assert!(proxies.check(&url).is_err());
    let error = client.connect().await.unwrap_err().to_string();
    assert!(error.contains("HTTP_PROXY must look like"), "{error}");
}

#[tokio::test]
async fn proxy_does_not_widen_a_limited_reach() {
    struct Nothing;
    impl AllowList for Nothing {
        fn owner(&self) -> u32 {
            1
        }

        fn allows(&self, _: IpAddr) -> bool {
            false
        }

        fn refusal(&self, host: &str) -> String {
            format!("{host} is refused")
        }
    }
    let peer = Peer::bind().await;
    let proxies = Proxies::from_variables(&|name| name.starts_with("HTTP").then(|| peer.url()));
    let url = "http://192.0.2.1".parse().unwrap();
    let reach = Reach::Only(Arc::new(Nothing));
    let client = HttpClient::new(&url, &TlsOptions::default(), &proxies, reach).unwrap();
    let error = client.connect().await.unwrap_err().to_string();
    assert!(error.ends_with("192.0.2.1 is refused"), "{error}");
}

#[tokio::test]
async fn refusal_names_the_proxy_but_no_secret() {
    let peer = Peer::bind().await;
    let certificate = Certificate::generate();
    for server in ["http://server.test", "https://server.test"] {
        let url = format!("{server}/?token=hunter");
        let client = peer.proxied_client(&url, &certificate.options());
        let refusal = "HTTP/1.1 407 Proxy Authentication Required\r\n\r\n";
        let script = async { answer(&mut peer.accept().await, refusal).await };
        let (result, _) = tokio::join!(get(&client, &url), script);
        let error = result.unwrap_err().to_string();
        let route = format!("{server} through the proxy {}", peer.url());
        assert!(error.contains(&route), "{error}");
        assert!(error.to_lowercase().contains("proxy auth"), "{error}");
        assert!(!error.contains("hunter"), "{error}");
    }
}

#[tokio::test]
async fn connection_is_reused_and_replaced_if_it_fails() {
    let peer = Peer::bind().await;
    let client = direct_client(&peer.url());
    let requests = async {
        client.connect().await.unwrap();
        for path in ["/1", "/2"] {
            assert_eq!(get(&client, path).await.unwrap(), "ok");
        }
    };
    let script = async {
        let mut stream = peer.accept().await;
        assert!(answer(&mut stream, OK).await.starts_with("GET /1 "));
        assert!(answer(&mut stream, "").await.starts_with("GET /2 "));
        drop(stream);
        let mut stream = peer.accept().await;
        assert!(answer(&mut stream, OK).await.starts_with("GET /2 "));
    };
    tokio::join!(requests, script);
}

#[tokio::test]
async fn request_on_a_new_connection_is_not_repeated() {
    let peer = Peer::bind().await;
    let client = direct_client(&peer.url());
    let script = async move {
        let mut stream = peer.accept().await;
        // A second attempt would fail to connect.
        drop(peer);
        answer(&mut stream, "").await;
    };
    let (result, ()) = tokio::join!(get(&client, "/"), script);
    assert_matches!(result, Err(HttpError::Exchange { .. }));
}

#[tokio::test]
async fn http2_response_is_explained() {
    const SETTINGS_FRAME: &str = "\0\0\0\x04\0\0\0\0\0";
    let peer = Peer::bind().await;
    let client = direct_client(&peer.url());
    let script = async {
        let mut stream = peer.accept().await;
        answer(&mut stream, SETTINGS_FRAME).await;
    };
    let (result, ()) = tokio::join!(get(&client, "/"), script);
    assert_matches!(result, Err(HttpError::Exchange { reason, .. }) if reason.contains("HTTP/2"));
}

#[tokio::test]
async fn long_response_fails_and_closes_its_connection() {
    let peer = Peer::bind().await;
    let client = direct_client(&peer.url());
    let script = async {
        let mut stream = peer.accept().await;
        answer(&mut stream, "HTTP/1.1 200 OK\r\n\r\nlong").await;
        assert!(stream.read_u8().await.is_err());
    };
    let (result, ()) = tokio::join!(get(&client, "/"), script);
    let error = result.unwrap_err().to_string();
    assert!(error.ends_with("longer than 2 bytes"), "{error}");
}

#[tokio::test]
async fn failure_to_connect_keeps_its_kind() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let tcp = direct_client(&format!("http://{}", socket.local_addr().unwrap()));
    let unix = HttpClient::unix(Path::new("/no/socket"));
    for (client, kind) in [
        (tcp, ErrorKind::ConnectionRefused),
        (unix, ErrorKind::NotFound),
    ] {
        let Err(HttpError::Connect { source, .. }) = client.connect().await else {
            panic!("expected a failure to connect to {client}");
        };
        assert_eq!(source.kind(), kind);
    }
}

#[test]
fn tls_errors_name_the_part_without_quoting_it() {
    let Certificate { cert, key } = Certificate::generate();
    let other = Certificate::generate();
    let broken = "-----BEGIN hunter2";
    let missing = TlsOptions::from_files(Some(Path::new("/no/ca")), None);
    for (tls, part) in [
        (missing, TlsPart::Ca),
        (options(broken, &cert, &key), TlsPart::Ca),
        (options(&cert, &key, &key), TlsPart::Cert),
        (options(&cert, &cert, broken), TlsPart::Key),
        (options(&cert, &cert, &other.key), TlsPart::Key),
    ] {
        let error = tls.client_config().unwrap_err();
        assert_eq!(error.part, part, "{error}");
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }
}
