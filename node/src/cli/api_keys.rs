//! `quorate api-key`: creates, lists and revokes keys for the admin API.

use clap::{Subcommand, ValueEnum};
use quorate_admin::AdminClient;
use quorate_admin::api::{AdminRole, ApiKeyInfo, CreateApiKeyRequest};

use super::prompt::confirm;
use super::ttl::Ttl;
use crate::terminal::{Cell, Failure, Output, Table};

#[derive(Debug, Subcommand)]
pub(super) enum ApiKeyCommand {
    /// Create an API key, which --tenant confines; its secret is shown only once
    Create {
        /// What the key permits: a viewer can read, an admin can also make changes
        #[arg(long)]
        role: Role,
        /// Label, shown by `quorate api-key list` and in the audit log
        #[arg(long)]
        name: Option<String>,
        /// Lifetime of the key, such as 30m, 24h or 7d; at most 366d [default: until revoked]
        #[arg(long, allow_hyphen_values = true)]
        ttl: Option<Ttl>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List API keys, without their secrets
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Revoke an API key on all nodes
    Revoke {
        /// Key ID, as shown by `quorate api-key list`
        id: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Role {
    Viewer,
    Admin,
}

impl From<Role> for AdminRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Viewer => Self::Viewer,
            Role::Admin => Self::Admin,
        }
    }
}

pub(super) async fn run(
    client: AdminClient,
    command: ApiKeyCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        ApiKeyCommand::Create {
            role,
            name,
            ttl,
            json,
        } => {
            let request = CreateApiKeyRequest {
                role: role.into(),
                name,
                ttl_s: ttl.map(|ttl| ttl.seconds),
            };
            let created = client.create_api_key(&request).await?;
            if json {
                return output.json(&created);
            }
            let label = format!("{} key {}", created.role, created.id);
            let until = created.expires.as_deref().unwrap_or("it is revoked");
            output.secret(&created.key, &label, until)?;
            output.hint("set QUORATE_API_KEY to it, or send it as a Bearer token");
            Ok(())
        }
        ApiKeyCommand::List { json } => {
            let keys = client.list_api_keys().await?;
            let if_empty = "no API keys; create one with `quorate api-key create --role viewer`";
            output.list(json, &keys, &table(&keys), if_empty)
        }
        ApiKeyCommand::Revoke { id, yes } => {
            confirm("Revoke this API key?", yes)?;
            client.revoke_api_key(&id).await?;
            output.line(&format!("revoked API key {id}"))
        }
    }
}

fn table(keys: &[ApiKeyInfo]) -> Table<'_, ApiKeyInfo> {
    let table = Table::new(keys)
        .left("ID", |key| &key.id)
        .left("NAME", |key| Cell::optional(key.name.as_deref()))
        .left("ROLE", |key| key.role)
        .left("CREATED", |key| &key.created)
        .left("EXPIRES", |key| key.expires.as_deref().unwrap_or("never"));
    if keys.iter().all(|key| key.tenant.is_none()) {
        return table;
    }
    table.left("TENANT", |key| Cell::optional(key.tenant.as_deref()))
}
