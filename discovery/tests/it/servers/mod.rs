//! DNS, etcd and Kubernetes test servers for core discovery. The node tests include them too.

pub(crate) mod api_server;
pub(crate) mod authority;
pub(crate) mod etcd_cluster;
pub(crate) mod name_server;
