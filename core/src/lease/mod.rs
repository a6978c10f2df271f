//! Leases and the visibility watermark, on the cores.
//!
//! A node may serve clients only while it holds a lease from the leader. The visibility watermark
//! is the highest revision that all such nodes have processed.
//!
//! - `agent`: runs on every core; renews leases and reports progress for the core and its
//!   replicants.
//! - `table`: the leader's record of lease deadlines and progress.

pub(crate) mod agent;
pub(crate) mod table;
