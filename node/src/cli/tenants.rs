//! `quorate tenant`: creates, lists, changes and deletes tenants.

use std::path::{Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use quorate_admin::api::{
    Code, Problem, QuotaSetting, ReleaseCasRequest, TenantInfo, TenantRequest, TenantUsage,
};
use quorate_admin::{AdminClient, ClientError};

use super::access::note_unconfirmed;
use super::page::PageArgs;
use super::progress::{APPLYING, Meter, follow, with_spinner};
use super::prompt::Consent;
use crate::terminal::{Failure, Output, Table};

#[derive(Debug, Subcommand)]
pub(super) enum TenantCommand {
    /// Create a tenant
    Create {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        settings: SettingsArgs,
        #[command(flatten)]
        consent: Consent,
    },
    /// List tenants with their usage
    List(PageArgs),
    /// Show a tenant's quotas and usage
    Show(Target),
    /// Change a tenant's settings; those that are not given stay as they are
    Update {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        settings: SettingsArgs,
        /// Remove the allowed targets, except those that --allow-target gives
        #[arg(long)]
        no_targets: bool,
        /// Remove all CAs, whose certificates are then refused
        #[arg(long, conflicts_with = "ca")]
        no_ca: bool,
        /// Also suspend the tenant
        #[arg(long, conflicts_with = "resume")]
        suspend: bool,
        /// Also resume the tenant
        #[arg(long)]
        resume: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Disconnect and refuse a tenant's clients, keys and operators, but keep its data
    Suspend(Target),
    /// Serve a suspended tenant again
    Resume(Target),
    /// Delete a tenant with all its data
    Delete {
        /// Tenant name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// List the CAs that tenants have lost, whose certificates are refused
    FormerCas(PageArgs),
    /// Accept the certificates of a tenant's former CA again, in the default tenant
    ReleaseCa {
        /// PEM file with the CAs
        #[arg(required_unless_present = "fingerprint")]
        file: Option<PathBuf>,
        /// Fingerprint from `quorate tenant former-cas`, instead of a file; can be repeated
        #[arg(long, value_name = "HEX", conflicts_with = "file")]
        fingerprint: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(super) struct Target {
    /// Tenant name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(super) struct SettingsArgs {
    /// Limit on connected clients, or `off`
    #[arg(long, value_name = "N")]
    max_connections: Option<String>,
    /// Limit on persistent sessions, or `off`
    #[arg(long, value_name = "N")]
    max_sessions: Option<String>,
    /// Limit on stored data, such as 10GB, or `off`
    #[arg(long, value_name = "SIZE")]
    max_stored_bytes: Option<String>,
    /// Limit on published messages per second, or `off`
    #[arg(long, value_name = "N")]
    max_message_rate: Option<String>,
    /// Limit on published bytes per second, such as 5MB, or `off`
    #[arg(long, value_name = "SIZE")]
    max_byte_rate: Option<String>,
    /// Address or range that its sinks and sources may also connect to; can be repeated
    #[arg(long, value_name = "CIDR")]
    allow_target: Vec<String>,
    /// PEM file with the CAs whose client certificates belong to the tenant
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
}

impl SettingsArgs {
    fn request(self) -> Result<TenantRequest, Problem> {
        let targets = self.allow_target;
        Ok(TenantRequest {
            max_connections: self.max_connections.map(QuotaSetting::Text),
            max_sessions: self.max_sessions.map(QuotaSetting::Text),
            max_stored_bytes: self.max_stored_bytes.map(QuotaSetting::Text),
            max_message_rate: self.max_message_rate.map(QuotaSetting::Text),
            max_byte_rate: self.max_byte_rate.map(QuotaSetting::Text),
            allowed_targets: (!targets.is_empty()).then_some(targets),
            ca: self.ca.as_deref().map(read_pem).transpose()?,
            ..TenantRequest::default()
        })
    }
}

fn read_pem(file: &Path) -> Result<String, Problem> {
    let name = file.display();
    match std::fs::read_to_string(file) {
        Ok(pem) if pem.is_empty() => Err(Problem::usage(format!("{name} is empty"))),
        Ok(pem) => Ok(pem),
        Err(error) => Err(Problem::usage(format!("cannot read {name}: {error}"))),
    }
}

pub(super) async fn run(
    client: AdminClient,
    command: TenantCommand,
    output: &Output,
) -> Result<(), Failure> {
    // These commands name their tenant themselves.
    let client = client.with_tenant(None);
    let suspension = |is_suspended| TenantRequest {
        suspended: Some(is_suspended),
        ..TenantRequest::default()
    };
    match command {
        TenantCommand::Create {
            target,
            settings,
            consent,
        } => {
            let mut request = settings.request()?;
            request.name = Some(target.name);
            let send = async |client: &AdminClient| {
                let change = client.create_tenant(&request);
                with_spinner(APPLYING, change, output).await
            };
            let created = consent.request(&client, output, send).await?;
            let text = format!("created tenant {}", created.name);
            output.outcome(target.json, &created, &text)
        }
        TenantCommand::List(page) => {
            let found = client.list_tenants(&page.request()).await?;
            let if_empty = "no tenants; create one with `quorate tenant create NAME`";
            output.list(page.json, &found, &table(&found.tenants), if_empty)?;
            page.hint_next(found.total, found.next.as_deref(), output);
            Ok(())
        }
        TenantCommand::Show(target) => {
            let tenant = client.tenant(&target.name).await?;
            output.details(target.json, &tenant, &fields(&tenant))
        }
        TenantCommand::Update {
            target,
            settings,
            no_targets,
            no_ca,
            suspend,
            resume,
            consent,
        } => {
            let mut request = settings.request()?;
            if no_targets {
                request.allowed_targets.get_or_insert_default();
            } else if let Some(targets) = &mut request.allowed_targets {
                let mut all = client.tenant(&target.name).await?.allowed_targets;
                all.append(targets);
                *targets = all;
            }
            if no_ca {
                request.ca = Some(String::new());
            }
            request.suspended = (suspend || resume).then_some(suspend);
            if request == TenantRequest::default() {
                let hint = "see `quorate tenant update --help` for the settings";
                return Err(Failure::usage("there is nothing to change", hint));
            }
            update(&client, &target, &request, "updated", consent, output).await?;
            if request.ca.is_some() {
                output.hint(
                    "the certificates of a former CA are refused; to let them enter the default \
                     tenant, run `quorate tenant former-cas` and `quorate tenant release-ca`",
                );
            }
            Ok(())
        }
        TenantCommand::Suspend(target) => {
            let request = suspension(true);
            update(
                &client,
                &target,
                &request,
                "suspended",
                Consent::default(),
                output,
            )
            .await
        }
        TenantCommand::Resume(target) => {
            let request = suspension(false);
            update(
                &client,
                &target,
                &request,
                "resumed",
                Consent::default(),
                output,
            )
            .await
        }
        TenantCommand::Delete { name, consent } => delete(&client, &name, consent, output).await,
        TenantCommand::FormerCas(page) => {
            let found = client.list_former_cas(&page.request()).await?;
            let table = Table::new(found.fingerprints.as_slice()).left("FINGERPRINT", |text| text);
            output.list(page.json, &found, &table, "no former CAs")?;
            page.hint_next(found.total, found.next.as_deref(), output);
            Ok(())
        }
        TenantCommand::ReleaseCa { file, fingerprint } => {
            let request = ReleaseCasRequest {
                ca: file.as_deref().map(read_pem).transpose()?,
                fingerprints: fingerprint,
            };
            let applied = with_spinner(APPLYING, client.release_cas(&request), output).await?;
            note_unconfirmed(&applied.unconfirmed, output);
            match file {
                Some(file) => output.line(&format!("released the CAs in {}", file.display())),
                None => output.line(&format!("released {}", request.fingerprints.join(", "))),
            }
        }
    }
}

async fn update(
    client: &AdminClient,
    target: &Target,
    request: &TenantRequest,
    verb: &str,
    consent: Consent,
    output: &Output,
) -> Result<(), Failure> {
    let send = async |client: &AdminClient| {
        let change = client.update_tenant(&target.name, request);
        with_spinner(APPLYING, change, output).await
    };
    let tenant = consent.request(client, output, send).await?;
    let stored_bytes = used(&tenant, |usage| usage.stored_bytes.total);
    if request.max_stored_bytes.is_some()
        && let Some((stored_bytes, limit)) = stored_bytes.zip(tenant.quotas.max_stored_bytes)
        && stored_bytes > limit
    {
        output.warning(&format!(
            "the tenant stores {}, so it cannot add retained messages, sessions or objects",
            stored(&tenant)
        ));
    }
    let text = format!("{verb} tenant {}", tenant.name);
    output.outcome(target.json, &tenant, &text)
}

async fn delete(
    client: &AdminClient,
    name: &str,
    consent: Consent,
    output: &Output,
) -> Result<(), Failure> {
    let send = async |client: &AdminClient| client.delete_tenant(name).await;
    let deleted = consent.request(client, output, send).await?;
    let fetch = async || match client.tenant(name).await {
        // The name may have been given to a new tenant already.
        Ok(tenant) => Ok((tenant.id == deleted.id).then_some(tenant)),
        Err(ClientError::Problem(problem)) if problem.code == Code::NotFound => Ok(None),
        Err(error) => Err(error),
    };
    let is_gone = |remains: &Option<TenantInfo>, meter: &mut Meter<'_>| {
        if let Some(tenant) = remains {
            meter.show(describe_remains(tenant), None);
        }
        remains.is_none()
    };
    let if_interrupted =
        "the deletion continues; `quorate tenant list` shows it until it has ended";
    follow(fetch, is_gone, if_interrupted, output).await?;
    output.line(&format!("deleted tenant {}", deleted.name))
}

fn describe_remains(tenant: &TenantInfo) -> String {
    let Some(usage) = &tenant.usage else {
        return String::from("deleting");
    };
    format!(
        "deleting; {} sessions, {} retained messages, {} objects and {} users are left",
        usage.sessions, usage.retained_messages, usage.objects, usage.users
    )
}

/// Such as `3 of 10`.
fn share(used: Option<u64>, limit: Option<u64>, format: fn(u64) -> String) -> String {
    let used = used.map_or_else(|| String::from("?"), format);
    match limit {
        Some(limit) => format!("{used} of {}", format(limit)),
        None => used,
    }
}

fn count(number: u64) -> String {
    number.to_string()
}

/// In the units in which quotas are given, which are powers of 1024.
fn size(bytes: u64) -> String {
    let units = [(1_u64 << 30, "GB"), (1 << 20, "MB"), (1 << 10, "KB")];
    let Some((factor, unit)) = units.into_iter().find(|(factor, _)| bytes >= *factor) else {
        return format!("{bytes} B");
    };
    let hundredths = (bytes as f64 * 100.0 / factor as f64).round();
    format!("{} {unit}", hundredths / 100.0)
}

fn used(tenant: &TenantInfo, figure: fn(&TenantUsage) -> u64) -> Option<u64> {
    tenant.usage.as_ref().map(figure)
}

fn connections(tenant: &TenantInfo) -> String {
    let connections = used(tenant, |usage| usage.connections);
    share(connections, tenant.quotas.max_connections, count)
}

fn sessions(tenant: &TenantInfo) -> String {
    let sessions = used(tenant, |usage| usage.sessions);
    share(sessions, tenant.quotas.max_sessions, count)
}

fn stored(tenant: &TenantInfo) -> String {
    let bytes = used(tenant, |usage| usage.stored_bytes.total);
    share(bytes, tenant.quotas.max_stored_bytes, size)
}

fn message_rate(tenant: &TenantInfo) -> String {
    let rate = used(tenant, |usage| usage.published.messages.round() as u64);
    share(rate, tenant.quotas.max_message_rate, count)
}

fn byte_rate(tenant: &TenantInfo) -> String {
    let rate = used(tenant, |usage| usage.published.bytes.round() as u64);
    share(rate, tenant.quotas.max_byte_rate, size)
}

fn table(tenants: &[TenantInfo]) -> Table<'_, TenantInfo> {
    Table::new(tenants)
        .left("NAME", |tenant| &tenant.name)
        .left("STATE", |tenant| tenant.state)
        .right("CONNECTIONS", connections)
        .right("SESSIONS", sessions)
        .right("STORED", stored)
        .right("MESSAGES/S", message_rate)
}

fn fields(tenant: &TenantInfo) -> Vec<(&'static str, String)> {
    let list = |items: &[String]| match items {
        [] => String::from("none"),
        _ => items.join(", "),
    };
    let total = |figure: fn(&TenantUsage) -> u64| share(used(tenant, figure), None, count);
    vec![
        ("name", tenant.name.clone()),
        ("id", tenant.id.to_string()),
        ("state", tenant.state.to_string()),
        ("created", tenant.created.clone()),
        ("connections", connections(tenant)),
        ("sessions", sessions(tenant)),
        ("stored", stored(tenant)),
        ("messages/s", message_rate(tenant)),
        ("bytes/s", byte_rate(tenant)),
        ("users", total(|usage| usage.users)),
        ("rules", total(|usage| usage.rules)),
        ("retained", total(|usage| usage.retained_messages)),
        ("objects", total(|usage| usage.objects)),
        ("targets", list(&tenant.allowed_targets)),
        ("CAs", list(&tenant.ca_fingerprints)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_is_shown_as_it_was_given() {
        let sizes = [10 << 30, 1_536 << 20, 5 << 20, 200_000, 512].map(size);
        assert_eq!(sizes, ["10 GB", "1.5 GB", "5 MB", "195.31 KB", "512 B"]);
    }
}
