//! Servers for the discovery tests: a fake Kubernetes API server, real etcd and BIND processes, and
//! TLS certificates for them. The `node` crate's tests include these files too.

pub(crate) mod api_server;
pub(crate) mod authority;
pub(crate) mod etcd_cluster;
pub(crate) mod name_server;
