//! Leases and the visibility watermark, on the cores.
//!
//! A node may serve clients only while it holds a lease from the leader. The visibility watermark
//! is the highest revision (Raft index) that all such nodes have processed.
//!
//! - `agent`: runs on every core; renews leases and reports progress for the core and for the
//!   replicants (broker nodes outside Raft) that poll it.
//! - `service`: the leader's side, which grants leases and expires them.
//! - `table`: the leader's record of lease deadlines and progress.

pub(crate) mod agent;
pub(crate) mod service;
pub(crate) mod table;
