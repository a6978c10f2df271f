//! The `static` discovery strategy: returns the addresses listed in the configuration. Host names
//! are not resolved here but on each connection attempt.

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::error::DiscoveryError;
use crate::strategy::{LookupResult, Strategy};

pub struct StaticSeeds {
    /// Addresses as `host:port`.
    seeds: Vec<String>,
}

impl StaticSeeds {
    pub const fn new(seeds: Vec<String>) -> Self {
        Self { seeds }
    }
}

impl Strategy for StaticSeeds {
    fn name(&self) -> &'static str {
        "static"
    }

    fn find(&self) -> BoxFuture<'_, Result<LookupResult, DiscoveryError>> {
        std::future::ready(Ok(LookupResult::new(self.seeds.clone()))).boxed()
    }
}
