//! Servers to discover cores from. The node tests include these files too.

pub(crate) mod api_server;
pub(crate) mod authority;
pub(crate) mod etcd_cluster;
pub(crate) mod name_server;
