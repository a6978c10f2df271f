//! Tests of the `k8s` discovery strategy against a fake Kubernetes API server.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use http::StatusCode;
use quorate_conf::{K8sConfig, PodAddress};
use quorate_discovery::{DiscoveryError, K8s, Strategy};
use quorate_test_support::servers::api_server::{ApiServer, endpoint_slice};
use serde_json::json;

use crate::{assert_error, find_addresses, find_error};

fn strategy_with(server: &ApiServer, customize: impl FnOnce(&mut K8sConfig)) -> K8s {
    let url = format!("https://127.0.0.1:{}", server.port);
    let mut config = K8sConfig {
        apiserver: url.parse().unwrap(),
        namespace: "iot".to_owned(),
        ca: server.ca.clone(),
        token: server.token.clone(),
        ..K8sConfig::default()
    };
    customize(&mut config);
    K8s::new(config, 4370)
}

fn strategy(server: &ApiServer) -> K8s {
    strategy_with(server, |_| {})
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_all_pages_and_skips_terminating_pods() {
    let server = ApiServer::start();
    server.state().page_size = 1;
    // Each slice has a port and pods. Each pod is (IP address, host name, is terminating).
    server.state().slices = vec![
        endpoint_slice(
            5000,
            &[("10.0.0.1", "core-0", false), ("10.0.0.2", "core-1", true)],
        ),
        json!({ "endpoints": null, "ports": null }),
        endpoint_slice(5000, &[("10.0.0.3", "core-2", false)]),
    ];
    let expected = ["10.0.0.1:5000", "10.0.0.3:5000"];
    assert_eq!(find_addresses(&strategy(&server)).await, expected);
    // The listing also survives a pagination token that is rejected with 410 Gone.
    server.state().expire_continue_token = true;
    assert_eq!(find_addresses(&strategy(&server)).await, expected);
    for (address_type, suffix, hosts) in [
        (
            PodAddress::Dns,
            "pod.cluster.local",
            ["10-0-0-1", "10-0-0-3"],
        ),
        (
            PodAddress::Hostname,
            "svc.cluster.local",
            ["core-0.quorate-cores", "core-2.quorate-cores"],
        ),
    ] {
        let k8s = strategy_with(&server, |config| {
            config.address_type = address_type;
            config.suffix = suffix.to_owned();
        });
        let expected = hosts.map(|host| format!("{host}.iot.{suffix}:5000"));
        assert_eq!(find_addresses(&k8s).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn falls_back_to_endpoints_if_slices_are_missing_or_forbidden() {
    let server = ApiServer::start();
    server.state().endpoints = json!({ "subsets": [{
        "addresses": [{ "ip": "10.0.0.1", "hostname": "core-0" }],
        "notReadyAddresses": [{ "ip": "fd00::2" }],
        "ports": [{ "port": 18083, "protocol": "TCP" }],
    }] });
    server.state().predates_slices = true;
    // Nodes communicate over UDP. The Service has no UDP port, so the default port is used.
    let expected = ["10.0.0.1:4370", "[fd00::2]:4370"];
    assert_eq!(find_addresses(&strategy(&server)).await, expected);
    server.state().predates_slices = false;
    server.state().denied.insert("list endpointslices");
    assert_eq!(find_addresses(&strategy(&server)).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_explain_the_cause_and_the_fix() {
    let server = ApiServer::start();
    let url = format!("https://127.0.0.1:{}", server.port);
    let k8s = strategy(&server);
    let empty = k8s.find().await.unwrap();
    assert_eq!(
        empty.warning.unwrap().message,
        "no pods found behind the service quorate-cores in the namespace iot"
    );
    server
        .state()
        .denied
        .extend(["list endpointslices", "get endpoints"]);
    let DiscoveryError { message, hint } = find_error(&k8s).await;
    assert_eq!(
        message,
        format!(
            "{url} rejected the request: 403 Forbidden, User \
             \"system:serviceaccount:default:default\" cannot list endpointslices"
        )
    );
    assert_eq!(
        hint.unwrap(),
        "in the namespace iot (cluster.k8s.namespace), bind a Role to the service account of this \
         pod with apiGroups: [\"discovery.k8s.io\"], resources: [\"endpointslices\"], verbs: [list]"
    );
    server.state().failure = Some(StatusCode::SERVICE_UNAVAILABLE);
    let message = find_error(&k8s).await.message;
    assert_eq!(
        message,
        format!("{url} is unavailable: 503 Service Unavailable, etcdserver: request timed out")
    );
    let missing_token = strategy_with(&server, |config| config.token = PathBuf::from("/no/token"));
    let error = find_error(&missing_token).await;
    let message = "cannot read /no/token: No such file or directory (os error 2)";
    assert_eq!(error.message, message);
    assert_error(&error, message, "cluster.k8s.token");
    let other = ApiServer::start();
    let wrong_ca = strategy_with(&server, |config| config.ca = other.ca.clone());
    let message = format!("TLS handshake with {url} failed: ");
    assert_error(&find_error(&wrong_ca).await, &message, "cluster.k8s.ca");
    // The CA file is reread for each request, so replacing it takes effect without a restart.
    server.state().failure = None;
    server.state().denied.clear();
    fs::copy(&server.ca, &other.ca).unwrap();
    wrong_ca.find().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn rotated_token_is_picked_up() {
    let server = ApiServer::start();
    server.state().slices = vec![endpoint_slice(5000, &[("10.0.0.1", "core-0", false)])];
    let k8s = strategy(&server);
    assert_eq!(find_addresses(&k8s).await.len(), 1);
    server.state().accepted_token = "second".to_owned();
    let error = find_error(&k8s).await;
    assert!(error.message.contains("401 Unauthorized"), "{error}");
    assert_error(&error, "", "automountServiceAccountToken");
    fs::write(&server.token, "second").unwrap();
    assert_eq!(find_addresses(&k8s).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_server_succeeds_and_hung_server_times_out() {
    let server = ApiServer::start();
    server.state().slices = vec![endpoint_slice(5000, &[("10.0.0.1", "core-0", false)])];
    server.state().delay = Duration::from_secs(1);
    assert_eq!(find_addresses(&strategy(&server)).await.len(), 1);
    server.state().delay = Duration::from_secs(60);
    let message = find_error(&strategy(&server)).await.message;
    assert!(message.ends_with("did not respond within 6 s"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_allows_only_one_cluster_to_form() {
    let server = ApiServer::start();
    let k8s = strategy(&server);
    k8s.claim_cluster("first".to_owned()).await.unwrap();
    // Repeating the call with the same cluster ID succeeds, because the first response may have
    // been lost.
    k8s.claim_cluster("first".to_owned()).await.unwrap();
    let error = k8s.claim_cluster("second".to_owned()).await.unwrap_err();
    assert_eq!(
        error.message,
        "the Lease quorate-cores-formed records that cluster first has already been formed"
    );
    for permission in ["get leases", "create leases"] {
        server.state().denied = BTreeSet::from([permission]);
        let error = k8s.claim_cluster("second".to_owned()).await.unwrap_err();
        assert!(error.message.contains(permission), "{error}");
        assert_error(&error, "", "resources: [\"leases\"], verbs: [get, create]");
    }
}
