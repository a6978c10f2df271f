//! Tests that `node.replicant_secret` admits replicants and no cores.

use crate::support::assertions::{EXIT_NOT_ALLOWED, EXIT_USAGE, assert_refused, assert_standalone};
use crate::support::node::Node;

const COOKIE: &str = "5f2d0c1b9a8e7d6c5b4a39281706f5e4";
const SECRET: &str = "00112233445566778899aabbccddeeff";

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn replicant_secret_admits_replicants_but_not_cores() {
    let dir = tempfile::tempdir().unwrap();
    let new_node = |name: &str| Node::new(dir.path(), name);
    let cookie = format!("node.cookie={COOKIE}");
    let secret = format!("node.replicant_secret={SECRET}");
    let core = new_node("core1").with([&cookie, &secret]).started();
    let address = core.core_address();

    for (name, key, code, error) in [
        ("core2", "cookie", EXIT_NOT_ALLOWED, "a different cookie"),
        ("core3", "replicant_secret", EXIT_USAGE, "token is required"),
    ] {
        let intruder = new_node(name)
            .with([format!("node.{key}={SECRET}")])
            .started();
        let output = intruder.run_cli(&["node", "join", "--core", &address]);
        assert_refused(&output, code, &[error], "");
        assert_standalone(&core);
    }

    let seeds = format!("cluster.static.seeds={address}");
    let start_replicant = |name: &str, credential: &str| {
        let discovery = "cluster.discovery_strategy=static";
        let settings = [
            "node.roles=replicant",
            discovery,
            seeds.as_str(),
            credential,
        ];
        let mut node = new_node(name).with(settings);
        node.listen_mqtt();
        node.start();
        node
    };
    let with_secret = start_replicant("rep1", &secret);
    let with_cookie = start_replicant("rep2", &cookie);
    let refused = start_replicant("rep3", "node.replicant_secret=not the secret of the cores");
    with_secret.wait_ready();
    with_cookie.wait_ready();
    with_cookie.wait_for_log("the cookie also admits cores");
    refused.wait_for_log("a different node.replicant_secret");
    assert_eq!(core.member_count(), Ok(3));
    for node in [&core, &with_secret] {
        let log = node.full_log();
        assert!(!log.contains(SECRET) && !log.contains(COOKIE), "{log}");
    }
}
