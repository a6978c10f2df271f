//! Discovers the addresses of a Quorate cluster's cores.
//!
//! Discovery only supplies candidate addresses. Membership is decided by the Raft log alone.
//!
//! A [`Search`] polls one [`Strategy`] in the background and publishes the results. A failed lookup
//! leaves the previous addresses in place.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `search`, `interval` | The polling task and its schedule. |
//! | `strategy`, `error` | The trait that strategies implement, and their error type. |
//! | `static_seeds`, `dns`, `k8s` | Strategies that read a list maintained elsewhere. |
//! | `mcast`, `etcd` | Strategies in which each core registers itself. |
//! | `server` | Requests to an etcd or Kubernetes API server. |

mod dns;
mod error;
mod etcd;
mod interval;
mod k8s;
mod mcast;
mod search;
mod server;
mod static_seeds;
mod strategy;

pub use dns::Dns;
pub use error::DiscoveryError;
pub use etcd::Etcd;
pub use k8s::K8s;
pub use mcast::Mcast;
pub use search::{Search, SearchStatus};
pub use static_seeds::StaticSeeds;
pub use strategy::{LocalCore, LookupResult, Strategy};
