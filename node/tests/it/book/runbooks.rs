//! Runs the commands of the runbooks on real nodes, and compares the output with the page.
//!
//! In a `console` block, a line such as `core1$ quorate cluster status` names the machine and the
//! command. The lines after it must appear in the output, in any order and with any numbers. The
//! commands that manage the service are carried out on the test's processes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::page_path;
use crate::support::command::{CommandOutput, quorate, run_to_exit};
use crate::support::mqtt::{expect_numbers, offline_session, publish_numbers, resume};
use crate::support::node::Node;
use crate::support::wait::wait_until;

const DATA_DIR: &str = "/var/lib/quorate/data";
const CORES: [&str; 3] = ["core1", "core2", "core3"];
const REPLICANTS: [&str; 2] = ["rep1", "rep2"];

/// Three cores and two replicants that find each other through static discovery.
struct Machines {
    nodes: BTreeMap<&'static str, Node>,
    base_dir: tempfile::TempDir,
}

impl Machines {
    fn start(binary: Option<&Path>) -> Self {
        let base_dir = tempfile::tempdir().unwrap();
        let names = CORES.into_iter().chain(REPLICANTS);
        let mut nodes: BTreeMap<_, _> = names
            .map(|name| (name, Node::new(base_dir.path(), name)))
            .collect();
        let seeds = CORES.map(|core| nodes[core].core_address()).join(",");
        for (name, node) in &mut nodes {
            node.settings = vec![
                String::from("cluster.discovery_strategy=static"),
                format!("cluster.static.seeds={seeds}"),
                String::from("node.replicant_secret=6a1f0c9d3b7e4852a9c1"),
            ];
            if CORES.contains(name) {
                let core = [
                    "node.roles=core",
                    "cluster.bootstrap_expect=3",
                    "node.cookie=0d4b8e2f7c9a1635b8d2",
                ];
                node.settings.extend(core.map(String::from));
            } else {
                node.settings.push(String::from("node.roles=replicant"));
                node.listen_mqtt();
            }
            let file = base_dir.path().join(format!("{name}.toml"));
            fs::write(&file, "").unwrap();
            node.config_file = Some(file);
            node.binary = binary.map(Path::to_owned);
            node.start();
        }
        nodes.values().for_each(wait_healthy);
        Self { nodes, base_dir }
    }

    fn node(&mut self, name: &str) -> &mut Node {
        self.nodes
            .get_mut(name)
            .unwrap_or_else(|| panic!("no machine is called {name}"))
    }

    /// Runs the commands of `page`, and checks that a session's queued messages survive them.
    fn follow(&mut self, page: &str, prepare: impl FnOnce(&mut Self)) {
        let [first, second] = REPLICANTS.map(|name| self.node(name).mqtt_address());
        offline_session(first, "device");
        publish_numbers(first, "device", 0..10);
        prepare(self);
        self.run_page(page);
        wait_healthy(self.node("rep2"));
        expect_numbers(&mut resume(second, "device"), 10);
    }

    fn run_page(&mut self, page: &str) {
        let text = fs::read_to_string(page_path(page)).unwrap();
        let blocks = text
            .split("```console\n")
            .skip(1)
            .map(|rest| rest.split("```").next().unwrap());
        let mut steps: Vec<(&str, &str, Vec<&str>)> = Vec::new();
        for line in blocks.flat_map(str::lines) {
            match line
                .split_once("$ ")
                .filter(|(machine, _)| !machine.contains(' '))
            {
                Some((machine, command)) => steps.push((machine, command, Vec::new())),
                None => steps.last_mut().unwrap().2.push(line),
            }
        }
        assert!(!steps.is_empty(), "{page} has no commands");
        for (machine, command, expected) in steps {
            println!("{machine}$ {command}");
            self.run(machine, command, &expected);
        }
    }

    fn run(&mut self, machine: &str, command: &str, expected: &[&str]) {
        let base_dir = self.base_dir.path().to_owned();
        let node = self.node(machine);
        let command = &command.replace("rep2@10.0.1.2", "rep2@127.0.0.1");
        match Vec::from_iter(command.split_whitespace()).as_slice() {
            ["systemctl", "start", "quorate"] => node.start(),
            ["systemctl", "stop", "quorate"] => assert!(node.terminate().success()),
            ["systemctl", "reload", "quorate"] => node.send_sighup(),
            ["systemctl", "restart", "quorate"] => restart(node),
            ["mv", "-T", DATA_DIR, _] => {
                fs::rename(&node.dir, node.dir.with_extension("old")).unwrap();
            }
            ["apt", "install", .., package] => {
                node.binary = (!package.contains(env!("CARGO_PKG_VERSION"))).then(previous_release);
            }
            ["quorate", arguments @ ..] => {
                let run = || {
                    let mut command = quorate(arguments);
                    command
                        .env("QUORATE_NODE__DATA_DIR", &node.dir)
                        .current_dir(&base_dir);
                    check_output(&run_to_exit(command, ""), &node.dir, expected)
                };
                // An operator repeats these until the cluster has settled.
                if arguments
                    .iter()
                    .any(|word| ["health", "status"].contains(word))
                {
                    wait_until(command, run);
                } else {
                    run().unwrap();
                }
            }
            _ => panic!("the test cannot run `{command}`"),
        }
    }
}

fn previous_release() -> PathBuf {
    std::env::var_os("TEST_QUORATE_OLD_BINARY")
        .expect("TEST_QUORATE_OLD_BINARY should be set")
        .into()
}

fn restart(node: &mut Node) {
    assert!(node.terminate().success());
    node.start();
}

fn wait_healthy(node: &Node) {
    node.wait_for_http("/readyz?verbose", &["\nready\n"]);
}

fn check_output(output: &CommandOutput, dir: &Path, expected: &[&str]) -> Result<(), String> {
    let text =
        format!("{}{}", output.stdout, output.stderr).replace(dir.to_str().unwrap(), DATA_DIR);
    let lines: Vec<String> = text.lines().map(without_numbers).collect();
    let missing = expected
        .iter()
        .find(|line| **line != "..." && !lines.contains(&without_numbers(line)));
    let should_fail = expected.iter().any(|line| line.starts_with("error:"));
    match missing {
        None if (output.code != 0) == should_fail => Ok(()),
        _ => Err(format!(
            "exit code {}, missing {missing:?}, in:\n{text}",
            output.code
        )),
    }
}

/// Removes digits, size units and whitespace, which differ between the page and a real run.
fn without_numbers(line: &str) -> String {
    let words = line
        .split_whitespace()
        .filter(|word| !["B", "kB", "MB", "GB"].contains(word));
    words.collect::<String>().replace(
        |character: char| character.is_ascii_digit() || character == '.',
        "",
    )
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn back_up_and_restore() {
    Machines::start(None).follow("guides/backup.md", |_| {});
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn recover() {
    Machines::start(None).follow("guides/recover.md", |machines| {
        // A backup makes the survivor catch up, so that the recovery loses nothing.
        machines.run("core1", "quorate backup create last.qbak", &[]);
        for core in ["core2", "core3"] {
            machines.node(core).kill();
        }
    });
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn drain_and_rebalance() {
    Machines::start(None).follow("guides/drain.md", |_| {});
}

#[test]
#[ignore = "slow: run by .ci/full slow-tests"]
fn change_the_configuration() {
    let mut machines = Machines::start(None);
    let file = machines.node("rep1").config_file.clone().unwrap();
    fs::write(file, "mqtt.max_subscriptions = 500\nbroker.threads = 8\n").unwrap();
    machines.follow("guides/live-configuration.md", |_| {});
}

#[test]
#[ignore = "needs the previous release in TEST_QUORATE_OLD_BINARY"]
fn upgrade() {
    let mut machines = Machines::start(Some(&previous_release()));
    machines.follow("guides/upgrade.md", |_| {});
    // The previous release can no longer read a core's data, nor take part as a replicant.
    for name in ["core3", "rep2"] {
        let node = machines.node(name);
        node.binary = Some(previous_release());
        restart(node);
    }
    machines.node("core3").wait_for_exit();
    machines.node("rep2").wait_for_log("upgrade");
}
