//! The admin API of a Quorate node: an HTTP server, its client, health probes and metrics.
//!
//! The node implements [`AdminService`]. [`serve_unix`] and [`serve_tcp`] expose it over HTTP, and
//! [`AdminClient`] calls it. [`api`] defines the JSON types; `/api/v1/openapi.json` is generated
//! from them and from the handlers in `routes`. The node also implements `ClientService`, the part
//! of the API that manages MQTT clients.
//!
//! ```text
//! quorate cluster status -> AdminClient -> admin.sock -> serve_unix -> routes -> AdminService
//! ```
//!
//! - `server`, `client`: the two ends of the HTTP connection.
//! - `service`, `client_service`: the two traits that the node implements.
//! - `metric`: Prometheus counters and gauges.
//! - `socket_path`: checks that a Unix socket path fits the kernel's length limit.

pub mod api;
mod client;
mod client_service;
mod metric;
mod routes;
mod server;
mod service;
mod socket_path;

pub use client::{AdminClient, ClientError, UrlError};
pub use client_service::{ClientService, PageRequest};
pub use metric::{Label, Metric, Sample};
pub use server::{AdminSocket, BindError, serve_tcp, serve_unix};
pub use service::{AdminService, HealthCheck, Reply};
