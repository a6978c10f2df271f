//! One way to find cores.

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::node_name::NodeName;

use crate::fault::Fault;

/// A core that is to be found by others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Own {
    pub name: NodeName,
    /// Host and port.
    pub address: String,
}

/// What a search has found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// Host and port of each, to be asked what is there.
    pub places: Vec<String>,
    /// What may be missing, and why.
    pub remark: Option<Fault>,
}

pub trait Strategy: Send + Sync + 'static {
    /// As in the configuration.
    fn name(&self) -> &'static str;

    fn find(&self) -> BoxFuture<'_, Result<Findings, Fault>>;

    /// Keeps a core where others find it, for as long as it is polled.
    fn announce(&self) -> BoxFuture<'_, ()> {
        std::future::pending().boxed()
    }

    /// Takes back what was announced.
    fn withdraw(&self) -> BoxFuture<'_, ()> {
        std::future::ready(()).boxed()
    }

    /// Whether what is claimed lasts.
    fn remembers(&self) -> bool {
        false
    }

    /// Asks that no cluster but this one is formed under this name, ever. Where nothing outside
    /// the cluster remembers that, all may be.
    fn claim(&self, _cluster: String) -> BoxFuture<'_, Result<(), Fault>> {
        std::future::ready(Ok(())).boxed()
    }
}

impl Findings {
    pub fn of(places: Vec<String>) -> Self {
        Self {
            places,
            remark: None,
        }
    }
}
