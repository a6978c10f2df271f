//! When the certificates and revocation lists that a node uses expire. The source of each is what
//! the node has loaded, which may be older than its file.

use quorate_admin::ServerTls;
use quorate_broker::{BrokerAdmin, Expiry};
use quorate_core::CoreNode;
use quorate_transport::Credentials;

/// Stands for the built-in CA where other certificates have the key of their file.
pub(crate) const CLUSTER_CA: &str = "cluster_ca";

pub(crate) struct Certificates {
    admin: Option<ServerTls>,
    /// From an external CA, and read only at startup. The built-in CA's are renewed automatically.
    transport: Option<Credentials>,
}

impl Certificates {
    pub(crate) const fn new(admin: Option<ServerTls>, transport: Option<Credentials>) -> Self {
        Self { admin, transport }
    }

    /// What expires first in each file, by the configuration key that names the file.
    pub(crate) fn expiries(
        &self,
        core: Option<&CoreNode>,
        broker: Option<&BrokerAdmin>,
    ) -> Vec<(String, Expiry)> {
        let mut all = broker.map_or_else(Vec::new, BrokerAdmin::certificate_expiries);
        let mut add = |key: &str, expiry: Option<Expiry>| {
            all.extend(expiry.map(|expiry| (key.to_owned(), expiry)));
        };
        if let Some(admin) = &self.admin {
            add("admin.cert", Expiry::earliest(&admin.chain()));
        }
        if let Some(transport) = &self.transport {
            add("transport.cert", Expiry::earliest(transport.certificates()));
            add("transport.ca", Expiry::earliest(transport.trusted()));
        } else if let Some(core) = core {
            add(CLUSTER_CA, cluster_ca_expiry(core));
        }
        all
    }
}

fn cluster_ca_expiry(node: &CoreNode) -> Option<Expiry> {
    let certificates = node.core()?.read_stale(|state| {
        let authorities = state.authorities();
        Vec::from_iter(authorities.map(|(_, authority)| authority.certificate.clone()))
    });
    Expiry::earliest(&certificates.value)
}
