//! The self-signed certificate that the nodes' TLS listeners share.

use std::path::Path;
use std::sync::Arc;

use rcgen::generate_simple_self_signed;
use rustls::{ClientConfig, RootCertStore};

use super::layout::Layout;
use super::work_dir::WorkDir;

const CERTIFICATE_FILE: &str = "listener.pem";
const KEY_FILE: &str = "listener.key";

/// Writes a certificate for the addresses of all nodes. Returns a configuration that trusts it.
pub(super) fn issue(layout: &Layout, work_dir: &WorkDir) -> anyhow::Result<Arc<ClientConfig>> {
    let addresses = (0..layout.node_count()).map(|node| layout.ip(node).to_string());
    let issued = generate_simple_self_signed(addresses.collect::<Vec<_>>())?;
    work_dir.write_private(CERTIFICATE_FILE, &issued.cert.pem())?;
    work_dir.write_private(KEY_FILE, &issued.signing_key.serialize_pem())?;
    let mut roots = RootCertStore::empty();
    roots.add(issued.cert.der().clone())?;
    let config = ClientConfig::builder_with_provider(quorate_outbound::provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config))
}

pub(super) fn listener_settings(node: usize, layout: &Layout, work_dir: &Path) -> [String; 3] {
    let [certificate, key] = [CERTIFICATE_FILE, KEY_FILE].map(|name| work_dir.join(name));
    [
        format!("listeners.tls.default.bind={}", layout.tls_address(node)),
        format!("listeners.tls.default.cert={}", certificate.display()),
        format!("listeners.tls.default.key={}", key.display()),
    ]
}
