//! Benchmarks the commit throughput of three cores in separate processes, connected by QUIC with
//! mutual TLS on loopback. They use sled with real fsyncs and share one disk.
//!
//! The benchmark spawns its own executable for each child process. A child reads one command per
//! line from stdin, prints `done` after each, and exits when stdin closes.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout)]

#[path = "support/callers.rs"]
mod callers;
#[path = "support/quic_node.rs"]
mod quic_node;

use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use callers::{BenchCore, NODES, form_cluster, run_core_callers, start_core};
use futures::future::BoxFuture;
use quorate_benches::statistics::median;
use quorate_model::ids::{ClusterId, Incarnation, NodeId};
use quorate_test_support::transport::{Node, new_ca, node_name};
use quorate_transport::{Caller, CertificateAuthority, Serve, Service};
use tokio::runtime::Runtime;

const ROUNDS: usize = 5;
/// Pairs of (concurrent callers, operations per round). A caller is a task that proposes writes.
const LOADS: [(usize, usize); 3] = [(1, 1_000), (64, 40_000), (1_024, 200_000)];

struct ChildProcess {
    process: Child,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl ChildProcess {
    fn spawn(id: u64, dir: &Path) -> Self {
        let mut process = Command::new(std::env::current_exe().unwrap())
            .args([Path::new("member"), Path::new(&id.to_string()), dir])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        Self {
            stdin: process.stdin.take().unwrap(),
            stdout: BufReader::new(process.stdout.take().unwrap()).lines(),
            process,
        }
    }

    fn send_command(&mut self, line: &str) {
        writeln!(self.stdin, "{line}").unwrap();
    }

    fn read_line(&mut self) -> String {
        self.stdout
            .next()
            .expect("the child process exited unexpectedly")
            .unwrap()
    }

    fn stop(mut self) {
        drop(self.stdin);
        assert!(self.process.wait().unwrap().success());
    }
}

fn start_children(dir: &Path) -> Vec<ChildProcess> {
    let ca = new_ca(1);
    let mut children: Vec<ChildProcess> = NODES
        .map(|id| {
            let dir = dir.join(format!("process{id}"));
            std::fs::create_dir_all(&dir).unwrap();
            std::fs::write(dir.join("ca"), ca.certificate()).unwrap();
            std::fs::write(dir.join("ca-key"), ca.key_bytes()).unwrap();
            ChildProcess::spawn(id, &dir)
        })
        .into();
    let addresses: Vec<String> = children.iter_mut().map(ChildProcess::read_line).collect();
    for child in &mut children {
        child.send_command(&format!("peers {}", addresses.join(" ")));
        assert_eq!(child.read_line(), "done");
    }
    children[0].send_command("form");
    assert_eq!(children[0].read_line(), "done");
    children
}

/// Passes incoming Raft RPCs to the core. Responds with an empty body until the core has started.
struct RaftHandler {
    core: Arc<OnceLock<BenchCore>>,
}

impl Serve for RaftHandler {
    fn serve(&self, caller: Caller, _: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        let core = Arc::clone(&self.core);
        Box::pin(async move {
            match (caller, core.get()) {
                (Caller::Node(peer), Some(core)) => core.handle(peer.node, request).await,
                _ => Bytes::new(),
            }
        })
    }
}

/// The core and transport that run inside a child process.
struct Worker {
    id: u64,
    core: BenchCore,
    node: Node,
}

impl Worker {
    async fn start(id: u64, dir: &Path) -> Self {
        let read = |name: &str| std::fs::read(dir.join(name)).unwrap();
        let ca = CertificateAuthority::restore(ClusterId::new(1), 1, read("ca"), &read("ca-key"));
        let core = Arc::<OnceLock<BenchCore>>::default();
        let handler = RaftHandler {
            core: Arc::clone(&core),
        };
        let node = quic_node::start(id, &ca.unwrap(), Arc::new(handler));
        let link = node.transport.link(Service::Raft);
        let started_core = start_core(id, &dir.join("store"), link).await;
        let _ = core.set(started_core.clone());
        Self {
            id,
            core: started_core,
            node,
        }
    }

    /// Executes one command from the parent:
    ///
    /// - `peers ADDRESS...` sets the addresses of all three cores.
    /// - `form` creates the Raft cluster.
    /// - `run CALLERS OPERATIONS` runs this core's third of a load.
    async fn execute(&self, command: &str) {
        let words: Vec<&str> = command.split_whitespace().collect();
        match words[..] {
            ["peers", ref addresses @ ..] => {
                for (id, address) in NODES.into_iter().zip(addresses) {
                    let addresses = vec![(*address).to_owned()];
                    let incarnation = Incarnation::new(1);
                    self.node.directory.set_member(
                        NodeId::new(id),
                        node_name(id),
                        addresses,
                        incarnation,
                    );
                }
            }
            ["form"] => form_cluster(&self.core).await,
            ["run", callers, operations] => {
                let callers = callers.parse().unwrap();
                let operations = operations.parse().unwrap();
                let core_index = usize::try_from(self.id - 1).unwrap();
                run_core_callers(&self.core, core_index, callers, operations).await;
            }
            _ => panic!("unknown command: {command}"),
        }
    }
}

/// Entry point of a child process: prints its UDP address, then executes commands from stdin.
fn child_main(id: u64, dir: &Path) {
    let runtime = Runtime::new().unwrap();
    let worker = runtime.block_on(Worker::start(id, dir));
    println!("{}", worker.node.address);
    for command in std::io::stdin().lock().lines() {
        runtime.block_on(worker.execute(&command.unwrap()));
        println!("done");
    }
    runtime.block_on(worker.core.shutdown());
    runtime.block_on(async { worker.node.transport.shutdown(Duration::ZERO).await });
}

/// Runs each load and prints its median throughput.
fn run_loads(dir: &Path) {
    let mut children = start_children(dir);
    for (callers, operations) in LOADS {
        let mut rates = Vec::new();
        for _ in 0..ROUNDS {
            let start = Instant::now();
            for child in &mut children {
                child.send_command(&format!("run {callers} {operations}"));
            }
            for child in &mut children {
                assert_eq!(child.read_line(), "done");
            }
            rates.push(operations as f64 / start.elapsed().as_secs_f64());
        }
        println!("{callers} callers: {:.0}/s", median(&rates));
    }
    children.into_iter().for_each(ChildProcess::stop);
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [mode, id, dir] = &arguments[..]
        && mode == "member"
    {
        return child_main(id.parse().unwrap(), Path::new(dir));
    }
    let dir = tempfile::tempdir().unwrap();
    run_loads(dir.path());
}
