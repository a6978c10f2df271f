//! Ports for nodes under test.

pub(crate) use quorate_faults::ports::free_port;
