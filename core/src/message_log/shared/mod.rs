//! (module documentation missing)

pub(crate) mod consumers;
pub(crate) mod delivery_state;
pub(crate) mod dispatcher;
pub(crate) mod fetch;
