//! Finds cluster members whose addresses have changed, by probing candidate addresses. This is
//! needed when all nodes move at the same time, because none of them can then reach the others to
//! announce its new address.

use std::io;
use std::sync::Arc;

use futures::{StreamExt, stream};
use quinn::AsyncUdpSocket;
use quorate_model::ids::ClusterId;

use crate::admission::connection::JoinConnection;
use crate::config::TransportConfig;
use crate::connection::directory::PeerDirectory;
use crate::environment::Environment;
use crate::pki::identity::Subject;
use crate::pki::verifier::Trust;

const MAX_CONCURRENT_PROBES: usize = 32;

/// Connects to each address in `candidates`, and adds those that lead to members of `cluster` to
/// `directory`, this node's table of peer addresses. It connects as a joining node would, only to
/// read the identity in the server's certificate. The candidates come from node discovery, such as
/// DNS or a static list. `environment` provides the async runtime, clock and DNS resolver.
///
/// The servers are not authenticated: `Trust::AnyCa` accepts whichever CA a server presents. That
/// is safe because the addresses are only hints: a later peer connection verifies the certificate.
pub async fn find_members(
    environment: &Environment,
    config: &TransportConfig,
    new_socket: impl Fn() -> io::Result<Arc<dyn AsyncUdpSocket>> + Sync,
    candidates: Vec<String>,
    cluster: ClusterId,
    directory: &PeerDirectory,
) {
    let probes = candidates.into_iter().map(|address| {
        let socket = new_socket();
        async move {
            let addresses = [address.clone()];
            let trust = Trust::AnyCa;
            let connecting =
                JoinConnection::connect(environment, config, socket.ok()?, &addresses, trust);
            let identity = connecting.await.ok()?.server_identity().clone();
            Some((address, identity.subject))
        }
    });
    let mut results = stream::iter(probes).buffered(MAX_CONCURRENT_PROBES);
    while let Some(result) = results.next().await {
        match result {
            Some((
                address,
                Subject::Node {
                    cluster: peer_cluster,
                    node,
                },
            )) if peer_cluster == cluster => {
                directory.add_address(node, address);
            }
            // The cluster's built-in CA puts the cluster and node IDs in a certificate (above), but
            // a certificate from an external CA carries only the node's name.
            Some((address, Subject::Name(name))) => {
                if let Some(node) = directory.find_by_name(&name) {
                    directory.add_address(node, address);
                }
            }
            _ => {}
        }
    }
}
