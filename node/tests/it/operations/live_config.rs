//! `quorate config set`, `unset` and `reload`, and SIGHUP.

use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;

use quorate_admin::api::{ClusterConfig, Problem};
use quorate_mqtt::packet::Connect;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use rustls::{ClientConnection, StreamOwned};

use super::wait_serving;
use crate::support::assertions::{EXIT_NOT_ALLOWED, assert_contains};
use crate::support::ca::TestCa;
use crate::support::client::{Client, connect_v5, tcp_connect};
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::{wait_for_listener, wait_for_text, wait_for_value};

/// Signed with the secret `hunter2`.
const TOKEN: &str = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJjYXJvbCIsImV4cCI6NDAwMDAwMDAwMH0.\
                     O7nS7uLHm-YH5j_MgrVqP6OSqKVmxy8uCjdD4nm4jEQ";

fn accepts_token(address: SocketAddr) -> bool {
    let mut connect = Connect::new(Version::V5, "device");
    connect.password = Some(TOKEN.as_bytes());
    Client::open(address, Version::V5).try_connect(&connect) == 0
}

/// The Receive Maximum that the node announces to a new client.
fn receive_maximum(node: &Node) -> Option<u16> {
    let connack =
        Client::open(node.mqtt_address(), Version::V5).connect(&Connect::new(Version::V5, "probe"));
    connack
        .as_connack()
        .capabilities
        .receive_maximum
        .map(Into::into)
}

#[test]
fn cluster_values_reach_running_and_restarted_nodes() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(directory.path(), 1, 2);
    cluster.replicants[1].terminate();
    let core = &mut cluster.cores[0];
    let set = core
        .cli("config set mqtt.receive_maximum 5 quotas.max_retained_bytes 123MB log.level debug");
    set.expect_success();
    assert!(
        set.stderr.contains("back in contact: rep2@"),
        "{}",
        set.stderr
    );
    wait_for_value("the limit", Some(5), || {
        receive_maximum(&cluster.replicants[0])
    });
    // A persistent MQTT 3.1.1 session needs a client ID. A repeated refusal is logged at debug
    // level.
    let mut invalid = Connect::new(Version::V3_1_1, "");
    invalid.clean_start = false;
    for _ in 0..2 {
        Client::open(cluster.replicants[0].mqtt_address(), Version::V3_1_1).try_connect(&invalid);
    }
    cluster.replicants[0].wait_for_log("DEBUG quorate_broker::telemetry::refusals");
    core.wait_for_http("/metrics", &[&(123 << 20).to_string()]);

    core.kill();
    core.start_as_member();
    let node = &mut cluster.replicants[1];
    node.start();
    wait_serving(node);
    assert_eq!(receive_maximum(node), Some(5));
    assert!(
        node.cli("config show --origin")
            .stdout
            .contains("mqtt.receive_maximum = 5  # cluster")
    );
    core.cli("config unset mqtt.receive_maximum")
        .expect_success();
    wait_for_value("the limit", Some(1024), || receive_maximum(node));
}

#[test]
fn invalid_change_is_rejected_whole() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(directory.path(), 1, 0);
    cluster.add_replicant(
        cluster
            .new_replicant(directory.path(), "rep1")
            .with(["mqtt.session_expiry_v3=2d"]),
    );
    let core = &cluster.cores[0];
    for (rest, error) in [
        ("mqtt.max_qos 3", "mqtt.max_qos"),
        (
            "broker.threads 2",
            "broker.threads: changing this key needs a restart",
        ),
        ("mqtt.nonsense 1", "unknown key"),
        (
            "mqtt.session_expiry_max 1d",
            "on rep1@127.0.0.1: mqtt.session_expiry_v3",
        ),
        (
            "listeners.tcp.defualt.max_connections 5",
            "no running node has this listener",
        ),
        ("mqtt.max_qos", "needs a value"),
    ] {
        let output = core.cli(&format!("config set mqtt.max_inflight 3 {rest}"));
        assert!(
            output.expect_failure(64).contains(error),
            "{}",
            output.stderr
        );
    }
    assert!(
        !core
            .cli("config show --origin")
            .expect_success()
            .contains("# cluster")
    );
    core.cli("config unset mqtt.max_inflight")
        .expect_failure(64);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn listener_is_added_everywhere_or_nowhere_and_stops_no_late_node() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(directory.path(), 1, 2);
    cluster.replicants.iter().for_each(wait_serving);
    let core = &cluster.cores[0];
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let add = format!("config set listeners.tcp.extra.bind {address} mqtt.receive_maximum 5");

    // The replicants share a host, so at most one of them gets the port.
    let refused = core.cli(&add);
    let error = refused.expect_failure(64);
    assert!(error.contains("failed to bind"), "{error}");
    assert!(error.contains("nothing was changed"), "{error}");
    assert!(TcpStream::connect(address).is_err());
    for node in &cluster.replicants {
        assert_eq!(receive_maximum(node), Some(1024));
    }

    cluster.replicants[1].terminate();
    core.cli(&add).expect_success();
    let set = core.cli("config set auth.jwt.secret hunter2");
    set.expect_success();
    assert!(accepts_token(address));
    for output in [set, core.cli("audit list"), core.cli("config show")] {
        assert!(
            output.stdout.contains("auth.jwt.secret"),
            "{}",
            output.stdout
        );
        assert!(!output.stdout.contains("hunter2"), "{}", output.stdout);
    }

    let late = &mut cluster.replicants[1];
    late.start();
    wait_serving(late);
    assert!(accepts_token(late.mqtt_address()));
    wait_for_text(&["listener tcp.extra: failed to bind"], || {
        Ok(core.cli("cluster alarms").stdout)
    });
    core.cli("config set auth.jwt.secret another")
        .expect_success();
    assert!(!accepts_token(late.mqtt_address()));
    let unset = core.cli("config unset auth.jwt");
    assert!(unset.expect_failure(64).contains("would accept anonymous"));
    core.cli("config unset listeners.tcp.extra")
        .expect_success();
    assert!(TcpStream::connect(address).is_err());
}

#[test]
fn rejected_commit_frees_the_port_of_its_change() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(directory.path(), 1, 1);
    cluster.replicants.iter().for_each(wait_serving);
    let core = &cluster.cores[0];
    let long = "x".repeat(40_000);
    let first = format!("config set auth.jwt.secret hunter2 auth.jwt.issuer {long}");
    core.cli(&first).expect_success();

    // Only the commit checks the size of all values together.
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let add = format!("config set listeners.tcp.extra.bind {address} auth.jwt.audience {long}");
    let refused = core.cli(&add);
    let error = refused.expect_failure(EXIT_NOT_ALLOWED);
    assert_contains(error, "exceeds the limit");
    TcpListener::bind(address).unwrap();
}

#[test]
fn authenticator_is_not_removed_behind_the_back_of_a_stopped_node() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(directory.path(), 1, 1);
    let core = &cluster.cores[0];
    core.cli("config set auth.jwt.secret hunter2")
        .expect_success();
    cluster.replicants[0].terminate();

    let unset = core.cli("config unset auth.jwt");
    assert!(unset.expect_failure(64).contains("anonymous clients"));
    core.cli("config set auth.allow_anonymous auto")
        .expect_success();
    core.cli("config unset auth.jwt").expect_failure(64);
    core.cli("config set auth.allow_anonymous false")
        .expect_success();
    core.cli("config unset auth.jwt").expect_success();
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn authenticator_with_conflicting_values_does_not_use_the_keys_of_its_file() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(directory.path(), 1, 0);
    cluster.add_replicant(
        cluster
            .new_replicant(directory.path(), "rep1")
            .with(["auth.jwt.secret=hunter2"]),
    );
    let core = &cluster.cores[0];
    let node = &mut cluster.replicants[0];
    wait_serving(node);
    assert!(accepts_token(node.mqtt_address()));
    node.terminate();

    // The certificate needs a key, which this node's own configuration lacks.
    core.cli("config set auth.jwt.secret replacement auth.jwt.cert /lacks-a-key")
        .expect_success();
    node.start();
    wait_serving(node);
    assert!(!accepts_token(node.mqtt_address()));

    core.cli("config set auth.allow_anonymous false")
        .expect_success();
    core.cli("config unset auth.jwt").expect_success();
    wait_for_value("the login", true, || accepts_token(node.mqtt_address()));
}

#[test]
fn change_that_disconnects_clients_needs_confirmation() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start_serving(directory.path(), "single", Vec::new());
    let mut client = connect_v5(node.mqtt_address(), "device");
    let admin = node.admin_client();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for (key, value) in [
        ("listeners.tcp.default.enabled", "false"),
        ("auth.allow_anonymous", "false"),
    ] {
        let values = [(key.to_owned(), value.to_owned())].into();
        let request = ClusterConfig { values };
        let refusal = Problem::from(runtime.block_on(admin.set_config(&request)).unwrap_err());
        assert!(refusal.discards.is_some(), "{refusal:?}");
        assert!(refusal.error.contains("disconnects"), "{refusal:?}");
    }
    client.expect_nothing_pending();

    // No message is at stake, so a script is only warned.
    let set = node.cli("config set auth.allow_anonymous false");
    set.expect_success();
    assert!(set.stderr.contains("disconnects"), "{}", set.stderr);
    client.expect_disconnect(ReasonCode::NotAuthorized);
}

#[test]
fn change_that_takes_a_ca_from_a_listener_needs_confirmation() {
    let directory = tempfile::tempdir().unwrap();
    let ca = TestCa::generate();
    let other_ca = TestCa::generate();
    let [own, other] = [&ca, &other_ca].map(|ca| ca.file_path("ca.pem"));
    let both = directory.path().join("both.pem");
    let bundle = [&own, &other].map(|file| fs::read_to_string(file).unwrap());
    fs::write(&both, bundle.concat()).unwrap();
    let key = "listeners.tls.default.client_ca";
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let mut settings = ca.listener_settings("tls.default").to_vec();
    settings.push(format!("listeners.tls.default.bind={address}"));
    settings.push(format!("{key}={}", own.display()));
    let node = Node::start_serving(directory.path(), "single", settings);
    wait_for_listener(address);
    let identity = ca.issue_client_identity("device");
    let config = ca.client_config_with(rustls::DEFAULT_VERSIONS, Some(identity), &[]);
    let session = ClientConnection::new(config, "127.0.0.1".try_into().unwrap()).unwrap();
    let stream = StreamOwned::new(session, tcp_connect(address));
    let mut client = Client::from_stream(Box::new(stream), Version::V5);
    client.connect(&Connect::new(Version::V5, "device"));

    let admin = node.admin_client();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let set = |file: &Path| {
        let values = [(key.to_owned(), file.display().to_string())].into();
        runtime.block_on(admin.set_config(&ClusterConfig { values }))
    };
    set(&both).unwrap();
    let refusal = Problem::from(set(&other).unwrap_err());
    assert!(refusal.discards.is_some(), "{refusal:?}");
    assert!(refusal.error.contains("loses a CA"), "{refusal:?}");
    client.expect_nothing_pending();

    let confirmed = node.cli(&format!("config set {key} {} --yes", other.display()));
    confirmed.expect_success();
    client.expect_disconnect(ReasonCode::NotAuthorized);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn sighup_reloads_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("quorate.toml");
    fs::write(&file, "").unwrap();
    let mut node = Node::new(directory.path(), "one");
    node.config_file = Some(file.clone());
    node.settings = Vec::new();
    node.listen_mqtt();
    node.start();
    wait_serving(&node);

    fs::write(&file, "mqtt.receive_maximum = 9\nbroker.threads = 3\n").unwrap();
    node.send_sighup();
    wait_for_value("the limit", Some(9), || receive_maximum(&node));
    wait_for_text(&["Changes to broker.threads need a restart"], || {
        Ok(node.cli("cluster alarms").stdout)
    });

    fs::write(&file, "mqtt.receive_maximum = 8\nmqtt.max_qos = 3\n").unwrap();
    node.send_sighup();
    node.wait_for_log("configuration not reloaded");
    let alarms = || node.cli("cluster alarms").stdout;
    wait_for_text(&["configuration file is not in force"], || Ok(alarms()));
    assert!(
        node.cli("config reload")
            .expect_failure(78)
            .contains("quorate.toml:2")
    );
    assert_eq!(receive_maximum(&node), Some(9));
    assert!(node.cli("audit list").stdout.contains("SIGHUP"));

    let taken = TcpListener::bind(("127.0.0.1", free_port())).unwrap();
    let address = taken.local_addr().unwrap();
    let text = format!("mqtt.receive_maximum = 7\nlisteners.tcp.extra.bind = '{address}'\n");
    fs::write(&file, text).unwrap();
    assert!(
        node.cli("config reload")
            .expect_failure(78)
            .contains("failed to bind")
    );
    assert_eq!(receive_maximum(&node), Some(9));
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    fs::write(&file, format!("listeners.tcp.extra.bind = '{address}'\n")).unwrap();
    node.cli("config reload").expect_success();
    Client::open(address, Version::V5).connect(&Connect::new(Version::V5, "new"));
    wait_for_value("the alarm", false, || alarms().contains("is not in force"));
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn reload_refuses_a_file_that_has_become_empty() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("quorate.toml");
    fs::write(&file, "").unwrap();
    let mut node = Node::new(directory.path(), "one");
    node.config_file = Some(file.clone());
    node.settings = Vec::new();
    node.listen_mqtt();
    node.start_as_member();
    wait_serving(&node);
    node.cli("config reload").expect_success();
    fs::write(&file, "mqtt.receive_maximum = 9\n").unwrap();
    node.cli("config reload").expect_success();

    fs::write(&file, "").unwrap();
    node.send_sighup();
    wait_for_text(&["is not in force", "quorate.toml is empty"], || {
        Ok(node.cli("cluster alarms --json").stdout)
    });
    node.cli("config reload --yes").expect_failure(78);
    assert_eq!(receive_maximum(&node), Some(9));

    fs::write(&file, "# nothing\n").unwrap();
    node.cli("config reload").expect_success();
    assert_eq!(receive_maximum(&node), Some(1024));
}

/// Even `config reload --yes` first gets this question, in order to print it.
#[test]
fn reload_that_asks_for_confirmation_raises_no_alarm() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("quorate.toml");
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    fs::write(&file, format!("listeners.tcp.extra.bind = '{address}'\n")).unwrap();
    let mut node = Node::new(directory.path(), "one");
    node.config_file = Some(file.clone());
    node.settings = Vec::new();
    node.listen_mqtt();
    node.start();
    wait_serving(&node);
    let mut client = connect_v5(address, "device");

    fs::write(&file, "# nothing\n").unwrap();
    let admin = node.admin_client();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let question = Problem::from(runtime.block_on(admin.reload_config()).unwrap_err());
    assert!(question.discards.is_some(), "{question:?}");
    // Alarms are cached, so only the first request is certain to show the present ones.
    let alarms = node.cli("cluster alarms");
    assert!(!alarms.expect_success().contains("is not in force"));
    client.expect_nothing_pending();
}

#[test]
fn default_quotas_follow_the_smallest_node_that_holds_the_data() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(directory.path(), 1, 0);
    let replicant = cluster.new_replicant(directory.path(), "small");
    cluster.add_replicant(replicant.with(["node.max_memory=400MB"]));
    let route_quota = format!("route_bytes\"}} {}", 160 << 20);
    cluster.cores[0].wait_for_http("/metrics", &[&route_quota]);
}
