//! (module documentation missing)

pub mod affinity;
pub(crate) mod route_index;
pub(crate) mod route_list;
pub(crate) mod route_table;
