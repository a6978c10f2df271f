//! Tests clusters whose node certificates come from the operator's own CA (`transport.cert`,
//! `transport.key` and `transport.ca`) instead of the built-in one. See
//! docs/guides/security.md#node-certificates.
//!
//! A certificate names its node in a URI of the form `quorate://pki/ROLES/NAME@HOST`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType, date_time_ymd,
};

use crate::support::assertions::{
    EXIT_CONFIG, EXIT_NOT_ALLOWED, assert_contains, assert_refused, assert_standalone,
};
use crate::support::cluster::Cluster;
use crate::support::command::run;
use crate::support::load::reserve_nodes;
use crate::support::node::Node;

/// The URI subject alternative name that core1's certificate must have.
const CORE1_URI: &str = "quorate://pki/core/core1@127.0.0.1";

/// A test CA. It writes its `ca.pem` and the certificates and keys that it issues to `dir`.
struct TestCa {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

impl TestCa {
    fn new_root(dir: PathBuf) -> Self {
        Self::signed_by(None, dir)
    }

    /// Creates an intermediate CA signed by this one.
    fn new_intermediate(&self, dir: PathBuf) -> Self {
        Self::signed_by(Some(&self.issuer), dir)
    }

    fn signed_by(issuer: Option<&Issuer<'static, KeyPair>>, dir: PathBuf) -> Self {
        fs::create_dir(&dir).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        let name = format!("Test CA in {}", dir.display());
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = match issuer {
            Some(issuer) => params.signed_by(&key, issuer),
            None => params.self_signed(&key),
        };
        fs::write(dir.join("ca.pem"), certificate.unwrap().pem()).unwrap();
        let issuer = Issuer::new(params, key);
        Self { dir, issuer }
    }

    /// Issues a certificate for `uri` and writes it and its key to `FILE_STEM.pem` and
    /// `FILE_STEM.key`.
    fn issue(&self, file_stem: &str, uri: &str) {
        self.issue_with(file_stem, uri, |_| ());
    }

    fn issue_with(
        &self,
        file_stem: &str,
        uri: &str,
        configure: impl FnOnce(&mut CertificateParams),
    ) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        let uri = Ia5String::try_from(uri).unwrap();
        params.subject_alt_names = vec![SanType::URI(uri)];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        configure(&mut params);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(self.file(file_stem, "pem"), certificate.pem()).unwrap();
        fs::write(self.file(file_stem, "key"), key.serialize_pem()).unwrap();
        set_mode(&self.file(file_stem, "key"), 0o600);
    }

    /// Prepends the other CA's `ca.pem` to this one's, so that nodes using this file trust both.
    fn trust_also(&self, other_ca: &Self) {
        let read_ca_pem = |ca: &Self| fs::read_to_string(ca.file("ca", "pem")).unwrap();
        let bundle = read_ca_pem(other_ca) + &read_ca_pem(self);
        fs::write(self.file("ca", "pem"), bundle).unwrap();
    }

    fn file(&self, name: &str, extension: &str) -> PathBuf {
        self.dir.join(name).with_extension(extension)
    }

    /// The `transport.ca`, `transport.cert` and `transport.key` settings, in that order, for the
    /// given file stems.
    fn settings(&self, certificate: &str, key: &str) -> Vec<String> {
        let setting =
            |key_name: &str, file: PathBuf| format!("transport.{key_name}={}", file.display());
        vec![
            setting("ca", self.file("ca", "pem")),
            setting("cert", self.file(certificate, "pem")),
            setting("key", self.file(key, "key")),
        ]
    }

    /// Configures a node with a valid certificate from this CA, without starting it.
    fn new_node(&self, base_dir: &Path, short_name: &str) -> Node {
        let node = Node::new(base_dir, short_name);
        self.issue(short_name, &format!("quorate://pki/core/{}", node.name));
        node.with(self.settings(short_name, short_name))
    }

    fn start_node(&self, base_dir: &Path, short_name: &str) -> Node {
        self.new_node(base_dir, short_name).started()
    }
}

fn set_mode(file: &Path, mode: u32) {
    fs::set_permissions(file, fs::Permissions::from_mode(mode)).unwrap();
}

#[test]
fn cluster_forms_and_restarts_with_renewed_certificates() {
    reserve_nodes(3);
    let base_dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new_root(base_dir.path().join("pki"));
    let mut cluster = Cluster::new(vec![ca.start_node(base_dir.path(), "core1")]);
    for short_name in ["core2", "core3"] {
        cluster.add(ca.start_node(base_dir.path(), short_name));
    }
    let rotate_output = cluster.cores[0].cli("cluster rotate-ca");
    let error = ["external CA"];
    let hint = "replace the transport.cert and transport.ca files";
    assert_refused(&rotate_output, EXIT_NOT_ALLOWED, &error, hint);
    // Renew the certificates one node at a time.
    for index in 0..3 {
        let node = &mut cluster.cores[index];
        assert!(node.terminate().success(), "{}", node.name);
        let short_name = node.name.strip_suffix("@127.0.0.1").unwrap().to_owned();
        ca.issue(&short_name, &format!("quorate://pki/core/{}", node.name));
        node.start();
        cluster.wait_healthy();
    }
}

#[test]
fn invalid_certificate_files_prevent_start() {
    let base_dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new_root(base_dir.path().join("pki"));
    ca.issue("core1", CORE1_URI);
    ca.issue("core2", "quorate://pki/core/core2@127.0.0.1");
    ca.issue("replicant", "quorate://pki/replicant/core1@127.0.0.1");
    // `boss` is not a valid role.
    ca.issue("boss", "quorate://pki/boss/core1@127.0.0.1");
    ca.issue("web", "https://core1.example.org");
    // Valid for server authentication only; nodes also need client authentication.
    ca.issue_with("server", CORE1_URI, |params| {
        params.extended_key_usages.truncate(1);
    });
    ca.issue_with("old", CORE1_URI, |params| {
        params.not_after = date_time_ymd(2020, 1, 1);
    });
    fs::write(ca.file("text", "pem"), "no certificate\n").unwrap();
    let other_ca = TestCa::new_root(base_dir.path().join("other"));
    let with_ca = |file: PathBuf| {
        let mut settings = ca.settings("core1", "core1");
        settings[0] = format!("transport.ca={}", file.display());
        settings
    };
    let check = |settings: Vec<String>, error: &[&str], hint: &str| {
        let node = Node::new(base_dir.path(), "core1").with(settings);
        assert_refused(&node.start_expecting_failure(), EXIT_CONFIG, error, hint);
    };

    let missing_key_path = ca.file("absent", "key").display().to_string();
    let error = ["transport.key: cannot read ", &missing_key_path];
    check(ca.settings("core1", "absent"), &error, "");
    let without_key = ca.settings("core1", "core1")[..2].to_vec();
    check(without_key, &["transport.key"], "or none of them");

    let hint = "quorate://pki/ROLES/NAME@HOST";
    let error = [
        "is for quorate://pki/core/core2@127.0.0.1",
        "is core1@127.0.0.1",
    ];
    check(ca.settings("core2", "core2"), &error, hint);
    let error = [
        "transport.cert is for",
        "pki/replicant/core1",
        "with roles core",
    ];
    check(ca.settings("replicant", "replicant"), &error, hint);
    let error = ["boss", "the roles must be"];
    check(ca.settings("boss", "boss"), &error, hint);
    let error = ["0 names of the form quorate://"];
    check(ca.settings("web", "web"), &error, hint);

    let hint = "provide PEM files";
    let error = ["transport.cert", "transport.key", "do not match"];
    check(ca.settings("core1", "core2"), &error, hint);
    let error = ["transport.cert (", "no items found"];
    check(ca.settings("text", "core1"), &error, hint);
    let error = ["transport.ca (", "no items found"];
    check(with_ca(ca.file("text", "pem")), &error, hint);
    let error = ["transport.cert (", "it is not signed by a trusted CA"];
    check(with_ca(other_ca.file("ca", "pem")), &error, hint);
    let error = ["a server and a client"];
    check(ca.settings("server", "server"), &error, hint);
    check(ca.settings("old", "old"), &["it has expired"], hint);
}

#[test]
fn world_readable_key_causes_a_warning() {
    let base_dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new_root(base_dir.path().join("pki"));
    let mut node = ca.new_node(base_dir.path(), "core1");
    let key = ca.file("core1", "key");
    set_mode(&key, 0o644);
    let warning = format!(
        "{} contains a secret but is readable by other users",
        key.display()
    );
    let mut args = vec!["config", "check"];
    for setting in &node.settings {
        args.extend(["--set", setting]);
    }
    let check_output = run(&args);
    check_output.expect_success();
    node.start_as_member();
    for text in [check_output.stderr, node.full_log()] {
        assert_contains(&text, &warning);
        assert_contains(&text, "hint: chmod 600 ");
    }
}

/// A node with no certificate files, or with files from another CA, is refused, and neither it nor
/// the cluster is changed.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn join_requires_mutually_trusted_certificates() {
    reserve_nodes(3);
    let base_dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new_root(base_dir.path().join("pki"));
    let other_ca = TestCa::new_root(base_dir.path().join("other"));
    let target = ca.start_node(base_dir.path(), "core1");
    let core = target.core_address();
    let token = target.create_core_token();
    let builtin_ca_node = Node::start_standalone(base_dir.path(), "core3");
    let hint = "files from that cluster's external CA";
    let output = builtin_ca_node.join(&core, &token);
    let error = ["from an external CA, but this node has none"];
    assert_refused(&output, EXIT_CONFIG, &error, hint);
    let mut node = other_ca.start_node(base_dir.path(), "core2");
    let output = node.join(&core, &token);
    let error = [
        "is not valid under the CAs in transport.ca",
        "not signed by a trusted CA",
    ];
    assert_refused(&output, EXIT_CONFIG, &error, hint);
    // A node with certificate files does not trust a built-in CA either.
    let output = node.join(
        &builtin_ca_node.core_address(),
        &builtin_ca_node.create_core_token(),
    );
    assert_refused(&output, EXIT_CONFIG, &error, hint);
    // The node trusts the cluster's CA, but the cluster does not trust the node's.
    assert!(node.terminate().success());
    other_ca.trust_also(&ca);
    node.start_as_member();
    let output = node.join(&core, &token);
    let error = [
        "does not accept this node's certificate",
        "not signed by a trusted CA",
    ];
    let hint = "issued by a CA in that core's transport.ca";
    assert_refused(&output, EXIT_CONFIG, &error, hint);
    for unchanged_node in [&target, &builtin_ca_node, &node] {
        assert_standalone(unchanged_node);
    }

    assert!(node.terminate().success());
    // With a certificate from the cluster's CA, the join succeeds.
    ca.issue("core2", &format!("quorate://pki/core/{}", node.name));
    // Keep only the first setting, `node.roles`.
    node.settings.truncate(1);
    node.settings.extend(ca.settings("core2", "core2"));
    node.start_as_member();
    node.join(&core, &token).expect_success();
    let mut cluster = Cluster::new(vec![target, node]);
    cluster.wait_healthy();
}

/// One node trusts only the root CA, the other only the intermediate CA.
#[test]
fn root_or_intermediate_ca_can_be_the_trust_anchor() {
    let base_dir = tempfile::tempdir().unwrap();
    let root_ca = TestCa::new_root(base_dir.path().join("root"));
    let intermediate_ca = root_ca.new_intermediate(base_dir.path().join("intermediate"));
    // core1 trusts only the root, so its certificate file must include the intermediate's.
    let target = intermediate_ca.new_node(base_dir.path(), "core1");
    let intermediate_pem = fs::read_to_string(intermediate_ca.file("ca", "pem")).unwrap();
    let leaf_pem = fs::read_to_string(intermediate_ca.file("core1", "pem")).unwrap();
    let chain = leaf_pem + &intermediate_pem;
    fs::write(intermediate_ca.file("core1", "pem"), chain).unwrap();
    let trust_root = format!("transport.ca={}", root_ca.file("ca", "pem").display());
    let mut cluster = Cluster::new(vec![target.with([trust_root]).started()]);
    cluster.add(intermediate_ca.start_node(base_dir.path(), "core2"));
}

/// While one CA replaces another, nodes trust both, and `transport.ca` may list them in either
/// order.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn node_joins_during_ca_replacement() {
    reserve_nodes(3);
    let base_dir = tempfile::tempdir().unwrap();
    let [old_ca, new_ca] = ["old", "new"].map(|name| TestCa::new_root(base_dir.path().join(name)));
    let old_ca_pem = fs::read(old_ca.file("ca", "pem")).unwrap();
    old_ca.trust_also(&new_ca);
    let mut cluster = Cluster::new(vec![old_ca.start_node(base_dir.path(), "core1")]);
    cluster.add(old_ca.start_node(base_dir.path(), "core2"));
    // Restore the original file, so that the next bundle lists each CA once, in the opposite order.
    fs::write(old_ca.file("ca", "pem"), old_ca_pem).unwrap();
    new_ca.trust_also(&old_ca);
    cluster.add(new_ca.start_node(base_dir.path(), "core3"));
}

/// The core that the node joins through (core2) trusts the node's CA. The leader (core1) does not,
/// because it started before that CA was added to `ca.pem`.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn joiner_reports_that_the_leader_does_not_trust_it() {
    reserve_nodes(3);
    let base_dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new_root(base_dir.path().join("pki"));
    let other_ca = TestCa::new_root(base_dir.path().join("other"));
    let mut cluster = Cluster::new(vec![ca.start_node(base_dir.path(), "core1")]);
    ca.trust_also(&other_ca);
    cluster.add(ca.start_node(base_dir.path(), "core2"));
    other_ca.trust_also(&ca);
    let node = other_ca.start_node(base_dir.path(), "core3");
    let target = &cluster.cores[1];
    let core = target.core_address();
    let token = target.create_core_token();
    let join_thread = node.spawn_cli(&format!("node join --core {core} --token {token}"));
    node.wait_for_detail(&["core1@127.0.0.1: ", "does not trust"]);
    assert!(!join_thread.is_finished());
    // Leaving cancels the blocked join, so the `node join` command exits.
    node.cli("node leave").expect_success();
    join_thread.join().unwrap();
}

/// Several clusters may share a CA; their cluster IDs keep them apart.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn clusters_sharing_a_ca_stay_separate() {
    reserve_nodes(3);
    let base_dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new_root(base_dir.path().join("pki"));
    let mut cluster = Cluster::new(vec![ca.start_node(base_dir.path(), "core1")]);
    cluster.add(ca.start_node(base_dir.path(), "core2"));
    let mut outsider = ca.start_node(base_dir.path(), "other1");
    // The certificate alone does not admit the outsider: it offers a token from its own cluster.
    // `--wipe` lets a join discard the data that the node stored as a single-node cluster.
    let core = cluster.cores[0].core_address();
    let token = outsider.create_core_token();
    let output = outsider.run_cli(&["node", "join", "--core", &core, "--token", &token, "--wipe"]);
    let hint = "quorate token create --role core";
    assert_refused(&output, EXIT_NOT_ALLOWED, &["no such token"], hint);
    assert_standalone(&outsider);
    assert!(outsider.terminate().success());

    // Restart the outsider on a stopped member's port, so that the cluster connects to it.
    let stopped_member = &mut cluster.cores[1];
    assert!(stopped_member.terminate().success());
    outsider.transport_port = stopped_member.transport_port;
    outsider.start_as_member();
    let target = &cluster.cores[0];
    let mismatch_message = "; clusters cannot be merged";
    target.wait_for_log(mismatch_message);
    assert!(outsider.terminate().success());
    // Both sides log the mismatch, but repeated connection attempts must not flood their logs.
    for node in [target, &outsider] {
        let log = node.full_log();
        let line_count = log
            .lines()
            .filter(|line| line.contains(mismatch_message))
            .count();
        assert!((1..=2).contains(&line_count), "{line_count} in {log}");
    }
    cluster.cores[1].start();
    cluster.wait_healthy();
}
