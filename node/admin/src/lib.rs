//! The admin API of a Quorate node: its JSON types, its client and its HTTP server.
//!
//! The handlers are not here: they need a running node, and live in the `node` crate. Tools that
//! only call the API therefore do not link the broker or Raft.
//!
//! ```text
//! quorate cluster status -> AdminClient -> admin.sock -> serve_unix -> the node's handlers
//! ```
//!
//! Each module imports only from those listed after it:
//!
//! - `server`: serves a set of handlers, with access control, limits and the OpenAPI document.
//! - `client`: [`AdminClient`], with one method per endpoint.
//! - [`api`]: the JSON types of each resource.
//! - `problem`, `secret`, `socket_path`, `tls`: the error type, redacted strings, the length limit
//!   of a Unix socket path, and the server's TLS configuration.

pub mod api;
mod client;
mod problem;
mod secret;
mod server;
mod socket_path;
mod tls;

pub use api::{HealthCheck, PageRequest};
pub use client::{AdminClient, ClientError, UrlError};
pub use server::{
    AdminService, AdminSocket, Backend, BindError, HttpError, JsonBody, LOGIN_PATH,
    MAX_CONNECTIONS, OIDC_PATH, PUBLISH_PATH, PathParam, Peer, QueryParams, STALE_HEADER,
    body_limit, is_import, is_login_path, is_open_to_members, read_at_least, read_body, serve_tcp,
    serve_unix,
};
pub use tls::{ServerTls, TlsError};
