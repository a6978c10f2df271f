//! `quorate token`: creates, lists and revokes join tokens.

use clap::{Subcommand, ValueEnum};
use quorate_admin::AdminClient;
use quorate_admin::api::{CreateTokenRequest, NewToken, TokenInfo, TokenRole, TokenState};

use super::ttl::Ttl;
use crate::terminal::{Cell, Failure, Output, Table, Tone};

#[derive(Debug, Subcommand)]
pub(super) enum TokenCommand {
    /// Create a join token; its secret is shown only once
    Create {
        /// Role of the node that will use the token
        #[arg(long)]
        role: Role,
        /// Lifetime of the token, such as 30m, 24h or 7d
        #[arg(long, default_value = "24h", allow_hyphen_values = true)]
        ttl: Ttl,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List join tokens, without their secrets
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Revoke a join token
    Revoke {
        /// Token ID, as shown by `quorate token list`
        id: String,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Role {
    Core,
    Replicant,
}

impl From<Role> for TokenRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Core => Self::Core,
            Role::Replicant => Self::Replicant,
        }
    }
}

pub(super) async fn run(
    client: AdminClient,
    command: TokenCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        TokenCommand::Create { role, ttl, json } => {
            let request = CreateTokenRequest {
                role: role.into(),
                ttl_s: ttl.seconds,
            };
            print_new_token(&client.create_token(request).await?, json, output)
        }
        TokenCommand::List { json } => {
            let tokens = client.list_tokens().await?;
            let if_empty = "no tokens; create one with `quorate token create --role core`";
            output.list(json, &tokens, &table(&tokens), if_empty)
        }
        TokenCommand::Revoke { id } => {
            client.revoke_token(&id).await?;
            output.line(&format!("revoked token {id}"))
        }
    }
}

fn print_new_token(token: &NewToken, json: bool, output: &Output) -> Result<(), Failure> {
    if json {
        return output.json(token);
    }
    let label = format!("{} token {}", role_label(token.role), token.id);
    output.secret(&token.token, &label, &token.expires)?;
    if token.role == TokenRole::Core {
        output.hint("on the new core: quorate node join --core NAME@HOST --token TOKEN");
    }
    Ok(())
}

fn table(tokens: &[TokenInfo]) -> Table<'_, TokenInfo> {
    Table::new(tokens)
        .left("ID", |token| &token.id)
        .left("ROLE", |token| role_label(token.role))
        .left("STATE", |token| match token.state {
            TokenState::Valid => Cell::new("valid", Tone::Good),
            TokenState::Used => Cell::new("used", Tone::Faint),
            TokenState::Expired => Cell::new("expired", Tone::Faint),
        })
        .left("EXPIRES", |token| &token.expires)
        .left("CREATED BY", |token| &token.created_by)
        .left("USED BY", |token| Cell::optional(token.used_by.as_deref()))
}

fn role_label(token_role: TokenRole) -> &'static str {
    match token_role {
        TokenRole::Core => "core",
        TokenRole::Replicant => "replicant",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::Palette;

    #[test]
    fn renders_tokens_as_table() {
        let token = |id: &str, role, state, used_by: Option<&str>| TokenInfo {
            id: id.to_owned(),
            role,
            expires: "2030-01-01T00:00:00Z".to_owned(),
            created_by: "core1@h".to_owned(),
            used_by: used_by.map(str::to_owned),
            state,
        };
        let tokens = [
            token("7ab1", TokenRole::Core, TokenState::Used, Some("core2@h")),
            token("9c", TokenRole::Replicant, TokenState::Valid, None),
        ];
        let expected = "\
ID    ROLE       STATE  EXPIRES               CREATED BY  USED BY
7ab1  core       used   2030-01-01T00:00:00Z  core1@h     core2@h
9c    replicant  valid  2030-01-01T00:00:00Z  core1@h     -
";
        assert_eq!(table(&tokens).render(Palette { enabled: false }), expected);
    }
}
