//! The cluster shared by the third-party client tests of one process: a core (Raft member) that
//! also serves clients, and a replicant (which only serves clients), each with TCP, TLS, WebSocket
//! and secure WebSocket listeners.
//!
//! Publishers and subscribers connect to different nodes, so the tests also cover forwarding.

use std::fs::{self, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use quorate_admin::api::TokenRole;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

use super::matrix::Transport;
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::wait_until;

pub(crate) struct SharedCluster {
    ports: [ListenerPorts; 2],
    // Declared before `dir`, so that the nodes stop before their directory is removed.
    _nodes: [Node; 2],
    dir: TempDir,
}

/// The listener ports of one node, in the order of `Transport::ALL`.
type ListenerPorts = [u16; Transport::ALL.len()];

impl SharedCluster {
    /// Returns the running cluster, or starts one. The cluster stops when the last `Arc` is
    /// dropped.
    pub(crate) fn get_or_start() -> Arc<Self> {
        static SHARED: Mutex<Weak<SharedCluster>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        shared.upgrade().unwrap_or_else(|| {
            let cluster = Arc::new(Self::start());
            *shared = Arc::downgrade(&cluster);
            cluster
        })
    }

    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        issue_certificates(&dir);
        let ports = [(); 2].map(|()| Transport::ALL.map(|_| free_port()));
        let mut core = Node::new(dir.path(), "core");
        // Replacing the settings removes the `node.roles=core` that `Node::new` adds, so the node
        // has the default roles: both core and replicant.
        core.settings = listener_settings(&dir, &ports[0]);
        core.start();
        core.wait_until_member();
        let mut replicant = Node::new(dir.path(), "replicant");
        replicant.settings = listener_settings(&dir, &ports[1]);
        // The replicant finds the core by its address, and joins with a token valid for 600
        // seconds.
        replicant.settings.extend([
            "node.roles=replicant".to_owned(),
            format!(
                "node.token={}",
                core.create_token(TokenRole::Replicant, 600)
            ),
            "cluster.discovery_strategy=static".to_owned(),
            format!("cluster.static.seeds={}", core.core_address()),
        ]);
        replicant.start();
        for port in ports.as_flattened() {
            wait_until("the listener is open", || {
                TcpStream::connect(("127.0.0.1", *port)).map_err(|error| error.to_string())
            });
        }
        Self {
            ports,
            _nodes: [core, replicant],
            dir,
        }
    }

    /// Returns the port of `transport` on each of the two nodes.
    ///
    /// Test clients use the port at index `client_id.len() % 2`. A client therefore always
    /// reconnects to the same node, and IDs ending in `-publisher` and `-subscriber` land on
    /// different nodes.
    pub(crate) fn ports(&self, transport: Transport) -> [u16; 2] {
        let index = Transport::ALL
            .iter()
            .position(|candidate| *candidate == transport);
        self.ports.map(|ports| ports[index.unwrap()])
    }

    /// The path of the CA certificate that signed the listeners' certificate.
    pub(crate) fn ca_path(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }
}

fn listener_settings(dir: &TempDir, ports: &ListenerPorts) -> Vec<String> {
    let mut settings = Vec::new();
    for (transport, port) in Transport::ALL.into_iter().zip(ports) {
        let listener = format!("listeners.{}.default", transport.name());
        settings.push(format!("{listener}.bind=127.0.0.1:{port}"));
        if matches!(transport, Transport::Tls | Transport::Wss) {
            for file in ["cert", "key"] {
                let path = dir.path().join(format!("server.{file}"));
                settings.push(format!("{listener}.{file}={}", path.display()));
            }
        }
    }
    settings
}

/// Writes a CA certificate, and a server certificate and key for 127.0.0.1, into `dir`.
fn issue_certificates(dir: &TempDir) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    // The CA needs a distinct name: OpenSSL treats a certificate whose subject equals its issuer as
    // self-signed.
    let name = "Quorate test CA";
    params.distinguished_name.push(DnType::CommonName, name);
    let ca_cert = params.self_signed(&key).unwrap();
    let issuer = Issuer::new(params, key);
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let server_cert = params.signed_by(&key, &issuer).unwrap();
    let files = [
        ("ca.pem", ca_cert.pem()),
        ("server.cert", server_cert.pem()),
        ("server.key", key.serialize_pem()),
    ];
    for (name, pem) in files {
        let path = dir.path().join(name);
        fs::write(&path, pem).unwrap();
        // The node warns about private keys that other users can read.
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    }
}
