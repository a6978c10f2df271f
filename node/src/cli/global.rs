//! The options that every command accepts, and the node that they select.

use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use quorate_admin::AdminClient;
use quorate_admin::api::{Problem, Secret};

pub(super) use crate::config::SERVICE_DATA_DIR;
use crate::config::{DEFAULT_DATA_DIR, has_service};
use crate::data_dir::{ADMIN_SOCKET_FILE, belongs_to_another_user};
use crate::terminal::ColorChoice;

const DATA_DIR_ENV_VAR: &str = "QUORATE_NODE__DATA_DIR";
/// There is no flag for the key, because other users can see a command line.
const API_KEY_ENV_VAR: &str = "QUORATE_API_KEY";

#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(super) struct GlobalArgs {
    /// Admin API URL to use instead of the local admin socket; needs QUORATE_API_KEY
    #[arg(long, global = true, value_name = "URL")]
    #[arg(env = "QUORATE_ADMIN", hide_env_values = true)]
    admin: Option<String>,

    /// PEM file with the CA that verifies an https:// admin API [default: the system's CAs]
    #[arg(long, global = true, value_name = "FILE")]
    #[arg(env = "QUORATE_ADMIN_CA", hide_env_values = true)]
    admin_ca: Option<PathBuf>,

    /// Tenant to act on [default: that of the API key, or else `default`]
    // An empty value is an error, so that a script's unset variable does not select the default.
    #[arg(long, global = true, value_name = "NAME")]
    #[arg(env = "QUORATE_TENANT", hide_env_values = true)]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    tenant: Option<String>,

    /// Data directory of the node [env: QUORATE_NODE__DATA_DIR] [default: quorate-data, or else that of the systemd service]
    // The variable is not read through clap's `env`: `dev` has a `--dir` too, and must not pick up
    // a node's data directory from the environment.
    #[arg(long, global = true, value_name = "PATH")]
    pub(super) dir: Option<PathBuf>,

    /// When to use colour; `auto` respects NO_COLOR
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto")]
    pub(super) color: ColorChoice,
}

impl GlobalArgs {
    /// The data directory of the selected node. `is_service_host` says whether the systemd service
    /// is a candidate.
    pub(super) fn data_dir(
        &self,
        is_service_host: impl FnOnce() -> bool,
    ) -> Result<PathBuf, Problem> {
        if let Some(dir) = self.configured_dir() {
            return Ok(dir);
        }
        if is_service_host() {
            return local_or_service_dir(Path::new(DEFAULT_DATA_DIR));
        }
        Ok(PathBuf::from(DEFAULT_DATA_DIR))
    }

    fn configured_dir(&self) -> Option<PathBuf> {
        let from_environment = || std::env::var_os(DATA_DIR_ENV_VAR).map(PathBuf::from);
        self.dir.clone().or_else(from_environment)
    }

    pub(super) fn tenant(&self) -> Option<String> {
        self.tenant.clone()
    }

    pub(super) const fn is_remote(&self) -> bool {
        self.admin.is_some()
    }

    /// Whether `client` is for the node of this host's systemd service.
    pub(super) fn selects_service(&self) -> bool {
        if self.is_remote() {
            return false;
        }
        let dir = self.data_dir(has_service);
        dir.is_ok_and(|dir| dir == Path::new(SERVICE_DATA_DIR))
    }

    pub(super) fn client(&self) -> Result<AdminClient, Problem> {
        let dir = self.data_dir(|| !self.is_remote() && has_service())?;
        self.client_in(&dir)
    }

    /// A client for `--admin`, or else for the node that runs in `dir`.
    pub(super) fn client_in(&self, dir: &Path) -> Result<AdminClient, Problem> {
        let mut client = match &self.admin {
            Some(url) => AdminClient::http(url).map_err(Problem::usage)?,
            None => AdminClient::unix(dir.join(ADMIN_SOCKET_FILE)),
        };
        client = client.with_tenant(self.tenant());
        if let Some(ca) = &self.admin_ca {
            client = client.with_ca(ca);
        }
        let key = std::env::var(API_KEY_ENV_VAR).unwrap_or_default();
        Ok(match key.trim() {
            "" => client,
            key => client.with_api_key(Secret::new(key)),
        })
    }
}

/// Prefers `local`, if it exists. Another user's is an error: that user would receive the passwords
/// and backups that are meant for the service, which in turn may not be the intended node.
fn local_or_service_dir(local: &Path) -> Result<PathBuf, Problem> {
    let Ok(metadata) = local.symlink_metadata() else {
        return Ok(PathBuf::from(SERVICE_DATA_DIR));
    };
    if belongs_to_another_user(&metadata) {
        let local = local.display();
        let error = format!("{local} in the working directory belongs to another user");
        let hint = format!(
            "for the systemd service, pass --dir {SERVICE_DATA_DIR}; if you trust that user's \
             directory, pass --dir {local}"
        );
        return Err(Problem::usage(error).with_hint(hint));
    }
    Ok(local.to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{lchown, symlink};

    use super::*;

    #[test]
    fn directory_of_another_user_does_not_replace_the_service() {
        let parent = tempfile::tempdir().unwrap();
        let local = parent.path().join(DEFAULT_DATA_DIR);
        let selected = local_or_service_dir(&local).unwrap();
        assert_eq!(selected, Path::new(SERVICE_DATA_DIR));
        fs::create_dir(&local).unwrap();
        assert_eq!(local_or_service_dir(&local).unwrap(), local);

        if !rustix::process::geteuid().is_root() {
            return;
        }
        let link = parent.path().join("link");
        symlink(parent.path(), &link).unwrap();
        for path in [local, link] {
            lchown(&path, Some(65_534), None).unwrap();
            let problem = local_or_service_dir(&path).unwrap_err();
            assert!(problem.error.contains("belongs to another user"));
        }
    }
}
