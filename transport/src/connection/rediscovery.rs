//! Members that are no longer where they were: all of a cluster's may have moved while none of them
//! could tell the others.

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

const ASKED_AT_ONCE: usize = 32;

/// Looks who is at these places, and notes where members of `cluster` are. What it goes by are
/// certificates that nobody has checked: a connection is made only to who can show a true one.
pub async fn find_members(
    environment: &Environment,
    config: &TransportConfig,
    socket: impl Fn() -> io::Result<Arc<dyn AsyncUdpSocket>> + Sync,
    places: Vec<String>,
    cluster: ClusterId,
    directory: &PeerDirectory,
) {
    let visits = places.into_iter().map(|place| {
        let socket = socket();
        async move {
            let addresses = [place.clone()];
            let trust = Trust::ProofLater;
            let visit = JoinConnection::begin(environment, config, socket.ok()?, &addresses, trust);
            let host = visit.await.ok()?.host().clone();
            Some((place, host.subject))
        }
    });
    let mut found = stream::iter(visits).buffered(ASKED_AT_ONCE);
    while let Some(visited) = found.next().await {
        match visited {
            Some((place, Subject::Node { cluster: of, node })) if of == cluster => {
                directory.add_address(node, place);
            }
            Some((place, Subject::Name(name))) => {
                if let Some(node) = directory.node_called(&name) {
                    directory.add_address(node, place);
                }
            }
            _ => {}
        }
    }
}
