//! Two nodes with a listener of each kind, for all tests of this process: a core that serves
//! clients, and a replicant. Clients that talk to each other are on different ones.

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
use crate::support::wait::until;

pub(crate) struct Served {
    ports: [Ports; 2],
    // Before the directory that they write to.
    _nodes: [Node; 2],
    home: TempDir,
}

type Ports = [u16; Transport::ALL.len()];

impl Served {
    /// The one that runs, or a new one. It ends with the last test that uses it.
    pub(crate) fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<Served>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        shared.upgrade().unwrap_or_else(|| {
            let served = Arc::new(Self::start());
            *shared = Arc::downgrade(&served);
            served
        })
    }

    fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        issue_certificates(&home);
        let ports = [(); 2].map(|()| Transport::ALL.map(|_| free_port()));
        let mut core = Node::new(home.path(), "core");
        // Both roles, as by default.
        core.sets = listeners(&home, &ports[0]);
        core.start();
        core.wait_settled();
        let mut replicant = Node::new(home.path(), "replicant");
        replicant.sets = listeners(&home, &ports[1]);
        replicant.sets.extend([
            "node.roles=replicant".to_owned(),
            format!("node.token={}", core.token(TokenRole::Replicant, 600)),
            "cluster.discovery_strategy=static".to_owned(),
            format!("cluster.static.seeds={}", core.core_address()),
        ]);
        replicant.start();
        for port in ports.as_flattened() {
            until("the listener is open", || {
                TcpStream::connect(("127.0.0.1", *port)).map_err(|error| error.to_string())
            });
        }
        Self {
            ports,
            _nodes: [core, replicant],
            home,
        }
    }

    /// Of either node. A client takes the one that the length of its id leads to, since a session
    /// stays on its node; so `-publisher` and `-subscriber` are on different ones.
    pub(crate) fn ports(&self, transport: Transport) -> [u16; 2] {
        let at = Transport::ALL.iter().position(|one| *one == transport);
        self.ports.map(|ports| ports[at.unwrap()])
    }

    /// The certificate of the authority that has signed the node's.
    pub(crate) fn ca(&self) -> PathBuf {
        self.home.path().join("ca.pem")
    }
}

fn listeners(home: &TempDir, ports: &Ports) -> Vec<String> {
    let mut sets = Vec::new();
    for (transport, port) in Transport::ALL.into_iter().zip(ports) {
        let listener = format!("listeners.{}.default", transport.name());
        sets.push(format!("{listener}.bind=127.0.0.1:{port}"));
        if matches!(transport, Transport::Tls | Transport::Wss) {
            for file in ["cert", "key"] {
                let path = home.path().join(format!("server.{file}"));
                sets.push(format!("{listener}.{file}={}", path.display()));
            }
        }
    }
    sets
}

fn issue_certificates(home: &TempDir) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    // OpenSSL takes a certificate that is named as its issuer for one that signed itself.
    let name = "The authority of the tests";
    params.distinguished_name.push(DnType::CommonName, name);
    let authority = params.self_signed(&key).unwrap();
    let issuer = Issuer::new(params, key);
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let server = params.signed_by(&key, &issuer).unwrap();
    let files = [
        ("ca.pem", authority.pem()),
        ("server.cert", server.pem()),
        ("server.key", key.serialize_pem()),
    ];
    for (name, text) in files {
        let path = home.path().join(name);
        fs::write(&path, text).unwrap();
        // The node warns of a key that others may read.
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    }
}
