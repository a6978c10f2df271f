//! Allocates free local ports for the nodes under test.

pub(crate) use quorate_faults::ports::free_port;
