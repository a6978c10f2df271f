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
/// `directory`. It connects as a joining node would, only to read the server's certificate.
///
/// The servers are not authenticated. That is safe because the addresses are only hints: a later
/// peer connection verifies the certificate.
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
        let Some((address, subject)) = result else {
            continue;
        };
        let member = match subject {
            Subject::Node {
                cluster: theirs,
                node,
            } => (theirs == cluster).then_some(node),
            Subject::Name(name) => directory.find_by_name(&name),
        };
        if let Some(node) = member {
            directory.add_address(node, address);
        }
    }
}
