//! `quorate operator`: manages the accounts that can log in to the admin API.

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use quorate_admin::AdminClient;
use quorate_admin::api::{NewOperator, OperatorInfo};

use super::api_keys::Role;
use super::prompt::{confirm, read_password};
use crate::terminal::{Cell, Failure, Output, Table, one_line};

#[derive(Debug, Subcommand)]
pub(super) enum OperatorCommand {
    /// Add an operator account, with a password of at least 12 characters
    Add {
        /// Name with which the operator logs in; with --tenant, it logs in as TENANT:NAME
        name: String,
        /// What the operator may do: a viewer can read, an admin can also make changes
        #[arg(long)]
        role: Role,
        /// Read the password from the first line of stdin instead of asking for it
        #[arg(long)]
        password_stdin: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Change an operator's password, and end its logins
    Passwd {
        /// Operator name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// Read the password from the first line of stdin instead of asking for it
        #[arg(long)]
        password_stdin: bool,
    },
    /// List operator accounts
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove an operator account, and end its logins
    Remove {
        /// Operator name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

pub(super) async fn run(
    client: AdminClient,
    command: OperatorCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        OperatorCommand::Add {
            name,
            role,
            password_stdin,
            json,
        } => {
            let request = NewOperator {
                name,
                role: role.into(),
                password: read_password(password_stdin)?,
            };
            let added = client.add_operator(&request).await?;
            if json {
                return output.json(&added);
            }
            let name = one_line(&added.id);
            output.line(&format!(
                "added operator {name} with the {} role",
                added.role
            ))
        }
        OperatorCommand::Passwd {
            name,
            password_stdin,
        } => {
            let password = read_password(password_stdin)?;
            client.set_operator_password(&name, password).await?;
            output.line(&format!("changed the password of {}", one_line(&name)))
        }
        OperatorCommand::List { json } => {
            let operators = client.list_operators().await?;
            let if_empty = "no operators; add one with `quorate operator add NAME --role admin`";
            output.list(json, &operators, &table(&operators), if_empty)
        }
        OperatorCommand::Remove { name, yes } => {
            confirm(&format!("Remove operator {name}?"), yes)?;
            client.remove_operator(&name).await?;
            output.line(&format!("removed operator {}", one_line(&name)))
        }
    }
}

fn table(operators: &[OperatorInfo]) -> Table<'_, OperatorInfo> {
    let table = Table::new(operators)
        .left("NAME", |operator| &operator.name)
        .left("ROLE", |operator| operator.role);
    if operators.iter().all(|operator| operator.tenant.is_none()) {
        return table;
    }
    table.left("TENANT", |operator| {
        Cell::optional(operator.tenant.as_deref())
    })
}
