//! The options that every command accepts, and the node that they select.

use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use quorate_admin::AdminClient;
use quorate_admin::api::{Problem, Secret};

pub(super) use crate::config::SERVICE_DATA_DIR;
use crate::config::{DEFAULT_DATA_DIR, has_service};
use crate::data_dir::ADMIN_SOCKET_FILE;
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
    pub(super) fn data_dir(&self) -> PathBuf {
        let configured = self.configured_dir();
        configured.unwrap_or_else(|| PathBuf::from(DEFAULT_DATA_DIR))
    }

    /// Whether `data_dir` takes precedence over the directory of the systemd service.
    pub(super) fn has_own_dir(&self) -> bool {
        self.configured_dir().is_some() || Path::new(DEFAULT_DATA_DIR).exists()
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
        if self.has_own_dir() {
            return self.data_dir() == Path::new(SERVICE_DATA_DIR);
        }
        has_service()
    }

    pub(super) fn client(&self) -> Result<AdminClient, Problem> {
        if self.selects_service() {
            return self.client_in(Path::new(SERVICE_DATA_DIR));
        }
        self.client_in(&self.data_dir())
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
