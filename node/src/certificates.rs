//! When the certificates and revocation lists that a node uses expire. The source of each is what
//! the node has loaded, which may be older than its file. Only those for connections to other
//! servers are read from their files, which their users reload by themselves.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_admin::ServerTls;
use quorate_broker::{BrokerAdmin, Expiry};
use quorate_conf::{Config, Discovery};
use quorate_connectors::definition::CERTIFICATE_OPTIONS;
use quorate_core::CoreNode;
use quorate_model::object::{Object, ObjectKind, ObjectName, Options};
use quorate_transport::Credentials;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

/// Stands for the built-in CA where other certificates have the key of their file.
pub(crate) const CLUSTER_CA: &str = "cluster_ca";

pub(crate) struct Certificates {
    admin: Option<ServerTls>,
    /// From an external CA, and read only at startup. The built-in CA's are renewed automatically.
    transport: Option<Credentials>,
    outbound: Mutex<Arc<Outbound>>,
}

/// The certificates and CAs with which this node connects to other servers.
#[derive(Default)]
pub(crate) struct Outbound {
    /// By configuration key.
    files: Vec<(&'static str, Expiry)>,
    pub(crate) connectors: BTreeMap<(ObjectKind, ObjectName), Arc<ConnectorCertificates>>,
}

pub(crate) struct ConnectorCertificates {
    /// The source of `expiries`, which is parsed again only when it changes.
    options: Options,
    /// By option.
    pub(crate) expiries: Vec<(&'static str, Expiry)>,
}

impl Certificates {
    pub(crate) fn new(admin: Option<ServerTls>, transport: Option<Credentials>) -> Self {
        Self {
            admin,
            transport,
            outbound: Mutex::default(),
        }
    }

    /// As of the latest [`Self::refresh_outbound`].
    pub(crate) fn outbound(&self) -> Arc<Outbound> {
        Arc::clone(&self.outbound.lock())
    }

    /// Reads files, which blocks. `running` are the partitions of connectors that this node runs.
    pub(crate) fn refresh_outbound(&self, config: &Config, running: &[Object]) {
        let previous = self.outbound();
        let mut outbound = Outbound::default();
        for (key, path) in outbound_files(config) {
            // The user of an unreadable file reports that.
            let pem = std::fs::read(path).unwrap_or_default();
            outbound.files.extend(outbound_expiry(key, &pem));
        }
        for object in running {
            let Some(connector) = object.spec.connector() else {
                continue;
            };
            let id = (object.spec.kind(), object.name.clone());
            let certificates = match previous.connectors.get(&id) {
                Some(known) if known.options == connector.options => Arc::clone(known),
                _ => Arc::new(ConnectorCertificates::parse(&connector.options)),
            };
            outbound.connectors.insert(id, certificates);
        }
        *self.outbound.lock() = Arc::new(outbound);
    }

    /// The expiry of each file, by the configuration key that names the file.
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
        for (key, expiry) in &self.outbound().files {
            add(key, Some(expiry.clone()));
        }
        all
    }
}

impl ConnectorCertificates {
    fn parse(options: &Options) -> Self {
        let expiries = CERTIFICATE_OPTIONS
            .into_iter()
            .filter_map(|name| outbound_expiry(name, options.get(name)?.as_bytes()));
        Self {
            options: options.clone(),
            expiries: expiries.collect(),
        }
    }
}

/// The files of the servers that this node connects to in its roles, by configuration key.
fn outbound_files(config: &Config) -> Vec<(&'static str, &Path)> {
    let mut files = Vec::new();
    let roles = config.node.roles;
    let http = &config.auth_http;
    if roles.is_replicant() && http.url.is_some() {
        files.push(("auth.http.ca", http.ca.as_deref()));
        files.push(("auth.http.cert", http.cert.as_deref()));
    }
    let jwt = &config.auth_jwt;
    if roles.is_replicant() && jwt.jwks_url.is_some() {
        files.push(("auth.jwt.ca", jwt.ca.as_deref()));
        files.push(("auth.jwt.cert", jwt.cert.as_deref()));
    }
    let postgres = &config.auth_postgres;
    if roles.is_replicant() && postgres.is_enabled() {
        files.push(("auth.postgres.ca", postgres.ca.as_deref()));
        files.push(("auth.postgres.cert", postgres.cert.as_deref()));
    }
    let oidc = &config.admin_oidc;
    if roles.is_core() && oidc.issuer.is_some() {
        files.push(("admin.oidc.ca", oidc.ca.as_deref()));
    }
    match &config.discovery {
        Discovery::Etcd(etcd) => {
            files.push(("cluster.etcd.ca", etcd.ca.as_deref()));
            files.push(("cluster.etcd.cert", etcd.cert.as_deref()));
        }
        Discovery::K8s(k8s) => files.push(("cluster.k8s.ca", Some(k8s.ca.as_path()))),
        Discovery::Manual | Discovery::Static(_) | Discovery::Dns(_) | Discovery::Mcast(_) => {}
    }
    let set = files
        .into_iter()
        .filter_map(|(key, path)| Some((key, path?)));
    set.collect()
}

/// A client's chain ends with its first certificate to expire. A bundle of CAs lasts as long as any
/// of them, because public bundles always have some that expire soon and that no server needs.
fn outbound_expiry(setting: &'static str, pem: &[u8]) -> Option<(&'static str, Expiry)> {
    let certificates = Vec::from_iter(CertificateDer::pem_slice_iter(pem).map_while(Result::ok));
    let expiry = if setting.ends_with("ca") {
        Expiry::latest(&certificates)
    } else {
        Expiry::earliest(&certificates)
    };
    Some((setting, expiry?))
}

fn cluster_ca_expiry(node: &CoreNode) -> Option<Expiry> {
    let certificates = node.core()?.read_stale(|state| {
        let authorities = state.authorities();
        Vec::from_iter(authorities.map(|(_, authority)| authority.certificate.clone()))
    });
    Expiry::earliest(&certificates.value)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn chain_expires_with_its_first_certificate_and_a_bundle_with_its_last() {
        let key = KeyPair::generate().unwrap();
        let pems = [2020, 2100].map(|year| {
            let mut params = CertificateParams::default();
            params.not_after = date_time_ymd(year, 1, 1);
            params.self_signed(&key).unwrap().pem()
        });
        let mut options = Options::default();
        options.set("tls_cert", &pems.concat());
        options.set("tls_ca", &pems.concat());
        options.set("oauth_ca", "junk");

        let expiries = ConnectorCertificates::parse(&options).expiries.into_iter();
        let seconds = expiries.map(|(name, expiry)| (name, expiry.expires.get() / 1_000));
        let expected = [("tls_cert", 1_577_836_800), ("tls_ca", 4_102_444_800)];
        assert_eq!(Vec::from_iter(seconds), expected);
    }
}
