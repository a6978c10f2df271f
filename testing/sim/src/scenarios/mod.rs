//! The kinds of run. Each implements [`Scenario`](crate::engine::scenario::Scenario) for its plan.
//!
//! | Scenario | Flag | What runs |
//! | --- | --- | --- |
//! | [`raft`] | none | Bare Raft cores with a read/write workload, over plain datagrams. |
//! | [`membership`] | `--membership` | Complete cores that join, leave and change address. |
//! | [`full_cluster`] | `--full-cluster` | Cores, replicants, their brokers and MQTT clients. |

pub mod full_cluster;
pub mod membership;
pub mod raft;
