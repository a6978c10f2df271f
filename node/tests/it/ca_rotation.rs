//! Tests rotating the cluster's built-in certificate authority (CA) while one core is down.
//!
//! Starting a rotation adds a second trusted CA. Once every core trusts the new CA, the nodes get
//! new certificates from it. Finishing the rotation removes the old CA. The original CA has serial
//! number 1, and its replacement 2.

use std::net::Ipv4Addr;

use quorate_model::timing::Timing;
use rustls_pki_types::CertificateDer;

use crate::support::assertions::{EXIT_NOT_ALLOWED, EXIT_TRY_AGAIN, assert_refused};
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::raw_quic::{ADMISSION_ALPN, RawQuicClient};
use crate::support::wait::{WAIT_TIMEOUT, block_on_timeout, holds_for, wait_for_value, wait_until};

const START_ROTATION: [&str; 2] = ["cluster", "rotate-ca"];
const FINISH_ROTATION: [&str; 3] = ["cluster", "rotate-ca", "--finish"];

/// The serial number of the CA that signed the certificate that `node` presents to joining nodes.
fn issuer_serial(node: &Node) -> u32 {
    let target = (Ipv4Addr::LOCALHOST, node.transport_port).into();
    let connecting = async {
        let client = RawQuicClient::anonymous(&[ADMISSION_ALPN]);
        let connection = client.connect(target).await.unwrap();
        connection.peer_identity().unwrap()
    };
    let peer_identity = block_on_timeout(WAIT_TIMEOUT, connecting).unwrap();
    let chain = peer_identity.downcast::<Vec<CertificateDer<'_>>>().unwrap();
    // The serial is part of the issuer name, `Quorate CLUSTER CA SERIAL`, as eight hex digits.
    let text = String::from_utf8_lossy(&chain[0]).into_owned();
    let serial = text.split(" CA ").nth(1).unwrap().get(..8).unwrap();
    u32::from_str_radix(serial, 16).unwrap()
}

fn issuer_serials(cluster: &Cluster) -> Vec<u32> {
    cluster.cores.iter().map(issuer_serial).collect()
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn rotation_waits_for_a_core_that_is_down() {
    let base_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::form(base_dir.path(), 3);
    let output = cluster.cores[0].run_cli(&FINISH_ROTATION);
    let error = ["no CA rotation is in progress"];
    let hint = "quorate cluster rotate-ca";
    assert_refused(&output, EXIT_NOT_ALLOWED, &error, hint);
    let old_token = cluster.cores[0].create_core_token();
    let stopped = cluster.follower_index();
    cluster.cores[stopped].kill();
    let running = (stopped + 1) % 3;

    cluster.cores[running]
        .run_cli(&START_ROTATION)
        .expect_success();
    let output = cluster.cores[running].run_cli(&START_ROTATION);
    let error = ["two certificate authorities are trusted already"];
    assert_refused(&output, EXIT_NOT_ALLOWED, &error, "rotate-ca --finish");
    // The stopped core does not trust the new CA yet, so the others must keep their certificates.
    // Each core considers switching once per `certificate_check`, so watch for three such checks.
    holds_for(3 * Timing::DEFAULT.certificate_check, || {
        for node in cluster.others(stopped) {
            assert_eq!(issuer_serial(node), 1, "{} switched early", node.name);
        }
    });
    let output = cluster.cores[running].run_cli(&FINISH_ROTATION);
    let name = cluster.cores[stopped].name.clone();
    let error = ["the old certificate authority is still needed by", &name];
    assert_refused(&output, EXIT_TRY_AGAIN, &error, "start any that are down");

    cluster.cores[stopped].start();
    cluster.wait_healthy();
    wait_for_value("the list of issuers", vec![2, 2, 2], || {
        issuer_serials(&cluster)
    });
    let finish_stdout = wait_until("the rotation finishes", || {
        let output = cluster.cores[running].run_cli(&FINISH_ROTATION);
        (output.code == 0)
            .then_some(output.stdout)
            .ok_or(output.stderr)
    });
    assert_eq!(
        finish_stdout,
        "CA rotation finished: only the new CA is trusted\n"
    );

    // Restart all nodes, so that every connection has to use the new certificates.
    cluster.cores.iter_mut().for_each(Node::kill);
    cluster.cores.iter_mut().for_each(Node::start);
    cluster.wait_healthy();
    assert_eq!(issuer_serials(&cluster), [2, 2, 2]);
    // A join token is tied to the CA, so one created before the rotation no longer works.
    let node = Node::start_standalone(base_dir.path(), "core4");
    let output = node.join(&cluster.cores[0].core_address(), &old_token);
    let error = ["does not belong to the cluster that the token names"];
    let hint = "use a token created by the cluster";
    assert_refused(&output, EXIT_NOT_ALLOWED, &error, hint);
    cluster.add(node);
    assert_eq!(issuer_serials(&cluster), [2, 2, 2, 2]);
}
