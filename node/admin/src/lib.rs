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
//! - `server`: serves a set of handlers, with request checks, limits and the OpenAPI document.
//! - [`api`]: the types and [`AdminClient`] calls of each resource.
//! - `client`: performs one HTTP exchange.
//! - `problem`, `socket_path`: the error type, and the length limit of a Unix socket path.

pub mod api;
mod client;
mod problem;
mod server;
mod socket_path;

pub use api::{HealthCheck, PageRequest};
pub use client::{AdminClient, ClientError, UrlError};
pub use server::{
    AdminSocket, BindError, HttpError, JsonBody, PathParam, QueryParams, serve_tcp, serve_unix,
};
