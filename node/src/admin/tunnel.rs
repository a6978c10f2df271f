//! Carries admin API requests from a replicant to a core, over the transport.
//!
//! The core checks the caller's key itself, and trusts the replicant only for the caller's address.
//! A request is one call. The body of an import follows in further calls, one chunk at a time,
//! which the core accepts only as fast as its handler reads them:
//!
//! ```text
//! Ping -> Request ------------------------------> response
//!            Chunk -> Chunk -> ... -> last Chunk
//! ```
//!
//! A response of unknown length, which is a backup, is fetched with one `Pull` per chunk.
//!
//! The same service carries the queries of `members` between any two nodes.
//!
//! A message is a 4-byte length, a JSON header of that length, and a body.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::Request;
use axum::http::header::{
    ALLOW, AUTHORIZATION, CONTENT_TYPE, HeaderName, RETRY_AFTER, WWW_AUTHENTICATE,
};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream;
use parking_lot::Mutex;
use quorate_admin::api::{Code, Problem, RECOVERY_PATH, REVOCATIONS_PATH};
use quorate_admin::{
    AdminService, HttpError, LOGIN_PATH, Peer, STALE_HEADER, body_limit, is_import, is_login_path,
    read_at_least, read_body,
};
use quorate_model::ids::{NodeId, Origin};
use quorate_transport::{Caller, KnownPeer, Serve, Service, Transport};
use quorate_wiring::ClusterHandle;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::problems::{no_core, not_in_cluster};

const CHUNK_BYTES: usize = 256 * 1024;
const MAX_RESPONSE_BYTES: usize = 16 * 1024 * 1024;

/// Anyone can send a login request without an API key, so only this many of each kind are
/// forwarded at once. Others wait for up to `LOGIN_QUEUE_TIMEOUT`.
const MAX_CONCURRENT_LOGINS: usize = 8;
const LOGIN_QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

const PING_TIMEOUT: Duration = Duration::from_secs(2);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const RECOVERY_TIMEOUT: Duration = Duration::from_hours(1);
const IMPORT_TIMEOUT: Duration = Duration::from_secs(600);

/// How long a response waits for the replicant to apply what the core had applied, so that the
/// caller's next read sees its change.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The response to a ping or chunk that was accepted. Any failure is an empty response.
const ACK: &[u8] = b"ok";

/// The only headers that are forwarded, in either direction.
const HEADERS: [HeaderName; 6] = [
    STALE_HEADER,
    ALLOW,
    AUTHORIZATION,
    CONTENT_TYPE,
    RETRY_AFTER,
    WWW_AUTHENTICATE,
];

/// Has no `Debug`, because the headers contain the key.
#[derive(Serialize, Deserialize)]
enum Message {
    Ping,
    Request(RequestHead),
    Chunk {
        upload: u64,
        is_last: bool,
    },
    /// The response is `ACK` and the next chunk of a download. An empty chunk is the end.
    Pull {
        download: u64,
    },
    /// The body is a query.
    Query,
}

#[derive(Serialize, Deserialize)]
struct RequestHead {
    method: String,
    uri: String,
    headers: Vec<(String, String)>,
    address: Option<IpAddr>,
    /// Set if the body follows in chunks with this ID.
    upload: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct ResponseHead {
    status: u16,
    headers: Vec<(String, String)>,
    /// The revision of the core's view after the request.
    revision: u64,
    /// Set if the body must be pulled with this ID.
    #[serde(default)]
    download: Option<u64>,
}

/// Answers an encoded query of a peer, or of this node if there is none.
pub(super) type QueryHandler =
    dyn Fn(Option<KnownPeer>, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync;

pub(super) fn encode_query(query: &[u8]) -> Bytes {
    encode(&Message::Query, query)
}

/// The replicant's end.
pub(super) struct TunnelClient {
    cluster: ClusterHandle,
    password_logins: Semaphore,
    /// Separate, so that a slow provider cannot hold up the local accounts.
    oidc_logins: Semaphore,
    next_upload: AtomicU64,
}

/// A core that has responded to a ping.
struct Link {
    core: NodeId,
    transport: Transport,
}

impl TunnelClient {
    pub(super) fn new(cluster: ClusterHandle) -> Self {
        Self {
            cluster,
            password_logins: Semaphore::new(MAX_CONCURRENT_LOGINS),
            oidc_logins: Semaphore::new(MAX_CONCURRENT_LOGINS),
            next_upload: AtomicU64::new(0),
        }
    }

    /// Sends the request to one core, at most once, because a change may not be idempotent.
    pub(super) async fn send(
        &self,
        address: Option<IpAddr>,
        request: Request,
    ) -> Result<Response, HttpError> {
        let (parts, mut body) = request.into_parts();
        let uri = parts.uri.path_and_query().map(ToString::to_string);
        let mut head = RequestHead {
            method: parts.method.to_string(),
            uri: uri.unwrap_or_default(),
            headers: export_headers(&parts.headers),
            address,
            upload: None,
        };
        let (link, response) = if is_import(&parts) {
            let upload = self.next_upload.fetch_add(1, Ordering::Relaxed);
            head.upload = Some(upload);
            let result = self.send_import(head, upload, &mut body).await;
            drop(body);
            result?
        } else {
            let body = read_body(body, body_limit(&parts)).await?;
            let mut login_permit = None;
            if is_login_path(parts.uri.path()) {
                let logins = match parts.uri.path() {
                    LOGIN_PATH => &self.password_logins,
                    _ => &self.oidc_logins,
                };
                let permit = timeout(LOGIN_QUEUE_TIMEOUT, logins.acquire()).await;
                login_permit = Some(permit.map_err(|_| {
                    HttpError::too_many_requests("too many concurrent logins", LOGIN_QUEUE_TIMEOUT)
                })?);
            }
            let link = self.connect().await?;
            let message = encode(&Message::Request(head), &body);
            let limit = match parts.uri.path() {
                RECOVERY_PATH => RECOVERY_TIMEOUT,
                REVOCATIONS_PATH => IMPORT_TIMEOUT,
                _ => REQUEST_TIMEOUT,
            };
            let response = link.call(message, limit).await?;
            drop(login_permit);
            (link, response)
        };
        let invalid = || Problem::new(Code::Unavailable, "invalid response from the core");
        let (head, body) = decode::<ResponseHead>(&response).ok_or_else(invalid)?;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while revision(&self.cluster) < head.revision && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        let mut response = Response::new(match head.download {
            Some(download) => link.download(download),
            None => Body::from(body),
        });
        *response.status_mut() = StatusCode::from_u16(head.status).map_err(|_| invalid())?;
        *response.headers_mut() = import_headers(&head.headers);
        Ok(response)
    }

    async fn send_import(
        &self,
        head: RequestHead,
        upload: u64,
        body: &mut Body,
    ) -> Result<(Link, Bytes), HttpError> {
        let link = self.connect().await?;
        let message = encode(&Message::Request(head), &[]);
        // The core may respond before it has read the body, for example to refuse the key.
        let response = tokio::select! {
            biased;
            response = link.call(message, IMPORT_TIMEOUT) => response?,
            Err(error) = link.upload(upload, body) => return Err(error),
        };
        Ok((link, response))
    }

    async fn connect(&self) -> Result<Link, Problem> {
        let transport = self.cluster.transport().ok_or_else(not_in_cluster)?;
        let ping = |core| {
            let link = Link {
                core,
                transport: transport.clone(),
            };
            async move {
                let response = link.call(encode(&Message::Ping, &[]), PING_TIMEOUT).await?;
                (response == ACK).then_some(link).ok_or_else(no_core)
            }
        };
        self.cluster.first_core(ping).await.ok_or_else(no_core)
    }
}

impl Link {
    async fn call(&self, message: Bytes, limit: Duration) -> Result<Bytes, Problem> {
        let call = self
            .transport
            .call(self.core, Service::Admin, message, limit);
        call.await.map_err(|error| {
            let error = format!("{error}; the request may still take effect");
            Problem::new(Code::TryAgain, error)
                .with_hint("run `quorate audit list` to see whether it did")
        })
    }

    fn download(self, download: u64) -> Body {
        Body::from_stream(stream::try_unfold(self, move |link| async move {
            let response = link
                .call(encode(&Message::Pull { download }, &[]), REQUEST_TIMEOUT)
                .await?;
            let chunk = response.strip_prefix(ACK).ok_or_else(no_core)?;
            Ok::<_, Problem>((!chunk.is_empty()).then(|| (response.slice_ref(chunk), link)))
        }))
    }

    /// Has no time limit of its own: it is dropped when the request's call ends.
    async fn upload(&self, upload: u64, body: &mut Body) -> Result<(), HttpError> {
        loop {
            let chunk = read_at_least(body, CHUNK_BYTES).await?;
            let is_last = chunk.len() < CHUNK_BYTES;
            let message = encode(&Message::Chunk { upload, is_last }, &chunk);
            // A chunk travels on a stream of its own, so the first can overtake its request. The
            // core then refuses it, so retry.
            while self.call(message.clone(), IMPORT_TIMEOUT).await? != ACK {
                sleep(POLL_INTERVAL).await;
            }
            if is_last {
                return Ok(());
            }
        }
    }
}

/// A chunk, and whether it is the last.
type Chunk = (Bytes, bool);
type Uploads = Mutex<BTreeMap<(Origin, u64), mpsc::Sender<Chunk>>>;

/// The response bodies that replicants are pulling, each with the time of its last use. Cores limit
/// the number of running backups, and abandoned bodies are dropped when another is stored.
#[derive(Default)]
struct Downloads {
    bodies: BTreeMap<(Origin, u64), (Body, Instant)>,
    last_id: u64,
}

impl Downloads {
    fn add(&mut self, origin: Origin, body: Body) -> u64 {
        self.last_id += 1;
        self.put((origin, self.last_id), body);
        self.last_id
    }

    fn put(&mut self, key: (Origin, u64), body: Body) {
        self.bodies
            .retain(|_, (_, used)| used.elapsed() < REQUEST_TIMEOUT);
        self.bodies.insert(key, (body, Instant::now()));
    }
}

/// The receiving end. A replicant serves only queries.
#[derive(Clone)]
pub(super) struct TunnelServer {
    service: AdminService,
    cluster: ClusterHandle,
    queries: Arc<QueryHandler>,
    /// One entry per running request with a chunked body. The transport limits their number.
    uploads: Arc<Uploads>,
    downloads: Arc<Mutex<Downloads>>,
    /// Requests arrive on the threads that run Raft, and are handled on these.
    admin_threads: Handle,
}

/// Removes an upload when its request ends or is cancelled.
struct UploadGuard<'a>(&'a Uploads, (Origin, u64));

impl Drop for UploadGuard<'_> {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

impl TunnelServer {
    pub(super) fn new(
        service: AdminService,
        cluster: ClusterHandle,
        queries: Arc<QueryHandler>,
    ) -> Self {
        Self {
            service,
            cluster,
            queries,
            uploads: Arc::default(),
            downloads: Arc::default(),
            admin_threads: Handle::current(),
        }
    }

    async fn handle(&self, from: KnownPeer, message: Bytes) -> Option<Bytes> {
        match decode::<Message>(&message)? {
            (Message::Query, query) => return Some((self.queries)(Some(from), query).await),
            _ if matches!(self.cluster, ClusterHandle::Replicant(_)) => return None,
            (Message::Ping, _) => {}
            (Message::Request(head), body) => return self.respond(from, head, body).await,
            (Message::Pull { download }, _) => {
                let key = (from.origin(), download);
                let (mut body, _) = self.downloads.lock().bodies.remove(&key)?;
                let chunk = read_at_least(&mut body, CHUNK_BYTES).await.ok()?;
                if !chunk.is_empty() {
                    self.downloads.lock().put(key, body);
                }
                return Some([ACK, &chunk].concat().into());
            }
            (Message::Chunk { upload, is_last }, chunk) => {
                let sender = self.uploads.lock().get(&(from.origin(), upload)).cloned()?;
                sender.send((chunk, is_last)).await.ok()?;
            }
        }
        Some(Bytes::from_static(ACK))
    }

    async fn respond(&self, from: KnownPeer, head: RequestHead, body: Bytes) -> Option<Bytes> {
        let (body, _guard) = match head.upload {
            None => (Body::from(body), None),
            Some(upload) => {
                let key = (from.origin(), upload);
                let (sender, receiver) = mpsc::channel(1);
                self.uploads.lock().insert(key, sender);
                (chunked(receiver), Some(UploadGuard(&self.uploads, key)))
            }
        };
        let mut request = Request::new(body);
        *request.method_mut() = head.method.parse().ok()?;
        *request.uri_mut() = head.uri.parse().ok()?;
        *request.headers_mut() = import_headers(&head.headers);
        let peer = Peer::Forwarded {
            node: from.name.to_string(),
            address: head.address,
        };
        let (parts, body) = self.service.respond(peer, request).await.into_parts();
        let mut head = ResponseHead {
            status: parts.status.as_u16(),
            headers: export_headers(&parts.headers),
            revision: self.cluster.announced_revision().get(),
            download: None,
        };
        if body.size_hint().exact().is_none() {
            head.download = Some(self.downloads.lock().add(from.origin(), body));
            return Some(encode(&head, &[]));
        }
        let body = to_bytes(body, MAX_RESPONSE_BYTES).await.ok()?;
        Some(encode(&head, &body))
    }
}

impl Serve for TunnelServer {
    fn serve(&self, caller: Caller, _: Service, message: Bytes) -> BoxFuture<'static, Bytes> {
        let server = self.clone();
        let handle = async move {
            match caller {
                Caller::Node(from) => server.handle(from, message).await.unwrap_or_default(),
                Caller::Unauthenticated(_) => Bytes::new(),
            }
        };
        // The set cancels its task if the caller abandons the request.
        let mut task = JoinSet::new();
        task.spawn_on(handle, &self.admin_threads);
        Box::pin(async move {
            let response = task.join_next().await;
            response.and_then(Result::ok).unwrap_or_default()
        })
    }
}

/// A body that fails unless its last chunk arrives, so that a truncated file is never imported.
fn chunked(receiver: mpsc::Receiver<Chunk>) -> Body {
    Body::from_stream(stream::unfold(Some(receiver), |receiver| async move {
        let mut receiver: mpsc::Receiver<Chunk> = receiver?;
        Some(match receiver.recv().await {
            Some((chunk, is_last)) => (Ok(chunk), (!is_last).then_some(receiver)),
            None => (Err(io::Error::other("the upload was aborted")), None),
        })
    }))
}

fn revision(cluster: &ClusterHandle) -> u64 {
    let mut revision = 0;
    cluster.view(|view| revision = view.revision().get());
    revision
}

fn export_headers(headers: &HeaderMap) -> Vec<(String, String)> {
    let export = |name: HeaderName| {
        let value = headers.get(&name)?.to_str().ok()?;
        Some((name.to_string(), value.to_owned()))
    };
    HEADERS.into_iter().filter_map(export).collect()
}

fn import_headers(headers: &[(String, String)]) -> HeaderMap {
    let import = |name: HeaderName| {
        let (_, value) = headers.iter().find(|(found, _)| found == name.as_str())?;
        Some((name, HeaderValue::from_str(value).ok()?))
    };
    HEADERS.into_iter().filter_map(import).collect()
}

fn encode(header: &impl Serialize, body: &[u8]) -> Bytes {
    // Serialisation cannot fail: the headers consist of strings and numbers.
    let header = serde_json::to_vec(header).unwrap_or_default();
    let length = (header.len() as u32).to_be_bytes();
    Bytes::from([length.as_slice(), header.as_slice(), body].concat())
}

fn decode<T: DeserializeOwned>(message: &Bytes) -> Option<(T, Bytes)> {
    let (length, rest) = message.split_first_chunk::<4>()?;
    let (header, body) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    let header = serde_json::from_slice(header).ok()?;
    Some((header, message.slice(message.len() - body.len()..)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_message_is_rejected() {
        let message = encode(&Message::Ping, b"body");
        assert_eq!(decode::<Message>(&message).unwrap().1, "body");
        for length in 0..message.len() - 4 {
            assert!(decode::<Message>(&message.slice(..length)).is_none());
        }
    }

    #[tokio::test]
    async fn upload_succeeds_only_with_its_last_chunk() {
        for is_last in [true, false] {
            let (sender, receiver) = mpsc::channel(1);
            sender.send((Bytes::from("a"), is_last)).await.unwrap();
            drop(sender);
            assert_eq!(to_bytes(chunked(receiver), 9).await.is_ok(), is_last);
        }
    }

    #[test]
    fn headers_match_golden_file() {
        let headers = || vec![("content-type".to_owned(), "application/json".to_owned())];
        let request = RequestHead {
            method: "POST".to_owned(),
            uri: "/bans".to_owned(),
            headers: headers(),
            address: Some(IpAddr::from([192_u8, 0, 2, 7])),
            upload: Some(1),
        };
        let messages = quorate_faults::every_variant![
            Message::Ping,
            Message::Request(request),
            Message::Chunk {
                upload: 1,
                is_last: true
            },
            Message::Pull { download: 2 },
            Message::Query,
        ];
        let mut file = quorate_faults::golden::GoldenFile::default();
        for (index, message) in messages.iter().enumerate() {
            file.push(&format!("message {index}"), &encode(message, b"body"));
        }
        let response = ResponseHead {
            status: 200,
            headers: headers(),
            revision: 3,
            download: Some(2),
        };
        file.push("the response", &encode(&response, b"body"));
        file.assert_matches(env!("CARGO_MANIFEST_DIR"), "tunnel.v4.bin");
    }
}
