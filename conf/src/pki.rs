//! Operator-supplied certificates for the node-to-node transport, and the readability check for
//! files named in the configuration.

use std::fs::File;
use std::path::{Path, PathBuf};

use crate::problem::Problem;

/// Paths of PEM files. Loading checks only that they are readable; the transport parses them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pki {
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
}

pub(crate) fn check_readable(path: &Path) -> Result<(), Problem> {
    let display_path = path.display();
    let file = File::open(path);
    match file.and_then(|file| file.metadata()) {
        Ok(metadata) if metadata.is_dir() => Err(Problem::new(format!(
            "{display_path} is a directory, not a file"
        ))),
        Ok(_) => Ok(()),
        Err(error) => Err(Problem::new(format!("cannot read {display_path}: {error}"))),
    }
}
