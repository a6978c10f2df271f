//! The servers from which nodes discover each other: a fake Kubernetes API, etcd and BIND.

pub mod api_server;
pub mod etcd_cluster;
pub mod name_server;
