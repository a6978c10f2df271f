//! Servers for the tests of node discovery. The `node` crate's tests include these files too.
//!
//! - `api_server`: a fake Kubernetes API server.
//! - `etcd_cluster`: a cluster of real etcd processes.
//! - `name_server`: a real BIND DNS server.
//! - `authority`: a certificate authority that issues TLS certificates for the test servers.

pub(crate) mod api_server;
pub(crate) mod authority;
pub(crate) mod etcd_cluster;
pub(crate) mod name_server;
