//! The nemesis injects each fault of the plan, confirms that it took effect, and heals it.
//!
//! - `active_fault`: the life cycle of one fault.
//! - `damage`: corrupts or deletes the files of a node.
//! - `impact`: computes which nodes a fault affects, for the checkers that verify the run.
//! - `links`: computes which network links a fault affects.

mod active_fault;
mod bit_rot;
mod damage;
mod impact;
mod links;

pub(crate) use self::active_fault::ActiveFault;
