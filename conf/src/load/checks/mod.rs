//! Rules that span several keys or need the file system.

mod clients;
mod missing;
mod node;
mod oidc;
mod sockets;

use std::fs::File;
use std::path::Path;

pub(super) use self::missing::missing_keys;
use crate::diagnostics::{Problem, ValueOrigins};
use crate::sections::Config;

/// Returns the errors and the warnings.
pub(super) fn run(config: &Config, origins: &ValueOrigins) -> (Vec<Problem>, Vec<Problem>) {
    let mut findings = Findings::new(origins);
    node::check(config, &mut findings);
    findings.errors.extend(sockets::collisions(config));
    if config.node.roles.is_core() {
        oidc::check_files(&config.admin_oidc, &mut findings);
        oidc::check(&config.admin_oidc, &mut findings);
    }
    clients::check_files(config, &mut findings);
    clients::check(config, &mut findings);
    (findings.errors, findings.warnings)
}

/// Like [`run`], but only for the keys that can change while a node runs. A missing file is no
/// error here: only the listener or authenticator that loads it fails.
pub(super) fn run_live(config: &Config, origins: &ValueOrigins) -> (Vec<Problem>, Vec<Problem>) {
    let mut findings = Findings::new(origins);
    if config.node.roles.is_core() {
        oidc::check(&config.admin_oidc, &mut findings);
    }
    if config.node.roles.is_replicant() {
        findings.errors.extend(sockets::collisions(config));
        clients::check(config, &mut findings);
    } else {
        // A cluster-wide value may rely on keys that only the replicants' own files set.
        clients::check_mqtt(&config.mqtt, &mut findings);
    }
    (findings.errors, findings.warnings)
}

/// The results of checks, each with the origin of the key that it concerns.
struct Findings<'a> {
    origins: &'a ValueOrigins,
    errors: Vec<Problem>,
    warnings: Vec<Problem>,
}

impl<'a> Findings<'a> {
    fn new(origins: &'a ValueOrigins) -> Self {
        Self {
            origins,
            errors: Vec::new(),
            warnings: Vec::new(),
        }
    }

    fn reject(&mut self, key: &str, message: &str, hint: &str) {
        let problem = Problem::new(message).with_hint(hint);
        self.errors.push(problem.at(key, self.origins));
    }

    fn warn(&mut self, key: &str, message: &str, hint: &str) {
        let problem = Problem::new(message).with_hint(hint);
        self.warnings.push(problem.at(key, self.origins));
    }

    /// Warns of a URL without TLS, unless its host is this machine.
    fn warn_of_plain_http(&mut self, key: &str, url: Option<&str>, message: &str) {
        let host = url.and_then(|url| url.strip_prefix("http://"));
        let local_hosts = ["127.", "[::1]", "localhost:", "localhost/"];
        if host.is_some_and(|host| !local_hosts.iter().any(|local| host.starts_with(local))) {
            self.warn(key, message, "use https");
        }
    }

    fn require_both_or_neither(&mut self, first: &str, second: &str) {
        for (key, other) in [(first, second), (second, first)] {
            if self.origins.contains(key) && !self.origins.contains(other) {
                let message = format!("also requires {other}");
                self.reject(key, &message, "set both or neither");
            }
        }
    }

    /// Rejects `key` if it is set and `path` is not a readable file.
    fn require_readable(&mut self, key: &str, path: &Path) {
        if !self.origins.contains(key) {
            return;
        }
        let message = match File::open(path).and_then(|file| file.metadata()) {
            Ok(metadata) if !metadata.is_dir() => return,
            Ok(_) => format!("{} is a directory, not a file", path.display()),
            Err(error) => format!("cannot read {}: {error}", path.display()),
        };
        self.errors
            .push(Problem::new(message).at(key, self.origins));
    }
}
