//! Rules that span several keys or need the file system.

mod clients;
mod findings;
mod missing;
mod node;
mod sockets;

use self::findings::Findings;
pub(super) use self::missing::missing_keys;
use crate::diagnostics::{Origins, Problem};
use crate::sections::Config;

/// Returns the errors and the warnings.
pub(super) fn run(config: &Config, origins: &Origins) -> (Vec<Problem>, Vec<Problem>) {
    let mut findings = Findings::new(origins);
    node::check(config, &mut findings);
    findings.errors.extend(sockets::collisions(config));
    clients::check(config, &mut findings);
    (findings.errors, findings.warnings)
}
