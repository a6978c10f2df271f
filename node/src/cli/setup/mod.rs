//! `quorate setup`: turns hosts with the package into a secured cluster. See `docs/production.md`.
//!
//! Each command checks its input and lets `plan` collect the changes to the `files`, before it
//! writes any. It then starts the `service`, and does the rest through the admin API, as an operator
//! would. Each step is skipped if it has been done, so a command that failed can be repeated.

mod certificates;
mod files;
mod host;
mod invitation;
mod plan;
pub(super) mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quorate_admin::ClientError;
use quorate_admin::api::{
    AdminRole, ClusterStatus, Code, CreateTokenRequest, JoinRequest, NewOperator, Phase, Problem,
    Secret, StopVerdict, TokenRole, TokenState,
};
use quorate_conf::HostPort;
use quorate_core::{SystemClock, TimeSource};
use quorate_model::access::UserName;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use serde::Serialize;

use self::certificates::{ServerCertificate, parse_tls_name};
use self::files::{
    CA_CERT, CA_KEY, CLUSTER_ID, CONFIG, Files, INVITATIONS, REPLICANT_SECRET, Readers,
    SERVER_CERT, SERVER_KEY, TLS_NAMES,
};
use self::host::{Host, MQTT_PORT, NodeSettings};
use self::invitation::{Admission, INVITE_HINT, Invitation, read_input};
use self::plan::HostState;
use super::global::{GlobalArgs, SERVICE_DATA_DIR};
use super::health::other_voters;
use super::progress::wait_for_operation;
use super::prompt::{ask, read_password};
use crate::admin::check_operator_password;
use crate::admin::problems::{LEAVE_HINT, WIPE_HINT};
use crate::config::{changed_credentials, credential_overrides, load};
use crate::terminal::{Failure, Output, one_line};

const TOKEN_LIFETIME_SECONDS: u64 = 24 * 60 * 60;

#[derive(Debug, Subcommand)]
pub(super) enum SetupCommand {
    /// Start a new cluster on this host, with TLS and an operator, and invite the other hosts
    Init(InitArgs),
    /// Write invitations for further hosts, or for renewing their certificates
    Invite {
        #[command(flatten)]
        guests: Guests,
        /// Present address of the one invited host, if it is not the one in its name
        #[arg(long, value_name = "HOST", value_parser = parse_tls_name)]
        address: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Configure and start this host's node as its invitation says, and join the cluster
    Join {
        /// File from `quorate setup init` or `invite`; `-` reads it from stdin
        invitation: PathBuf,
        #[command(flatten)]
        certificate: CertificateArgs,
    },
    /// Replace this host's certificate for clients and the console, and restart its node
    Renew {
        /// New invitation for this host, or `-` for stdin; not needed on the first host
        #[arg(conflicts_with = "cert")]
        invitation: Option<PathBuf>,
        #[command(flatten)]
        certificate: CertificateArgs,
        /// Do not ask for confirmation if a name is dropped, the CA changes or the quorum is at risk
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// This host's node; other hosts must be able to reach it at HOST
    #[arg(value_name = "NAME@HOST[,ZONE]")]
    host: Host,
    #[command(flatten)]
    guests: Guests,
    /// Add this name, such as a load balancer's, to all generated certificates; can be repeated
    #[arg(long, value_name = "NAME", value_parser = parse_tls_name, conflicts_with = "cert")]
    tls_name: Vec<String>,
    #[command(flatten)]
    certificate: CertificateArgs,
    /// Name of the cluster
    #[arg(long, value_name = "NAME", default_value = "quorate")]
    cluster_name: String,
    /// Name of the first operator, who can log in to the console
    #[arg(long, value_name = "NAME", default_value = "admin")]
    operator: String,
    /// Read the operator's password from the first line of stdin instead of asking for it
    #[arg(long)]
    password_stdin: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(super) struct Guests {
    /// Invite a host that stores data and serves clients; can be repeated
    #[arg(long, value_name = "NAME@HOST[,ZONE]")]
    core: Vec<Host>,
    /// Invite a host that only serves clients; can be repeated
    #[arg(long, value_name = "NAME@HOST[,ZONE]")]
    replicant: Vec<Host>,
    /// Let the cores in this command serve no clients
    #[arg(long)]
    dedicated_cores: bool,
}

#[derive(Debug, Args)]
pub(super) struct CertificateArgs {
    /// PEM file with this host's certificate chain, to use instead of a generated one
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// PEM file with the private key of --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

/// The JSON output of `init`. Like all output, it has no secrets.
#[derive(Serialize)]
struct NewCluster {
    id: String,
    node: String,
    console: String,
    ca: Option<&'static str>,
    invitations: Vec<WrittenInvitation>,
}

#[derive(Serialize)]
struct WrittenInvitation {
    /// The invited node's name.
    id: String,
    file: String,
    command: String,
}

pub(super) async fn run(
    global: &GlobalArgs,
    command: SetupCommand,
    output: &Output,
) -> Result<(), Failure> {
    if global.is_remote() || global.dir.is_some() || global.tenant().is_some() {
        return Err(Failure::usage(
            "`quorate setup` acts only on this host's service",
            "leave out --admin, --dir and --tenant, and unset their variables",
        ));
    }
    let mut files = Files::new("/");
    match command {
        SetupCommand::Init(args) => init(&mut files, args, output).await,
        SetupCommand::Invite {
            mut guests,
            address,
            json,
        } => {
            if let Some(address) = address {
                guests.set_address(address)?;
            }
            invite(&mut files, &guests, json, output).await
        }
        SetupCommand::Join {
            invitation,
            certificate,
        } => {
            let invitation = Invitation::parse(&read_input(&invitation)?)?;
            join(&mut files, invitation, certificate.read()?, output).await
        }
        SetupCommand::Renew {
            invitation,
            certificate,
            yes,
        } => {
            let text = invitation.as_deref().map(read_input).transpose()?;
            let invitation = text.as_deref().map(Invitation::parse).transpose()?;
            let token = invitation.as_ref().and_then(Invitation::token_id);
            renew(&mut files, certificate.read()?, invitation, yes, output).await?;
            if let Some(id) = token
                && revoke_if_unused(&id).await.is_err()
            {
                output.warning("the invitation's join token may still be valid");
                output.hint(&format!("revoke it: quorate token revoke {id}"));
            }
            Ok(())
        }
    }
}

async fn renew(
    files: &mut Files,
    given: Option<ServerCertificate>,
    invitation: Option<Invitation>,
    yes: bool,
    output: &Output,
) -> Result<(), Failure> {
    service::require()?;
    let is_generated = given.is_none();
    let risks = plan::renewal(files, given, invitation)?;
    check_next_start(files, output).inspect_err(|_| {
        output.note(&format!(
            "the node would not start with {CONFIG}; nothing was changed"
        ));
    })?;
    for risk in &risks {
        output.warning(&one_line(risk));
    }
    if !risks.is_empty() && !yes {
        if is_generated {
            output.hint(&format!(
                "a generated certificate gets its names from {TLS_NAMES} on the issuing host; to \
                 use your own, pass --cert and --key"
            ));
        }
        ask("Clients may be unable to connect. Replace the certificate?")?;
    }
    if let Some(risk) = restart_risk().await {
        output.warning(&one_line(&risk));
        if !yes {
            output.hint("for details, run `quorate node health --safe-to-stop`");
            ask("The cluster may be unavailable until this node is back. Restart it?")?;
        }
    }
    files.write()?;
    service::restart()?;
    service::wait_until_ready(output).await?;
    output.line("renewed the certificate and restarted the node")
}

/// Says why a restart of this node may stop the others. A stopping node waits by itself for cores
/// that are catching up, and a single core has no better time to wait for.
async fn restart_risk() -> Option<String> {
    let safety = match service::client().stop_safety(None).await {
        Ok(safety) => safety,
        Err(ClientError::NotRunning { .. }) => return None,
        Err(error) => return Some(format!("cannot tell whether a restart is safe: {error}")),
    };
    let has_other_cores = safety.groups.iter().any(|group| other_voters(group) > 0);
    if has_other_cores && safety.verdict == StopVerdict::NoMajority {
        return Some(String::from(
            "without this node, a Raft group would lose its majority",
        ));
    }
    None
}

/// Checks the configuration with the new certificate, so that a damaged one can be replaced.
fn check_next_start(files: &Files, output: &Output) -> Result<(), Failure> {
    let root = tempfile::tempdir();
    let root = root.map_err(|error| {
        Failure::internal(format!("cannot create a temporary directory: {error}"))
    })?;
    let mut staged = Files::new(root.path());
    for (name, path) in [("server.pem", SERVER_CERT), ("server.key", SERVER_KEY)] {
        staged.replace(name, &files.read(path)?.unwrap_or_default(), Readers::Root);
    }
    staged.write()?;
    let file = Path::new(CONFIG);
    let overrides = credential_overrides(file, Some(root.path()));
    let loaded = load(Some(file), &overrides, Some(Path::new(SERVICE_DATA_DIR)))?;
    super::config::check_start(&loaded, output)
}

async fn init(files: &mut Files, mut args: InitArgs, output: &Output) -> Result<(), Failure> {
    let cluster_name = ClusterName::new(args.cluster_name.as_str());
    cluster_name.map_err(|error| Problem::usage(format!("--cluster-name: {error}")))?;
    let operator_name = UserName::new(args.operator.as_str());
    operator_name.map_err(|error| Problem::usage(format!("--operator: {error}")))?;
    args.guests.check_distinct(&args.host.name)?;
    let given = args.certificate.read()?;
    let node = NodeSettings {
        wildcard: args
            .host
            .wildcard_address(plan::advertised_host(files)?.as_deref())?,
        host: args.host,
        roles: if args.guests.dedicated_cores {
            Roles::Core
        } else {
            Roles::Both
        },
        cluster_name: args.cluster_name,
        seeds: Vec::new(),
    };
    service::require()?;
    let state = plan::first_host(files, &node, given.as_ref(), &args.tls_name)?;
    let ask_password = || {
        if !args.password_stdin {
            output.note(&format!("choose a password for operator {}", args.operator));
        }
        let password = read_password(args.password_stdin)?;
        check_operator_password(&password)?;
        Ok::<_, Failure>(password)
    };
    let mut password = None;
    if state == HostState::New {
        node.check_ports()?;
        password = Some(ask_password()?);
    }

    files.write()?;
    service::start()?;
    let client = service::client();
    let responds = async || client.status().await.map_err(|error| error.to_string());
    let started = service::wait_for(responds, output).await?;
    if started.this_node.phase == Phase::Idle {
        plan::check_no_lost_cluster(files, None)?;
        // The operator has deleted the record since the node started.
        service::restart()?;
    }
    service::wait_until_ready(output).await?;
    let mut operators = client.list_operators().await?;
    let status = client.status().await?;
    if operators.is_empty() {
        // A restored cluster has a new ID too, but it has the operators of its backup.
        plan::check_no_lost_cluster(files, status.cluster_id.as_deref())?;
        let request = NewOperator {
            name: args.operator.clone(),
            role: AdminRole::Admin,
            password: password.map_or_else(ask_password, Ok)?,
        };
        operators.push(client.add_operator(&request).await?);
    } else if args.password_stdin {
        output.note("the cluster has an operator already, so the password was not used");
    }
    if let Some(id) = &status.cluster_id {
        plan::record_cluster(files, id);
        files.write()?;
    }
    let is_new = |host: &Host| {
        let mut members = status.nodes.iter();
        members.all(|member| member.name != host.name.as_str())
    };
    args.guests.core.retain(is_new);
    args.guests.replicant.retain(is_new);
    let cluster = NewCluster {
        id: status.cluster_id.clone().unwrap_or_default(),
        node: node.host.name.to_string(),
        console: node.host.console_url(),
        ca: files.has(CA_CERT)?.then_some(CA_CERT),
        invitations: write_invitations(files, &node.host.name, &status, &args.guests).await?,
    };
    if args.json {
        return output.json(&cluster);
    }
    let operators: Vec<&str> = operators.iter().map(|known| known.id.as_str()).collect();
    let mut fields = describe(&node);
    fields.push(("operators", operators.join(", ")));
    fields.extend(cluster.ca.map(|ca| ("clients trust", ca.to_owned())));
    output.details(false, &cluster, &fields)?;
    print_commands(&cluster.invitations, output)?;
    if state == HostState::New && files.has(CA_KEY)? {
        output.hint(&format!(
            "keep a copy of {CA_KEY} in a safe place; no backup contains it"
        ));
    }
    if status.nodes.len() == 1 && cluster.invitations.is_empty() {
        output.hint("to add hosts: quorate setup invite --core NAME@HOST --replicant NAME@HOST");
    }
    Ok(())
}

async fn invite(
    files: &mut Files,
    guests: &Guests,
    json: bool,
    output: &Output,
) -> Result<(), Failure> {
    if guests.core.is_empty() && guests.replicant.is_empty() {
        let hint = "pass --core NAME@HOST or --replicant NAME@HOST";
        return Err(Failure::usage("there is no host to invite", hint));
    }
    service::require()?;
    let name = plan::configured_name(files)?;
    guests.check_distinct(&name)?;
    if changed_credentials().contains(&PathBuf::from(REPLICANT_SECRET)) {
        let error = format!("{REPLICANT_SECRET} has changed, but the node still uses the old one");
        let hint = "put it on all cores, and run `systemctl restart quorate` on one at a time";
        return Err(Failure::usage(error, hint));
    }
    let client = service::client();
    let status = client.status().await?;
    if status.this_node.phase == Phase::Idle {
        plan::check_no_lost_cluster(files, None)?;
    }
    if status.nodes.len() == 1 && client.list_operators().await?.is_empty() {
        plan::check_no_lost_cluster(files, status.cluster_id.as_deref())?;
    }
    guests.check_addresses(&status)?;
    let invitations = write_invitations(files, &name, &status, guests).await?;
    if json {
        return output.json(&invitations);
    }
    print_commands(&invitations, output)
}

async fn join(
    files: &mut Files,
    invitation: Invitation,
    given: Option<ServerCertificate>,
    output: &Output,
) -> Result<(), Failure> {
    let host = invitation.host()?;
    let node = NodeSettings {
        wildcard: host.wildcard_address(plan::advertised_host(files)?.as_deref())?,
        host,
        roles: invitation.roles(),
        cluster_name: invitation.cluster_name.clone(),
        seeds: invitation.cores.clone(),
    };
    service::require()?;
    if plan::invited_host(files, &node, given.as_ref(), &invitation)? == HostState::New {
        node.check_ports()?;
    }
    if !files.has_entries(SERVICE_DATA_DIR)?
        && let Some(free_bytes) = service::free_bytes()
    {
        invitation.check_room(free_bytes)?;
    }

    files.write()?;
    service::start()?;
    if let Admission::Core { token, .. } = invitation.admission {
        // With the record, the node stays without a cluster until it joins. If the operator has
        // deleted that, it forms its own, which has no users, so no client gets in.
        let was_in_cluster = files.has(CLUSTER_ID)?;
        let client = service::client();
        let has_started = async || match client.status().await {
            Ok(status) if was_in_cluster || status.this_node.phase != Phase::Idle => Ok(status),
            Ok(status) => Err(status.this_node.detail.unwrap_or_default()),
            Err(error) => Err(error.to_string()),
        };
        let status = service::wait_for(has_started, output).await?;
        let is_admitted = status.cluster_id.as_ref() == Some(&invitation.cluster_id)
            && status.this_node.phase != Phase::Removed;
        if !is_admitted {
            let request = JoinRequest {
                core: invitation.cores.first().cloned().unwrap_or_default(),
                token: Some(token),
                wipe: false,
            };
            let started = client.join(&request).await;
            started.map_err(|error| replace_discard_hint(error.into()))?;
            match wait_for_operation(&client, "join", output).await {
                // The node's hint is to create a token, which this command does not take.
                Err(Failure::Problem(problem)) if problem.code == Code::NotAllowed => {
                    return Err(problem.with_hint(INVITE_HINT).into());
                }
                result => result?,
            }
        }
    }
    service::wait_until_ready(output).await?;
    // A seed may have formed a cluster of its own, which admits replicants too.
    let status = service::client().status().await?;
    if status.cluster_id.as_ref() != Some(&invitation.cluster_id) {
        let error = "this node is in another cluster than the one that invited it";
        let hint = format!(
            "complete the joins of the cores first; then stop the service, move \
             {SERVICE_DATA_DIR} away, and repeat this command"
        );
        return Err(Problem::new(Code::Conflict, error).with_hint(hint).into());
    }
    plan::record_cluster(files, &invitation.cluster_id);
    files.write()?;
    output.details(false, &(), &describe(&node))
}

/// The node's hints are for `quorate node join`, and following them deletes its data.
fn replace_discard_hint(problem: Problem) -> Problem {
    if matches!(problem.hint.as_deref(), Some(LEAVE_HINT | WIPE_HINT)) {
        let hint = plan::other_cluster_hint(SERVICE_DATA_DIR);
        return Problem::new(Code::Conflict, problem.error).with_hint(hint);
    }
    problem
}

async fn write_invitations(
    files: &mut Files,
    this_node: &NodeName,
    status: &ClusterStatus,
    guests: &Guests,
) -> Result<Vec<WrittenInvitation>, Failure> {
    let secret = files.read(REPLICANT_SECRET)?;
    let secret = secret.ok_or_else(|| Problem::usage(format!("{REPLICANT_SECRET} is missing")))?;
    let cores = core_addresses(status, &guests.core);
    let stored_bytes = if guests.core.is_empty() {
        0
    } else {
        fullest_core_bytes().await?
    };
    let invited_cores = guests.core.iter().map(|host| (host, TokenRole::Core));
    let replicants = guests.replicant.iter();
    let replicants = replicants.map(|host| (host, TokenRole::Replicant));
    let advertised = plan::advertised_host(files)?;
    let mut written = Vec::new();
    for (host, role) in invited_cores.chain(replicants) {
        let mut tls = None;
        let mut own_certificate = " --cert FILE --key FILE";
        if files.has(CA_CERT)? {
            tls = Some(plan::issue(files, &host.name, host.moved_to.as_deref())?);
            own_certificate = "";
        }
        let admission = match role {
            TokenRole::Core => admit_core(!guests.dedicated_cores).await?,
            TokenRole::Replicant => Admission::Replicant,
        };
        let invitation = Invitation {
            host: host.to_string(),
            moved_to: host.moved_to.clone(),
            cluster_name: status.cluster_name.clone(),
            cluster_id: status.cluster_id.clone().unwrap_or_default(),
            cores: cores.clone(),
            stored_bytes,
            replicant_secret: Secret::new(secret.as_str()),
            tls,
            admission,
        };
        let file = format!("{INVITATIONS}/{}", host.name);
        files.replace(&file, &invitation.to_text()?, Readers::Root);
        let command = format!(
            "ssh root@{} cat {file} | ssh root@{} quorate setup join -{own_certificate}",
            advertised.as_deref().unwrap_or(this_node.host()),
            host.address(),
        );
        written.push(WrittenInvitation {
            id: host.name.to_string(),
            file,
            command,
        });
    }
    files.write()?;
    Ok(written)
}

async fn fullest_core_bytes() -> Result<u64, Failure> {
    let topology = service::client().topology().await?;
    let mut by_core = BTreeMap::<&str, u64>::new();
    for replica in topology.shards.iter().flat_map(|shard| &shard.replicas) {
        *by_core.entry(replica.node.as_str()).or_default() += replica.bytes;
    }
    Ok(by_core.into_values().max().unwrap_or(0))
}

/// A core's invitation has a token even if it is only used for a renewal.
async fn revoke_if_unused(id: &str) -> Result<(), Failure> {
    let client = service::client();
    let tokens = client.list_tokens().await?;
    if tokens
        .iter()
        .any(|token| token.id == id && token.state == TokenState::Valid)
    {
        client.revoke_token(id).await?;
    }
    Ok(())
}

async fn admit_core(serves_clients: bool) -> Result<Admission, Failure> {
    let expires = SystemClock
        .now()
        .plus_millis(TOKEN_LIFETIME_SECONDS * 1_000);
    let request = CreateTokenRequest {
        role: TokenRole::Core,
        ttl_s: TOKEN_LIFETIME_SECONDS,
    };
    let created = service::client().create_token(request).await?;
    Ok(Admission::Core {
        serves_clients,
        expires_ms: expires.get(),
        token: created.token,
    })
}

/// The present cores, starting with the responding one, and then the invited ones.
fn core_addresses(status: &ClusterStatus, invited: &[Host]) -> Vec<String> {
    let mut members = Vec::from_iter(&status.nodes);
    members.retain(|member| member.roles.iter().any(|role| role == "core"));
    members.sort_by_key(|member| member.name != status.this_node.name);
    let mut addresses = Vec::new();
    for member in members {
        let name = member.name.split('@').next().unwrap_or_default();
        let address = member.address.split(',').next().unwrap_or_default();
        addresses.push(format!("{name}@{address}"));
    }
    for host in invited {
        let mut members = status.nodes.iter();
        if members.all(|member| member.name != host.name.as_str()) {
            addresses.push(host.name.to_string());
        }
    }
    addresses
}

fn describe(node: &NodeSettings) -> Vec<(&'static str, String)> {
    let name = &node.host.name;
    let mut fields = vec![
        ("node", format!("{name} is ready")),
        ("configuration", CONFIG.to_owned()),
        ("console", node.host.console_url()),
    ];
    if node.roles.is_replicant() {
        fields.push(("MQTT", format!("port {MQTT_PORT}, with TLS and a login")));
    }
    fields
}

fn print_commands(invitations: &[WrittenInvitation], output: &Output) -> Result<(), Failure> {
    if invitations.is_empty() {
        return Ok(());
    }
    output.line("Within 24 hours, run these one by one on a machine that can reach the hosts:")?;
    for invitation in invitations {
        output.line(&format!("  {}", invitation.command))?;
    }
    Ok(())
}

impl Guests {
    fn set_address(&mut self, address: String) -> Result<(), Failure> {
        let (([host], []) | ([], [host])) = (&mut self.core[..], &mut self.replicant[..]) else {
            let hint = "pass --core NAME@HOST or --replicant NAME@HOST once";
            return Err(Failure::usage("--address is for exactly one host", hint));
        };
        host.moved_to = Some(address);
        Ok(())
    }

    /// Fails if a member seems to have moved. The operator must name its address: a member chooses
    /// what it advertises, and could otherwise get a certificate for any name.
    fn check_addresses(&self, status: &ClusterStatus) -> Result<(), Failure> {
        let guests = self.core.iter().chain(&self.replicant);
        for guest in guests.filter(|guest| guest.moved_to.is_none()) {
            let mut members = status.nodes.iter();
            let member = members.find(|member| member.name == guest.name.as_str());
            let address = member.and_then(|member| member.address.parse::<HostPort>().ok());
            if let Some(address) = address
                && address.host() != guest.name.host()
            {
                let error = format!("{} advertises another address, {address}", guest.name);
                let hint = "pass the host's present address as --address";
                return Err(Failure::usage(error, hint));
            }
        }
        Ok(())
    }

    /// A host has one service, and so one node.
    fn check_distinct(&self, this_node: &NodeName) -> Result<(), Failure> {
        let mut hosts = BTreeSet::from([this_node.host()]);
        for guest in self.core.iter().chain(&self.replicant) {
            let host = guest.name.host();
            if !hosts.insert(host) {
                let error = format!("{host} would have two nodes");
                let hint = "name each host once, and do not invite this one";
                return Err(Failure::usage(error, hint));
            }
        }
        Ok(())
    }
}

impl CertificateArgs {
    fn read(&self) -> Result<Option<ServerCertificate>, Problem> {
        let Some((cert, key)) = self.cert.as_ref().zip(self.key.as_ref()) else {
            return Ok(None);
        };
        let certificate = ServerCertificate {
            chain: read_input(cert)?,
            key: Secret::new(read_input(key)?),
        };
        certificate.validate().map_err(|problem| {
            problem.with_hint("--cert takes the host's certificate chain, and --key its key")
        })?;
        Ok(Some(certificate))
    }
}
