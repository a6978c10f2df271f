//! The cluster shared by the third-party client tests of one process: a core that also serves
//! clients, and a replicant, each with TCP, TLS, WebSocket and secure WebSocket listeners.
//!
//! Publishers and subscribers connect to different nodes, so the tests also cover forwarding.

use std::path::PathBuf;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_admin::api::TokenRole;
use tempfile::TempDir;

use super::matrix::Transport;
use crate::support::ca::TestCa;
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::wait_for_listener;

pub(crate) struct SharedCluster {
    ports: [ListenerPorts; 2],
    // Declared before `_dir`, so that the nodes stop before their directory is removed.
    _nodes: [Node; 2],
    _dir: TempDir,
    pub(crate) ca: TestCa,
}

/// The listener ports of one node, in the order of `Transport::ALL`.
type ListenerPorts = [u16; Transport::ALL.len()];

impl SharedCluster {
    /// Returns the running cluster, or starts one. The cluster stops when the last `Arc` is
    /// dropped.
    pub(crate) fn get_or_start() -> Arc<Self> {
        static SHARED: Mutex<Weak<SharedCluster>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock();
        shared.upgrade().unwrap_or_else(|| {
            let cluster = Arc::new(Self::start());
            *shared = Arc::downgrade(&cluster);
            cluster
        })
    }

    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = TestCa::generate();
        let ports = [(); 2].map(|()| Transport::ALL.map(|_| free_port()));
        let mut core = Node::new(dir.path(), "core");
        // Replacing the settings restores the default roles, so the node also serves clients.
        core.settings = listener_settings(&ca, &ports[0]);
        core.start_as_member();
        let token = core.create_token(TokenRole::Replicant, 600);
        let mut replicant = Node::replicant(dir.path(), "replicant", &core.core_address(), &token);
        replicant.settings.extend(listener_settings(&ca, &ports[1]));
        replicant.start();
        for port in ports.as_flattened() {
            wait_for_listener(([127, 0, 0, 1], *port).into());
        }
        Self {
            ports,
            _nodes: [core, replicant],
            _dir: dir,
            ca,
        }
    }

    /// Returns the port of `transport` on each of the two nodes.
    ///
    /// Test clients use the port at index `client_id.len() % 2`. A client therefore always
    /// reconnects to the same node, and IDs ending in `-publisher` and `-subscriber` land on
    /// different nodes.
    pub(crate) fn ports(&self, transport: Transport) -> [u16; 2] {
        self.ports.map(|ports| ports[transport as usize])
    }

    /// The path of the CA certificate that signed the listeners' certificate.
    pub(crate) fn ca_path(&self) -> PathBuf {
        self.ca.file_path("ca.pem")
    }
}

fn listener_settings(ca: &TestCa, ports: &ListenerPorts) -> Vec<String> {
    let mut settings = Vec::new();
    for (transport, port) in Transport::ALL.into_iter().zip(ports) {
        let listener = format!("{}.default", transport.name());
        settings.push(format!("listeners.{listener}.bind=127.0.0.1:{port}"));
        if matches!(transport, Transport::Tls | Transport::Wss) {
            settings.extend(ca.listener_settings(&listener));
        }
    }
    settings
}
