//! The result of a successful load: the configuration, its warnings and the origin of each value.

use crate::config::Config;
use crate::origin::Origins;
use crate::problem::Problem;
use crate::show::show;

#[derive(Clone, Debug)]
pub struct LoadedConfig {
    pub config: Config,
    /// Problems that do not prevent the node from starting but should be fixed.
    pub warnings: Vec<Problem>,
    pub origins: Origins,
}

impl LoadedConfig {
    /// Renders the effective configuration as TOML with secrets redacted. If `with_origin` is set,
    /// each line ends in a comment that says where its value came from.
    pub fn show(&self, with_origin: bool) -> String {
        show(&self.config, with_origin.then_some(&self.origins))
    }
}
