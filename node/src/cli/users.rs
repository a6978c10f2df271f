//! `quorate user`: manages the MQTT users that the cluster stores.

use clap::{ArgAction, Subcommand};
use quorate_admin::AdminClient;
use quorate_admin::api::{NewUser, UserImport, UserInfo, UserUpdate};

use super::access::{ImportArgs, count, note_held_back, note_unconfirmed};
use super::page::PageArgs;
use super::progress::{APPLYING, with_spinner};
use super::prompt::{Consent, read_password};
use super::revocations::{self, ReinstateArgs, RevokeArgs};
use super::ttl::Ttl;
use crate::terminal::{Cell, Failure, Output, Table, display_name, one_line};

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// Add a user; the first one ends anonymous access
    Add {
        /// MQTT user name
        name: String,
        /// Read the password from stdin instead of prompting for it
        #[arg(long)]
        password_stdin: bool,
        /// Exempt the user from ACL rules
        #[arg(long)]
        superuser: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Change a user's password; unless the old one is kept, disconnect its clients and hold
    /// back its delayed messages
    Passwd {
        /// MQTT user name
        name: String,
        /// Read the password from stdin instead of prompting for it
        #[arg(long)]
        password_stdin: bool,
        /// Keep the current password valid for this long, such as 24h or 7d; it replaces any older
        /// one
        #[arg(long, value_name = "DURATION")]
        keep_old: Option<Ttl>,
    },
    /// Make a user a superuser or an ordinary user, or end its old password
    Set {
        /// MQTT user name
        name: String,
        /// Whether the user is exempt from ACL rules
        #[arg(long, value_name = "BOOL", action = ArgAction::Set)]
        #[arg(required_unless_present = "drop_old_password")]
        superuser: Option<bool>,
        /// End the grace period of `passwd --keep-old` now
        #[arg(long, conflicts_with = "superuser")]
        drop_old_password: bool,
    },
    /// List users, without their password hashes
    List {
        /// Only the users whose name contains this text
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Remove a user, disconnect its clients and delete its persistent sessions
    Remove {
        /// MQTT user name
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Disconnect and refuse a user, token or certificate name, drop its wills and hold back its
    /// delayed messages
    Revoke(RevokeArgs),
    /// Accept the certificates and new tokens of a revoked name again
    Reinstate(ReinstateArgs),
    /// List the names that have been revoked
    Revocations(PageArgs),
    /// Import a mosquitto password file or an EMQX user export, replacing users of the same name
    Import {
        #[command(flatten)]
        source: ImportArgs,
        /// EMQX's password hash algorithm, such as sha256 or pbkdf2; not needed for bcrypt
        #[arg(long, value_name = "NAME")]
        algorithm: Option<String>,
        /// EMQX's salt position: prefix, suffix or disable
        #[arg(long, value_name = "POSITION", requires = "algorithm")]
        salt_position: Option<String>,
        /// EMQX's PBKDF2 hash function, such as sha256
        #[arg(long, value_name = "NAME", requires = "algorithm")]
        mac: Option<String>,
        /// EMQX's PBKDF2 iteration count
        #[arg(long, value_name = "N", requires = "algorithm")]
        iterations: Option<u32>,
    },
}

pub(super) async fn run(
    client: AdminClient,
    command: UserCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        UserCommand::Add {
            name,
            password_stdin,
            superuser,
            json,
        } => {
            let user = NewUser {
                name,
                password: read_password(password_stdin)?,
                superuser,
            };
            let created = with_spinner(APPLYING, client.add_user(&user), output).await?;
            if json {
                output.json(&created)?;
            } else {
                output.line(&format!("added user {}", one_line(&created.id)))?;
            }
            note_first_user(created.first_user, &client, output);
            note_unconfirmed(&created.unconfirmed, output);
            Ok(())
        }
        UserCommand::Passwd {
            name,
            password_stdin,
            keep_old,
        } => {
            let done = format!("changed the password of {name}");
            let request = UserUpdate {
                name,
                password: Some(read_password(password_stdin)?),
                keep_old_seconds: keep_old.map(|period| period.seconds),
                ..UserUpdate::default()
            };
            update(&client, &request, &done, output).await?;
            if keep_old.is_some() {
                output.note("the previous password works until the time in `quorate user list`");
            }
            Ok(())
        }
        UserCommand::Set {
            name,
            superuser,
            drop_old_password,
        } => {
            let done = match superuser {
                Some(true) => format!("{name} is a superuser"),
                Some(false) => format!("{name} is not a superuser"),
                None => format!("{name} has only its current password"),
            };
            let request = UserUpdate {
                name,
                superuser,
                drop_old_password,
                ..UserUpdate::default()
            };
            update(&client, &request, &done, output).await
        }
        UserCommand::List { search, page: args } => {
            let request = args.request();
            let page = client.find_users(search.as_deref(), &request).await?;
            output.list(args.json, &page, &table(&page.users), "no users")?;
            args.hint_next(page.total, page.next.as_deref(), output);
            Ok(())
        }
        UserCommand::Remove { name, consent } => {
            let shown = one_line(&name);
            let send = async |client: &AdminClient| {
                with_spinner(APPLYING, client.remove_user(&name), output).await
            };
            let applied = consent.request(&client, output, send).await?;
            output.line(&format!("removed user {shown}"))?;
            note_held_back(applied.held_back, output);
            note_unconfirmed(&applied.unconfirmed, output);
            Ok(())
        }
        UserCommand::Revoke(args) => revocations::revoke(&client, args, output).await,
        UserCommand::Reinstate(args) => revocations::reinstate(&client, args, output).await,
        UserCommand::Revocations(args) => revocations::list(&client, &args, output).await,
        UserCommand::Import {
            source,
            algorithm,
            salt_position,
            mac,
            iterations,
        } => {
            let options = UserImport {
                format: source.format(),
                algorithm,
                salt_position,
                mac,
                iterations,
            };
            let import = client.import_users(&options, source.read()?);
            let result = with_spinner("importing users", import, output).await?;
            let imported = format!("imported {}", count(result.imported, "user"));
            match result.replaced {
                _ if source.json => output.json(&result)?,
                0 => output.line(&imported)?,
                replaced => output.line(&format!("{imported}, replacing {replaced}"))?,
            }
            note_first_user(result.first_user, &client, output);
            note_held_back(result.held_back, output);
            note_unconfirmed(&result.unconfirmed, output);
            Ok(())
        }
    }
}

async fn update(
    client: &AdminClient,
    request: &UserUpdate,
    done: &str,
    output: &Output,
) -> Result<(), Failure> {
    let applied = with_spinner(APPLYING, client.update_user(request), output).await?;
    output.line(&one_line(done))?;
    note_held_back(applied.held_back, output);
    note_unconfirmed(&applied.unconfirmed, output);
    Ok(())
}

fn note_first_user(is_first: bool, client: &AdminClient, output: &Output) {
    if !is_first {
        return;
    }
    if client.names_tenant() {
        output.note(
            "anonymous access has ended in this tenant alone, except where allow_anonymous is true",
        );
    } else {
        output.note("anonymous access has ended, except where allow_anonymous is true");
    }
}

fn table(users: &[UserInfo]) -> Table<'_, UserInfo> {
    Table::new(users)
        .left("NAME", |user| display_name(&user.id))
        .left(
            "SUPERUSER",
            |user| if user.superuser { "yes" } else { "no" },
        )
        .left("HASH", |user| {
            if user.revoked {
                "revoked"
            } else {
                user.scheme.as_str()
            }
        })
        .left("SOURCE", |user| user.source.as_str())
        .left("OLD PASSWORD UNTIL", |user| {
            let until = user.old_password_until.as_deref();
            Cell::optional(until.or(user.old_password.then_some("removed from the file")))
        })
}
