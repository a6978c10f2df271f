//! Decides which files a host needs, and whether those that it has permit them.
//!
//! The configuration is written last, so a host that has it has all other files too. A run that
//! was interrupted earlier has left files that the next run keeps, or names in its error.

use data_encoding::HEXLOWER;
use quorate_admin::api::{Code, Problem, Secret};
use quorate_conf::HostPort;
use quorate_model::cluster::node_name::NodeName;
use ring::rand::{SecureRandom, SystemRandom};
use toml::{Table, Value};

use super::certificates::{Authority, ServerCertificate};
use super::files::{
    CA_CERT, CA_KEY, CLUSTER_ID, CONFIG, DROP_IN, Files, OLD_CONFIG, OLD_SERVER_CERT,
    OLD_SERVER_KEY, REPLICANT_SECRET, Readers, SERVER_CERT, SERVER_KEY, TLS_NAMES,
};
use super::host::NodeSettings;
use super::invitation::{INVITE_HINT, Invitation, IssuedCertificate};
use crate::cli::global::SERVICE_DATA_DIR;

/// How the generated configuration begins.
const HEADER: &str = "# Written by `quorate setup`";

const DROP_IN_TEXT: &str = "\
# Written by `quorate setup`. The service's dynamic user cannot read these files itself.
[Service]
LoadCredential=server.pem:/etc/quorate/server.pem
LoadCredential=server.key:/etc/quorate/server.key
LoadCredential=replicant-secret:/etc/quorate/replicant-secret
";

/// The keys that the command line decides. The operator may have edited any other.
const IDENTIFYING_KEYS: [(&str, &str); 5] = [
    ("node", "name"),
    ("node", "roles"),
    ("node", "zone"),
    ("cluster", "name"),
    ("transport", "advertise"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HostState {
    New,
    /// An earlier run has configured the same node.
    Configured,
}

pub(super) fn first_host(
    files: &mut Files,
    node: &NodeSettings,
    given: Option<&ServerCertificate>,
    tls_names: &[String],
) -> Result<HostState, Problem> {
    let state = host_state(files, node)?;
    if !files.has_entries(SERVICE_DATA_DIR)? {
        check_no_lost_cluster(files, None)?;
    }
    let names: String = tls_names.iter().map(|name| format!("{name}\n")).collect();
    if let Some(given) = given {
        add_certificate(files, given)?;
    } else if state == HostState::New {
        generate_certificate(files, &node.host.name, &names)?;
    } else if !names.is_empty() && files.read(TLS_NAMES)? != Some(names) {
        let hint = format!("list the names in {TLS_NAMES}, and run `quorate setup renew`");
        return Err(conflict("this host's certificate has other names").with_hint(hint));
    }
    if !files.has(REPLICANT_SECRET)? {
        files.add(REPLICANT_SECRET, &random_secret()?, Readers::Root)?;
    }
    configure(files, node, state)?;
    Ok(state)
}

pub(super) fn invited_host(
    files: &mut Files,
    node: &NodeSettings,
    given: Option<&ServerCertificate>,
    invitation: &Invitation,
) -> Result<HostState, Problem> {
    let state = host_state(files, node)?;
    if state == HostState::New && invitation.has_expired() {
        return Err(Problem::usage("the invitation has expired").with_hint(INVITE_HINT));
    }
    let secret = invitation.replicant_secret.expose();
    if state == HostState::Configured {
        check_same_secret(files, invitation)?;
        if let Some(tls) = &invitation.tls {
            check_same_cluster(files, CA_CERT, &tls.ca)?;
        }
    }
    files.add(REPLICANT_SECRET, secret, Readers::Root)?;
    match (given, &invitation.tls) {
        (Some(given), _) => add_certificate(files, given)?,
        (None, _) if state == HostState::Configured && files.has(SERVER_CERT)? => {}
        (None, Some(tls)) => {
            files.add(CA_CERT, &tls.ca, Readers::Everyone)?;
            add_certificate(files, &tls.server)?;
        }
        (None, None) => return Err(needs_own_certificate()),
    }
    // Without the record, a core starts as a cluster of one, which would admit replicants.
    if state == HostState::New && node.roles.is_core() {
        record_cluster(files, &invitation.cluster_id);
    }
    configure(files, node, state)?;
    Ok(state)
}

/// Replaces the certificate with the given one, that of the invitation, or else one from the CA.
/// Returns the reasons for which present clients may reject it.
pub(super) fn renewal(
    files: &mut Files,
    given: Option<ServerCertificate>,
    invitation: Option<Invitation>,
) -> Result<Vec<String>, Problem> {
    let name = configured_name(files)?;
    let certificate = match (given, invitation) {
        (Some(given), _) => given,
        (None, Some(invitation)) => {
            let invited = invitation.host()?.name;
            if invited != name {
                let error = format!("the invitation is for {invited}, but this host is {name}");
                return Err(conflict(&error));
            }
            let tls = invitation.tls.ok_or_else(needs_own_certificate)?;
            // Clients would not trust a certificate from another CA.
            files.add(CA_CERT, &tls.ca, Readers::Everyone)?;
            tls.server
        }
        (None, None) if files.has(CA_CERT)? => {
            let advertised = advertised_host(files)?;
            issue(files, &name, advertised.as_deref())?.server
        }
        (None, None) => return Err(needs_own_certificate()),
    };
    certificate.validate()?;
    let current = ServerCertificate {
        chain: files.read(SERVER_CERT)?.unwrap_or_default(),
        key: Secret::new(files.read(SERVER_KEY)?.unwrap_or_default()),
    };
    let risks = certificate.risks_of_replacing(&current)?;
    // A repeated run keeps the copies, also if the first was interrupted between key and chain.
    if current.chain != certificate.chain && current.check_key().is_ok() {
        files.replace(OLD_SERVER_KEY, current.key.expose(), Readers::Root);
        files.replace(OLD_SERVER_CERT, &current.chain, Readers::Root);
    }
    files.replace(SERVER_KEY, certificate.key.expose(), Readers::Root);
    files.replace(SERVER_CERT, &certificate.chain, Readers::Root);
    Ok(risks)
}

/// Fails unless `quorate setup` has configured this host.
pub(super) fn configured_name(files: &Files) -> Result<NodeName, Problem> {
    let config = read_config(files)?;
    let name = lookup(&config, "node", "name").and_then(Value::as_str);
    match name.and_then(|name| NodeName::new(name).ok()) {
        Some(name) if files.has(DROP_IN)? => Ok(name),
        _ => Err(
            Problem::new(Code::Configuration, "this host has not been set up")
                .with_hint("run `quorate setup init` or `quorate setup join` first"),
        ),
    }
}

/// The host in `transport.advertise`, if the configuration sets that.
pub(super) fn advertised_host(files: &Files) -> Result<Option<String>, Problem> {
    let config = read_config(files)?;
    let address = lookup(&config, "transport", "advertise").and_then(Value::as_str);
    let address = address.and_then(|address| address.parse::<HostPort>().ok());
    Ok(address.map(|address| address.host().to_owned()))
}

/// Issues a certificate from the CA on this host.
pub(super) fn issue(
    files: &Files,
    node: &NodeName,
    moved_to: Option<&str>,
) -> Result<IssuedCertificate, Problem> {
    let names = files.read(TLS_NAMES)?.unwrap_or_default();
    let mut names: Vec<&str> = names.split_whitespace().collect();
    names.extend(moved_to.filter(|host| *host != node.host()));
    let server = authority(files)?.issue(node, &names)?;
    let ca = files.read(CA_CERT)?.unwrap_or_default();
    server.verify(&ca, node.host()).map_err(|problem| {
        problem.with_hint(format!(
            "{CA_CERT} and {CA_KEY} must be those that `quorate setup init` generated; with a CA \
             of your own, pass --cert and --key"
        ))
    })?;
    // A renewal of this host's own certificate reports dropped names by itself.
    if !files.has(TLS_NAMES)?
        && let Ok(this_node) = configured_name(files)
        && this_node != *node
    {
        check_no_shared_names(files, &this_node, &ca)?;
    }
    Ok(IssuedCertificate { ca, server })
}

/// For a host without `TLS_NAMES`. Fails if its generated certificate shows that the cluster has such
/// names.
fn check_no_shared_names(files: &Files, this_node: &NodeName, ca: &str) -> Result<(), Problem> {
    let own = ServerCertificate {
        chain: files.read(SERVER_CERT)?.unwrap_or_default(),
        key: Secret::new(""),
    };
    if own.verify(ca, this_node.host()).is_err() {
        return Ok(());
    }
    // `Authority::issue` puts the host first.
    let mut shared = Vec::from_iter(own.names()?.into_iter().skip(1));
    let moved_to = advertised_host(files)?;
    shared.retain(|name| Some(name) != moved_to.as_ref());
    if shared.is_empty() {
        return Ok(());
    }
    let error = format!(
        "{TLS_NAMES} is missing, so unlike this host's certificate, the new one would not be valid \
         for {}",
        shared.join(", ")
    );
    Err(conflict(&error).with_hint(format!(
        "list the names that clients use in {TLS_NAMES}, one per line; for none, leave it empty"
    )))
}

fn authority(files: &Files) -> Result<Authority, Problem> {
    let key = files.read(CA_KEY)?.ok_or_else(|| {
        let error = format!("cannot issue a certificate: this host has no {CA_KEY}");
        Problem::new(Code::Configuration, error).with_hint(format!(
            "run `quorate setup invite` with --core NAME@HOST or --replicant NAME@HOST on the first \
             host, or copy its {CA_KEY} and {TLS_NAMES} here"
        ))
    })?;
    Authority::from_key(&key)
}

/// For a host without data. Fails if it has been in another cluster than `current`, the one that
/// its node has formed by itself.
pub(super) fn check_no_lost_cluster(files: &Files, current: Option<&str>) -> Result<(), Problem> {
    let recorded = files.read(CLUSTER_ID)?;
    if recorded.is_none_or(|id| Some(id.trim()) == current) {
        return Ok(());
    }
    let hint = format!(
        "if the cluster still runs, run `quorate setup invite --core NAME@HOST` for this host on \
         another core, which needs {CA_KEY} and {TLS_NAMES} if they exist; if it is lost, stop \
         the service, move {SERVICE_DATA_DIR} away, run `quorate backup restore`, and repeat this \
         command; to start an empty cluster instead, delete {CLUSTER_ID}"
    );
    Err(conflict("this host has been in a cluster, and has lost its data").with_hint(hint))
}

pub(super) fn record_cluster(files: &mut Files, id: &str) {
    files.replace(CLUSTER_ID, &format!("{id}\n"), Readers::Root);
}

/// The hint for a host that is invited to one cluster, but has `paths` from another.
pub(super) fn other_cluster_hint(paths: &str) -> String {
    format!(
        "this host's data may be the last copy, so check which cluster is the right one; only if \
         it is the inviting one, run `systemctl stop quorate`, move {paths} away, and repeat this \
         command"
    )
}

/// Never adopts the invitation's secret, which may be the older one.
fn check_same_secret(files: &Files, invitation: &Invitation) -> Result<(), Problem> {
    let secret = invitation.replicant_secret.expose();
    let recorded = files.read(CLUSTER_ID)?;
    let is_member = recorded.is_some_and(|id| id.trim() == invitation.cluster_id);
    if is_member
        && files
            .read(REPLICANT_SECRET)?
            .is_some_and(|own| own != secret)
    {
        let error = "the invitation is from this host's cluster, but has another replicant secret";
        return Err(conflict(error).with_hint(format!(
            "if the invitation is old, write a new one; otherwise copy {REPLICANT_SECRET} from the \
             inviting core, and run `systemctl restart quorate`"
        )));
    }
    check_same_cluster(files, REPLICANT_SECRET, secret)
}

fn check_same_cluster(files: &Files, path: &str, invited: &str) -> Result<(), Problem> {
    if files.read(path)?.is_none_or(|own| own == invited) {
        return Ok(());
    }
    let error = format!("the invitation is from a cluster with another {path}");
    let hint = other_cluster_hint(&format!("/etc/quorate and {SERVICE_DATA_DIR}"));
    Err(conflict(&error).with_hint(hint))
}

fn host_state(files: &Files, node: &NodeSettings) -> Result<HostState, Problem> {
    let existing = read_config(files)?;
    if !has_values(&existing) {
        if files.has_entries(SERVICE_DATA_DIR)? {
            let error = format!("{SERVICE_DATA_DIR} holds the data of another node");
            let hint = "if it is not needed, stop the service and move the directory away";
            return Err(conflict(&error).with_hint(hint));
        }
        return Ok(HostState::New);
    }
    // A copy of the directory on a new machine lacks the drop-in.
    let has_header = files.read(CONFIG)?.unwrap_or_default().starts_with(HEADER);
    if !has_header && !files.has(DROP_IN)? {
        let error = format!("{CONFIG} has settings that `quorate setup` did not write");
        return Err(conflict(&error).with_hint("move it away, or go on configuring it by hand"));
    }
    let wanted: Table = node.to_toml().parse().map_err(Problem::usage)?;
    for (section, key) in IDENTIFYING_KEYS {
        let Some(value) = lookup(&wanted, section, key) else {
            continue;
        };
        if lookup(&existing, section, key) != Some(value) {
            let error =
                format!("this host is already set up, and its {section}.{key} is not {value}");
            let hint = if key == "name" {
                String::from(
                    "the name cannot change, so repeat the original command; if only the address \
                     has changed, invite the host under its old name, with --address",
                )
            } else {
                format!("repeat the original command, or edit {CONFIG}")
            };
            return Err(conflict(&error).with_hint(hint));
        }
    }
    Ok(HostState::Configured)
}

fn configure(files: &mut Files, node: &NodeSettings, state: HostState) -> Result<(), Problem> {
    if state == HostState::New || !files.has(DROP_IN)? {
        files.add(DROP_IN, DROP_IN_TEXT, Readers::Everyone)?;
    }
    if state == HostState::Configured {
        return Ok(());
    }
    // Its comments may be the operator's.
    if let Some(old) = files.read(CONFIG)?
        && !files.has(OLD_CONFIG)?
    {
        files.add(OLD_CONFIG, &old, Readers::Root)?;
    }
    files.replace(CONFIG, &node.to_toml(), Readers::Everyone);
    Ok(())
}

/// Keeps a CA that the host has, so that the clients of a rebuilt cluster need no new one.
fn generate_certificate(files: &mut Files, node: &NodeName, names: &str) -> Result<(), Problem> {
    if !files.has(CA_CERT)? {
        if !files.has(CA_KEY)? {
            files.add(CA_KEY, &Authority::generate()?.key(), Readers::Root)?;
        }
        let certificate = authority(files)?.certificate()?;
        files.add(CA_CERT, &certificate, Readers::Everyone)?;
    }
    if !names.is_empty() {
        files.add(TLS_NAMES, names, Readers::Everyone)?;
    }
    let issued = issue(files, node, None)?;
    if let Some((chain, key)) = files.read(SERVER_CERT)?.zip(files.read(SERVER_KEY)?) {
        let key = Secret::new(key);
        let existing = ServerCertificate { chain, key };
        let mut wanted = names.lines().chain([node.host()]);
        if wanted.all(|name| existing.verify(&issued.ca, name).is_ok()) {
            return existing.validate();
        }
    }
    add_certificate(files, &issued.server)
}

fn add_certificate(files: &mut Files, certificate: &ServerCertificate) -> Result<(), Problem> {
    files.add(SERVER_KEY, certificate.key.expose(), Readers::Root)?;
    // A given chain may be one file with its key.
    files.add(SERVER_CERT, &certificate.chain, Readers::Root)
}

fn read_config(files: &Files) -> Result<Table, Problem> {
    let text = files.read(CONFIG)?.unwrap_or_default();
    text.parse().map_err(|_| {
        conflict(&format!("{CONFIG} is not valid TOML"))
            .with_hint(format!("run `quorate config check --config {CONFIG}`"))
    })
}

/// The packaged file has only comments and empty sections.
fn has_values(table: &Table) -> bool {
    let mut values = table.values();
    values.any(|value| value.as_table().is_none_or(has_values))
}

fn lookup<'a>(config: &'a Table, section: &str, key: &str) -> Option<&'a Value> {
    config.get(section)?.get(key)
}

fn random_secret() -> Result<String, Problem> {
    let mut bytes = [0; 32];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| Problem::new(Code::Internal, "the random number generator failed"))?;
    Ok(format!("{}\n", HEXLOWER.encode(&bytes)))
}

fn needs_own_certificate() -> Problem {
    Problem::usage("this cluster uses your own certificates, so this host needs one too")
        .with_hint("pass --cert FILE --key FILE")
}

fn conflict(error: &str) -> Problem {
    Problem::new(Code::Conflict, format!("{error}; nothing was changed"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::Ipv4Addr;
    use std::os::unix::fs::MetadataExt;

    use quorate_conf::{ExampleKind, Sources};
    use quorate_model::cluster::member::Roles;
    use tempfile::TempDir;

    use super::*;
    use crate::cli::setup::invitation::Admission;

    fn node(host: &str, roles: Roles) -> NodeSettings {
        NodeSettings {
            host: host.parse().unwrap(),
            roles,
            cluster_name: String::from("quorate"),
            seeds: vec![String::from("a@10.0.0.1:4370")],
            wildcard: Ipv4Addr::UNSPECIFIED.into(),
        }
    }

    fn installed_host() -> (TempDir, Files) {
        let root = tempfile::tempdir().unwrap();
        let mut files = Files::new(root.path());
        let example = quorate_conf::example(ExampleKind::Single);
        files.replace(CONFIG, &example, Readers::Everyone);
        files.write().unwrap();
        (root, files)
    }

    fn set_up_first(files: &mut Files, host: &str) -> Result<HostState, Problem> {
        let names = [String::from("mqtt.example.com")];
        let state = first_host(files, &node(host, Roles::Both), None, &names)?;
        files.write()?;
        Ok(state)
    }

    fn invitation_text(files: &Files, host: &str) -> String {
        let invitation = Invitation {
            host: host.to_owned(),
            moved_to: None,
            cluster_name: String::from("quorate"),
            cluster_id: String::from("1"),
            cores: vec![String::from("a@10.0.0.1:4370")],
            stored_bytes: 72_000_000,
            replicant_secret: Secret::new(files.read(REPLICANT_SECRET).unwrap().unwrap()),
            tls: Some(issue(files, &NodeName::new(host).unwrap(), None).unwrap()),
            admission: Admission::Replicant,
        };
        invitation.to_text().unwrap()
    }

    #[test]
    fn configuration_of_each_role_loads_without_warnings() {
        for roles in [Roles::Both, Roles::Core, Roles::Replicant] {
            let (root, mut files) = installed_host();
            first_host(&mut files, &node("a@10.0.0.1,Z", roles), None, &[]).unwrap();
            files.write().unwrap();
            let etc = root.path().join("etc/quorate");
            for (name, mode) in [
                ("quorate.toml", 0o644),
                ("server-ca.key", 0o600),
                ("server.key", 0o600),
                ("replicant-secret", 0o600),
            ] {
                assert_eq!(etc.join(name).metadata().unwrap().mode() & 0o777, mode);
            }
            let text = files.read(CONFIG).unwrap().unwrap();
            let text = text.replace("/run/credentials/quorate.service", etc.to_str().unwrap());
            let file = etc.join("test.toml");
            fs::write(&file, text).unwrap();
            let sources = Sources {
                file: Some(file),
                ..Sources::default()
            };
            let loaded = quorate_conf::load(&sources).unwrap();
            assert!(loaded.warnings.is_empty(), "{:?}", loaded.warnings);
            assert_eq!(loaded.config.node.roles, roles);
        }
    }

    #[test]
    fn second_run_keeps_edits_and_keys_and_refuses_another_name() {
        let (_root, mut files) = installed_host();
        assert_eq!(set_up_first(&mut files, "a@10.0.0.1"), Ok(HostState::New));
        let edited = files.read(CONFIG).unwrap().unwrap() + "[log]\nlevel = \"warn\"\n";
        files.replace(CONFIG, &edited, Readers::Everyone);
        let contents = |files: &Files| {
            [CONFIG, CA_KEY, SERVER_KEY, REPLICANT_SECRET].map(|path| files.read(path).unwrap())
        };
        let before = contents(&files);
        let state = set_up_first(&mut files, "a@10.0.0.1");
        assert_eq!(state, Ok(HostState::Configured));
        for other in ["b@10.0.0.1", "a@10.0.0.1,zone"] {
            let problem = set_up_first(&mut files, other).unwrap_err();
            assert_eq!(problem.code, Code::Conflict);
        }
        assert_eq!(contents(&files), before);
    }

    #[test]
    fn copied_configuration_gets_its_drop_in_on_a_new_machine() {
        let (root, mut files) = installed_host();
        set_up_first(&mut files, "a@10.0.0.1").unwrap();
        fs::remove_file(root.path().join(DROP_IN.trim_start_matches('/'))).unwrap();
        let state = set_up_first(&mut files, "a@10.0.0.1");
        assert_eq!(state, Ok(HostState::Configured));
        assert!(files.has(DROP_IN).unwrap());
    }

    #[test]
    fn host_that_has_lost_its_data_founds_no_second_cluster() {
        let (_root, mut files) = installed_host();
        set_up_first(&mut files, "a@10.0.0.1").unwrap();
        files.replace("/etc/quorate/cluster-id", "1\n", Readers::Root);
        let problem = set_up_first(&mut files, "a@10.0.0.1").unwrap_err();
        assert_eq!(problem.code, Code::Conflict);

        let restored = format!("{SERVICE_DATA_DIR}/identity");
        files.replace(&restored, "", Readers::Root);
        files.write().unwrap();
        let state = set_up_first(&mut files, "a@10.0.0.1");
        assert_eq!(state, Ok(HostState::Configured));
    }

    #[test]
    fn host_with_another_ca_joins_only_without_its_old_files() {
        let (_root, mut first) = installed_host();
        let (root, mut second) = installed_host();
        set_up_first(&mut first, "a@10.0.0.1").unwrap();
        set_up_first(&mut second, "b@10.0.0.2").unwrap();
        let invitation = Invitation::parse(&invitation_text(&first, "b@10.0.0.2")).unwrap();
        let settings = node("b@10.0.0.2", Roles::Both);
        let join = || invited_host(&mut Files::new(root.path()), &settings, None, &invitation);

        let etc = root.path().join("etc/quorate");
        fs::remove_file(etc.join("replicant-secret")).unwrap();
        assert_eq!(join().unwrap_err().code, Code::Conflict);
        fs::remove_dir_all(etc).unwrap();
        assert_eq!(join(), Ok(HostState::New));
    }

    #[test]
    fn moved_host_advertises_its_new_address_and_gets_a_certificate_for_it() {
        let (_root, mut files) = installed_host();
        let mut moved = node("a@10.0.0.1", Roles::Both);
        moved.host.moved_to = Some(String::from("10.0.0.11"));
        first_host(&mut files, &moved, None, &[]).unwrap();
        renewal(&mut files, None, None).unwrap();
        let certificate = ServerCertificate {
            chain: files.read(SERVER_CERT).unwrap().unwrap(),
            key: Secret::new(""),
        };
        let ca = files.read(CA_CERT).unwrap().unwrap();
        certificate.verify(&ca, "10.0.0.11").unwrap();
    }

    fn core_invitation() -> Invitation {
        let (_root, mut first) = installed_host();
        set_up_first(&mut first, "a@10.0.0.1").unwrap();
        let mut invitation = Invitation::parse(&invitation_text(&first, "b@10.0.0.2")).unwrap();
        invitation.admission = Admission::Core {
            serves_clients: true,
            expires_ms: u64::MAX,
            token: Secret::new(""),
        };
        invitation
    }

    #[test]
    fn only_a_core_needs_room_for_the_stored_messages() {
        let mut invitation = core_invitation();
        assert!(invitation.check_room(100_000_000).is_err());
        assert!(invitation.check_room(200_000_000).is_ok());
        invitation.admission = Admission::Replicant;
        assert!(invitation.check_room(30_000_000).is_ok());
    }

    #[test]
    fn invited_core_forms_no_cluster_of_its_own_before_it_joins() {
        let (_root, mut files) = installed_host();
        let core = node("b@10.0.0.2", Roles::Both);
        invited_host(&mut files, &core, None, &core_invitation()).unwrap();
        assert!(files.has(CLUSTER_ID).unwrap());
    }

    #[test]
    fn foreign_data_settings_and_keys_are_not_replaced() {
        let data = format!("{SERVICE_DATA_DIR}/identity");
        for path in [data.as_str(), CONFIG, SERVER_KEY] {
            let (root, mut files) = installed_host();
            files.replace(path, "own = 1", Readers::Root);
            files.write().unwrap();
            let problem = set_up_first(&mut files, "a@10.0.0.1").unwrap_err();
            assert_eq!(problem.code, Code::Conflict, "{path}");
            let on_disk = Files::new(root.path());
            assert_eq!(on_disk.read(path).unwrap().unwrap(), "own = 1");
            assert!(!on_disk.has(CA_KEY).unwrap());
        }
    }

    #[test]
    fn invited_host_gets_a_certificate_for_itself_but_not_the_ca_key() {
        let (_root, mut first) = installed_host();
        set_up_first(&mut first, "a@10.0.0.1").unwrap();
        let text = invitation_text(&first, "b@b.example.com");
        let ca_key = first.read(CA_KEY).unwrap().unwrap();
        assert!(!text.contains(ca_key.lines().nth(2).unwrap()));
        for length in (0..text.trim_end().len()).step_by(50) {
            assert!(Invitation::parse(&text[..length]).is_err(), "{length}");
        }

        let invitation = Invitation::parse(&text).unwrap();
        let (_other_root, mut second) = installed_host();
        let replicant = node("b@b.example.com", Roles::Replicant);
        invited_host(&mut second, &replicant, None, &invitation).unwrap();
        let certificate = ServerCertificate {
            chain: second.read(SERVER_CERT).unwrap().unwrap(),
            key: Secret::new(second.read(SERVER_KEY).unwrap().unwrap()),
        };
        let ca = first.read(CA_CERT).unwrap().unwrap();
        certificate.verify(&ca, "b.example.com").unwrap();
        certificate.verify(&ca, "mqtt.example.com").unwrap();
        assert!(certificate.verify(&ca, "10.0.0.1").is_err());
        let mismatched = ServerCertificate {
            key: Secret::new(ca_key),
            ..certificate
        };
        assert!(mismatched.validate().is_err());
    }

    #[test]
    fn host_without_the_list_of_names_issues_no_certificate_that_lacks_them() {
        let (root, mut files) = installed_host();
        set_up_first(&mut files, "a@10.0.0.1").unwrap();
        fs::remove_file(root.path().join(TLS_NAMES.trim_start_matches('/'))).unwrap();
        let guest = NodeName::new("b@10.0.0.2").unwrap();
        let error = issue(&files, &guest, None).err().unwrap().error;
        assert!(error.contains("mqtt.example.com"), "{error}");

        files.replace(TLS_NAMES, "", Readers::Everyone);
        assert!(issue(&files, &guest, None).is_ok());
    }

    #[test]
    fn changed_replicant_secret_is_not_taken_for_another_cluster() {
        let (_root, mut first) = installed_host();
        set_up_first(&mut first, "a@10.0.0.1").unwrap();
        let (_other_root, mut second) = installed_host();
        let replicant = node("b@10.0.0.2", Roles::Replicant);
        let old = Invitation::parse(&invitation_text(&first, "b@10.0.0.2")).unwrap();
        invited_host(&mut second, &replicant, None, &old).unwrap();
        record_cluster(&mut second, &old.cluster_id);

        first.replace(REPLICANT_SECRET, &random_secret().unwrap(), Readers::Root);
        let new = Invitation::parse(&invitation_text(&first, "b@10.0.0.2")).unwrap();
        let problem = invited_host(&mut second, &replicant, None, &new).unwrap_err();
        let hint = problem.hint.unwrap();
        assert!(!hint.contains(SERVICE_DATA_DIR), "{hint}");
    }

    #[test]
    fn renewal_keeps_the_previous_certificate_and_key() {
        let (_root, mut files) = installed_host();
        set_up_first(&mut files, "a@10.0.0.1").unwrap();
        let before = [SERVER_CERT, SERVER_KEY].map(|path| files.read(path).unwrap());
        let name = configured_name(&files).unwrap();
        let given = issue(&files, &name, None).unwrap().server;
        // Repeating the command must not replace the copies.
        for _ in 0..2 {
            renewal(&mut files, Some(given.clone()), None).unwrap();
            let copies = [SERVER_CERT, SERVER_KEY].map(|path| format!("{path}.old"));
            assert_eq!(copies.map(|path| files.read(&path).unwrap()), before);
        }
    }

    #[test]
    fn renewal_refuses_an_unusable_certificate_but_replaces_one() {
        let (_root, mut files) = installed_host();
        set_up_first(&mut files, "a@10.0.0.1").unwrap();
        let contents = |files: &Files| {
            [SERVER_CERT, SERVER_KEY, OLD_SERVER_CERT, OLD_SERVER_KEY]
                .map(|path| files.read(path).unwrap())
        };
        renewal(&mut files, None, None).unwrap();
        let before = contents(&files);
        let name = configured_name(&files).unwrap();
        let mismatched = ServerCertificate {
            chain: issue(&files, &name, None).unwrap().server.chain,
            key: Secret::new(files.read(SERVER_KEY).unwrap().unwrap()),
        };
        let error = renewal(&mut files, Some(mismatched), None)
            .unwrap_err()
            .error;
        assert!(error.contains("another certificate"), "{error}");
        assert_eq!(contents(&files), before);

        // A damaged certificate must not replace the usable copies.
        files.replace(SERVER_CERT, "damaged", Readers::Root);
        assert!(renewal(&mut files, None, None).unwrap().is_empty());
        let after = contents(&files);
        assert_ne!(after[0].as_deref(), Some("damaged"));
        assert_eq!(after[2..], before[2..]);
    }

    #[test]
    fn renewal_reports_a_dropped_name_and_another_ca() {
        let (root, mut files) = installed_host();
        set_up_first(&mut files, "a@10.0.0.1").unwrap();
        assert!(renewal(&mut files, None, None).unwrap().is_empty());

        fs::remove_file(root.path().join(TLS_NAMES.trim_start_matches('/'))).unwrap();
        let risks = renewal(&mut files, None, None).unwrap();
        assert!(risks[0].ends_with("for mqtt.example.com"), "{risks:?}");

        let name = configured_name(&files).unwrap();
        let own = Authority::generate().unwrap().issue(&name, &[]).unwrap();
        for given in [Some(own), None] {
            let risks = renewal(&mut files, given, None).unwrap();
            assert!(risks[0].contains("another CA"), "{risks:?}");
        }
    }

    #[test]
    fn invitation_of_another_cluster_neither_joins_nor_renews() {
        let (_root, mut own) = installed_host();
        let (_other_root, mut other) = installed_host();
        set_up_first(&mut own, "a@10.0.0.1").unwrap();
        set_up_first(&mut other, "b@10.0.0.2").unwrap();
        let invitation = Invitation::parse(&invitation_text(&other, "a@10.0.0.1")).unwrap();
        let settings = node("a@10.0.0.1", Roles::Both);
        assert!(invited_host(&mut own, &settings, None, &invitation).is_err());
        assert!(renewal(&mut own, None, Some(invitation)).is_err());
    }
}
