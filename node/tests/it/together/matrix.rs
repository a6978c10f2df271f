//! What each command says on a node that is in no cluster: by its role and its strategy.

use crate::common::Ended;
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::until;

/// What joining says besides is in the tests of refusals.
const COMMANDS: [&str; 6] = [
    "node join",
    "node leave",
    "cluster force-leave gone@127.0.0.1",
    "token list",
    "cluster discovery disable",
    "cluster discovery enable",
];

const NO_CORE: &str = "error: join needs --core: a core to join\n\
    hint: write `quorate node join --core NAME@HOST[:PORT]`, where NAME@HOST is a core that `quorate \
    cluster status` shows over there\n";

/// That leads to nobody.
fn node(home: &std::path::Path, role: &str, strategy: &str) -> Node {
    let mut node = Node::new(home, &format!("{}-{strategy}", role.replace(',', "-")));
    let nobody = free_port();
    node.sets = vec![
        format!("node.roles={role}"),
        "node.cookie=a secret of all these nodes".to_owned(),
        format!("cluster.discovery_strategy={strategy}"),
        format!("cluster.static.seeds=core1@127.0.0.1:{nobody}"),
        "cluster.dns.name=cores.test".to_owned(),
        format!("cluster.dns.servers=127.0.0.1:{nobody}"),
        "cluster.mcast.iface=127.0.0.1".to_owned(),
        format!("cluster.mcast.ports={}", free_port()),
        format!("cluster.etcd.server=http://127.0.0.1:{nobody}"),
        format!("cluster.k8s.apiserver=http://127.0.0.1:{nobody}"),
    ];
    if role != "core" {
        let port = free_port();
        node.sets
            .push(format!("listeners.tcp.default.bind=127.0.0.1:{port}"));
    }
    node
}

fn said(ended: &Ended) -> (i32, &str) {
    let text = if ended.code == 0 {
        &ended.stdout
    } else {
        &ended.stderr
    };
    (ended.code, text.as_str())
}

#[test]
fn commands_with_static_discovery() {
    check_commands("static");
}

#[test]
fn commands_with_dns_discovery() {
    check_commands("dns");
}

#[test]
fn commands_with_mcast_discovery() {
    check_commands("mcast");
}

#[test]
fn commands_with_etcd_discovery() {
    check_commands("etcd");
}

#[test]
fn commands_with_k8s_discovery() {
    check_commands("k8s");
}

fn check_commands(strategy: &str) {
    let home = tempfile::tempdir().unwrap();
    let disabled = "this node looks for no cores any more, and is not found by others that do, also \
                    after its next start\n";
    let enabled = "this node looks for cores while it needs some\n";
    let nowhere = "error: this node is in no cluster\n";
    let with_hint = "error: this node is in no cluster\n\
                     hint: quorate node join --core NAME@HOST, or quorate node init\n";
    let for_cores = "error: this node is a replicant; a core has to be asked\n\
                     hint: run it on a core, or name one: --admin URL\n";
    for role in ["core", "core,replicant"] {
        let mut core = node(home.path(), role, strategy);
        core.start();
        until("it answers", || core.status());
        let expected = [
            (64, NO_CORE),
            (77, nowhere),
            (77, nowhere),
            (77, with_hint),
            (0, disabled),
            (0, enabled),
        ];
        for (command, expected) in COMMANDS.into_iter().zip(expected) {
            let ended = core.run(&command.split(' ').collect::<Vec<_>>());
            assert_eq!(said(&ended), expected, "{role}, {strategy}: {command}");
        }
        let nobody = format!("127.0.0.1:{}", free_port());
        let joined = core.run(&["node", "join", "--core", &format!("core1@{nobody}")]);
        let unanswered = format!(
            "error: {nobody} did not let this node in: nobody answered: {nobody}: it does not answer\n\
             hint: check that a core runs there and that its transport port (UDP) can be reached\n"
        );
        assert_eq!(
            said(&joined),
            (69, unanswered.as_str()),
            "{role}, {strategy}"
        );
    }
    let mut replicant = node(home.path(), "replicant", strategy);
    replicant.start();
    until("it answers", || replicant.status());
    let leaves = format!(
        "error: a replicant leaves by being stopped: its clients find another node\n\
             hint: stop this process; to forget it at once, on a core: quorate cluster force-leave \
             {}\n",
        replicant.name
    );
    let expected = [
        (64, NO_CORE),
        (77, leaves.as_str()),
        (77, for_cores),
        (77, for_cores),
        (0, disabled),
        (0, enabled),
    ];
    for (command, expected) in COMMANDS.into_iter().zip(expected) {
        let ended = replicant.run(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(said(&ended), expected, "replicant, {strategy}: {command}");
    }
    let joined = replicant.run(&["node", "join", "--core", "core1@127.0.0.1"]);
    assert_eq!(
        said(&joined),
        (
            78,
            "error: this node is a replicant; replicants find their cores by discovery and are \
                 never joined by hand\n\
                 hint: configure cluster.discovery_strategy, and the replicant finds its cores\n"
        )
    );
    let formed = replicant.run(&["node", "init"]);
    assert_eq!(
        said(&formed),
        (
            77,
            "error: a replicant forms no cluster\n\
                 hint: start a node with the role core, and give this one its address\n"
        )
    );
}

#[test]
fn nobody_is_found_by_hand() {
    let home = tempfile::tempdir().unwrap();
    let replicant = node(home.path(), "replicant", "manual");
    let ended = replicant.start_in_vain();
    assert_eq!(
        said(&ended),
        (
            78,
            "error: cluster.discovery_strategy: a replicant finds its cores by discovery; `manual` \
             is for cores alone (--set cluster.discovery_strategy)\n\
             hint: set cluster.discovery_strategy to \"static\", and cluster.static.seeds to some \
             cores\n"
        )
    );
    let mut core = node(home.path(), "core", "manual");
    core.start();
    core.wait_settled();
    let gone = "error: there is no node gone@127.0.0.1 in the cluster\n\
                hint: see which nodes answer: quorate cluster status\n";
    for (command, expected) in [
        ("node join", (64, NO_CORE)),
        (
            "node leave",
            (
                77,
                "error: it is the last core; leaving would lose the cluster's state\n\
                 hint: join another core first; or, to give the cluster up, stop this node and \
                 remove its data directory\n",
            ),
        ),
        ("cluster force-leave gone@127.0.0.1", (64, gone)),
        (
            "node init",
            (
                77,
                "error: this node is in the cluster quorate already\n\
                 hint: see which nodes answer: quorate cluster status\n",
            ),
        ),
    ] {
        let ended = core.run(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(said(&ended), expected, "manual: {command}");
    }
    for command in ["disable", "enable"] {
        let ended = core.run(&["cluster", "discovery", command]);
        assert_eq!(
            said(&ended),
            (
                78,
                "error: this node looks for no cores: cluster.discovery_strategy is \"manual\"\n\
                 hint: set cluster.discovery_strategy to another one, and restart the node\n"
            )
        );
    }
}

/// A core that looks for others may be told to form a cluster, or to join one.
#[test]
fn what_people_say_goes_before_what_is_found() {
    let home = tempfile::tempdir().unwrap();
    let [mut first, mut second] = ["static", "dns"].map(|it| node(home.path(), "core", it));
    for core in [&mut first, &mut second] {
        core.start();
        until("it answers", || core.status());
    }
    until("discovery has run", || {
        let status = first.run(&["cluster", "discovery", "status"]).stdout;
        status
            .contains("it does not answer")
            .then_some(())
            .ok_or(status)
    });
    let formed = first.run(&["node", "init"]);
    assert_eq!(formed.code, 0, "{formed:?}");
    until("it is ready", || {
        let health = first.run(&["node", "health"]);
        let is_ready = health.code == 0 && health.stdout.contains("[+] discovery: ");
        is_ready.then_some(()).ok_or(format!("{health:?}"))
    });
    let health = second.run(&["node", "health"]);
    assert_eq!(health.code, 69, "{health:?}");
    assert_eq!(second.run(&["node", "health", "--live"]).code, 0);
    let joined = second.run(&["node", "join", "--core", &first.core_address()]);
    assert_eq!(joined.code, 0, "{joined:?}");
    assert_eq!(first.wait_settled().nodes.len(), 2);
}
