//! The strategy `k8s` against a stand-in for the API server.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use hyper::StatusCode;
use quorate_discovery::{AddressType, Fault, Files, K8s, K8sConfig, Server, Strategy};
use serde_json::json;

use crate::servers::api_server::{ApiServer, slice};

fn strategy_with(server: &ApiServer, change: impl FnOnce(&mut K8sConfig)) -> K8s {
    let mut config = K8sConfig {
        apiserver: Server {
            is_tls: true,
            host: "127.0.0.1".to_owned(),
            port: server.port,
        },
        service_name: "quorate-cores".to_owned(),
        namespace: "iot".to_owned(),
        address_type: AddressType::Ip,
        suffix: "pod.local".to_owned(),
        port: 4370,
        files: Files {
            ca: Some(server.ca.clone()),
            own: None,
        },
        token: Some(server.token.clone()),
    };
    change(&mut config);
    K8s::new(config)
}

fn strategy(server: &ApiServer) -> K8s {
    strategy_with(server, |_| {})
}

async fn places(strategy: &K8s) -> Vec<String> {
    strategy.find().await.unwrap().places
}

async fn fault(strategy: &K8s) -> (String, String) {
    let Fault { what, hint } = strategy.find().await.unwrap_err();
    (what, hint.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn all_slices_of_all_pages_but_no_pod_that_goes() {
    let server = ApiServer::start();
    server.state().page = 1;
    server.state().slices = vec![
        slice(
            5000,
            &[("10.0.0.1", "core-0", false), ("10.0.0.2", "core-1", true)],
        ),
        json!({ "endpoints": null, "ports": null }),
        slice(5000, &[("10.0.0.3", "core-2", false)]),
    ];
    let expected = ["10.0.0.1:5000", "10.0.0.3:5000"];
    assert_eq!(places(&strategy(&server)).await, expected);
    server.state().forgets = true;
    assert_eq!(places(&strategy(&server)).await, expected);
    let named = |address_type, suffix: &str| {
        let suffix = suffix.to_owned();
        strategy_with(&server, move |config| {
            config.address_type = address_type;
            config.suffix = suffix;
        })
    };
    assert_eq!(
        places(&named(AddressType::Dns, "pod.cluster.local")).await,
        [
            "10-0-0-1.iot.pod.cluster.local:5000",
            "10-0-0-3.iot.pod.cluster.local:5000"
        ]
    );
    assert_eq!(
        places(&named(AddressType::Hostname, "svc.cluster.local")).await,
        [
            "core-0.quorate-cores.iot.svc.cluster.local:5000",
            "core-2.quorate-cores.iot.svc.cluster.local:5000"
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoints_where_there_are_no_slices_or_no_right_to_them() {
    let server = ApiServer::start();
    server.state().endpoints = json!({ "subsets": [{
        "addresses": [{ "ip": "10.0.0.1", "hostname": "core-0" }],
        "notReadyAddresses": [{ "ip": "fd00::2" }],
        "ports": [{ "port": 18083, "protocol": "TCP" }],
    }] });
    server.state().is_old = true;
    // Without a port for UDP it is that of this node.
    let expected = ["10.0.0.1:4370", "[fd00::2]:4370"];
    assert_eq!(places(&strategy(&server)).await, expected);
    server.state().is_old = false;
    server.state().denied.insert("list endpointslices");
    assert_eq!(places(&strategy(&server)).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_fault_and_its_cure() {
    let server = ApiServer::start();
    let place = format!("https://127.0.0.1:{}", server.port);
    let k8s = strategy(&server);
    let nobody = k8s.find().await.unwrap();
    assert_eq!(
        nobody.remark.unwrap().what,
        "no pod is behind the service quorate-cores in the namespace iot"
    );
    server
        .state()
        .denied
        .extend(["list endpointslices", "get endpoints"]);
    let (what, hint) = fault(&k8s).await;
    assert_eq!(
        what,
        format!(
            "{place} refuses: 403 Forbidden, User \"system:serviceaccount:default:default\" \
             cannot list endpointslices"
        )
    );
    assert_eq!(
        hint,
        "in the namespace iot (cluster.k8s.namespace), bind a Role to the service account of this \
         pod with apiGroups: [\"discovery.k8s.io\"], resources: [\"endpointslices\"], verbs: [list]"
    );
    server.state().failure = Some(StatusCode::SERVICE_UNAVAILABLE);
    let (what, _) = fault(&k8s).await;
    assert_eq!(
        what,
        format!(
            "{place} cannot answer now: 503 Service Unavailable, etcdserver: request timed out"
        )
    );
    let missing = strategy_with(&server, |config| {
        config.token = Some(PathBuf::from("/no/token"));
    });
    let (what, hint) = fault(&missing).await;
    assert_eq!(
        what,
        "cannot read /no/token: No such file or directory (os error 2)"
    );
    assert!(hint.contains("cluster.k8s.token"), "{hint}");
    let other = ApiServer::start();
    let distrusted = strategy_with(&server, |config| config.files.ca = Some(other.ca.clone()));
    let (what, hint) = fault(&distrusted).await;
    assert!(
        what.starts_with(&format!("{place} is not trusted: ")),
        "{what}"
    );
    assert!(hint.contains("cluster.k8s.ca"), "{hint}");
    // The authority may have changed while the pod runs.
    server.state().failure = None;
    server.state().denied.clear();
    fs::copy(&server.ca, &other.ca).unwrap();
    distrusted.find().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn another_token_is_taken_when_it_is_there() {
    let server = ApiServer::start();
    server.state().slices = vec![slice(5000, &[("10.0.0.1", "core-0", false)])];
    let k8s = strategy(&server);
    assert_eq!(places(&k8s).await.len(), 1);
    server.state().accepted = "second".to_owned();
    let (what, hint) = fault(&k8s).await;
    assert!(what.contains("401 Unauthorized"), "{what}");
    assert!(hint.contains("automountServiceAccountToken"), "{hint}");
    fs::write(&server.token, "second").unwrap();
    assert_eq!(places(&k8s).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_server_is_waited_for_and_one_that_hangs_is_not() {
    let server = ApiServer::start();
    server.state().slices = vec![slice(5000, &[("10.0.0.1", "core-0", false)])];
    server.state().delay = Duration::from_secs(1);
    assert_eq!(places(&strategy(&server)).await.len(), 1);
    server.state().delay = Duration::from_secs(60);
    let (what, _) = fault(&strategy(&server)).await;
    assert!(what.ends_with("did not answer within 6 s"), "{what}");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_cluster_is_formed_by_a_lease() {
    let server = ApiServer::start();
    let k8s = strategy(&server);
    k8s.claim("first".to_owned()).await.unwrap();
    // It may not have heard that it has it.
    k8s.claim("first".to_owned()).await.unwrap();
    let refused = k8s.claim("second".to_owned()).await.unwrap_err();
    assert_eq!(
        refused.what,
        "the Lease quorate-cores-formed says that the cluster first was formed already"
    );
    for right in ["get leases", "create leases"] {
        server.state().denied = BTreeSet::from([right]);
        let refused = k8s.claim("second".to_owned()).await.unwrap_err();
        assert!(refused.what.contains(right), "{refused}");
        assert!(
            refused
                .hint
                .unwrap()
                .contains("resources: [\"leases\"], verbs: [get, create]")
        );
    }
}
