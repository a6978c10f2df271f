//! Compares the commit throughput of three cores (Raft members) in separate processes, connected by
//! QUIC with mutual TLS on loopback, with that of three cores in one process. Both clusters use
//! sled with real fsyncs and share the same disk and CPUs.
//!
//! The benchmark spawns its own executable for each child process. A child reads one command per
//! line from stdin, prints `done` after each, and exits when stdin closes.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout)]

#[path = "support/callers.rs"]
mod callers;

use std::io::{BufRead, BufReader, Lines, Write};
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use callers::{
    BenchCore, NODES, form_cluster, node_name, run_callers, run_core_callers, start_core,
    start_cores,
};
use futures::future::BoxFuture;
use quorate_model::cluster::member::Roles;
use quorate_model::ids::{ClusterId, Incarnation, NodeId, Timestamp};
use quorate_transport::{
    Caller, CertificateAuthority, Credentials, Environment, Hello, NodeKey, PROTOCOLS,
    PeerDirectory, PeerIdentity, Serve, Service, Subject, Transport, TransportConfig,
    TransportParts,
};
use tokio::runtime::Runtime;

const CLUSTER: ClusterId = ClusterId::new(1);
const ROUNDS: usize = 5;
/// Pairs of (concurrent callers, operations per round). A caller is a task that proposes writes.
const LOADS: [(usize, usize); 3] = [(1, 1_000), (64, 40_000), (1_024, 200_000)];
const SOCKET_BUFFER_BYTES: usize = 8 << 20;

/// The parent's handle to a child process.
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

    fn stop(self) {
        let Self {
            mut process,
            stdin,
            stdout: _,
        } = self;
        drop(stdin);
        assert!(process.wait().unwrap().success());
    }
}

fn start_children(dir: &Path) -> Vec<ChildProcess> {
    // The 1 is the CA's serial number.
    let ca = CertificateAuthority::generate(CLUSTER, 1, now()).unwrap();
    let mut children: Vec<ChildProcess> = NODES
        .map(|id| {
            let dir = dir.join(format!("process{id}"));
            write_credentials(id, &ca, &dir);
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

fn write_credentials(id: u64, ca: &CertificateAuthority, dir: &Path) {
    let key = NodeKey::generate().unwrap();
    let node = NodeId::new(id);
    let identity = PeerIdentity {
        roles: Roles::Core,
        subject: Subject::Node {
            cluster: CLUSTER,
            node,
        },
    };
    let certificate = ca.issue(&identity, &key.public(), now()).unwrap();
    std::fs::create_dir_all(dir).unwrap();
    std::fs::write(dir.join("key"), key.bytes()).unwrap();
    std::fs::write(dir.join("certificate"), &certificate).unwrap();
    std::fs::write(dir.join("authority"), ca.certificate()).unwrap();
}

fn now() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    Timestamp::new(u64::try_from(since_epoch.unwrap().as_millis()).unwrap())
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
    transport: Transport,
    /// Where the transport looks up the addresses of the other cores.
    directory: Arc<PeerDirectory>,
}

impl Worker {
    async fn start(id: u64, dir: &Path, socket: UdpSocket) -> Self {
        let core = Arc::<OnceLock<BenchCore>>::default();
        let directory = Arc::<PeerDirectory>::default();
        let handler = RaftHandler {
            core: Arc::clone(&core),
        };
        let transport = start_transport(id, dir, socket, &directory, handler);
        let link = transport.link(Service::Raft);
        let started_core = start_core(id, &dir.join("store"), link).await;
        let _ = core.set(started_core.clone());
        Self {
            id,
            core: started_core,
            transport,
            directory,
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
                    // An incarnation numbers the runs of a node. No core restarts here.
                    let incarnation = Incarnation::new(1);
                    self.directory.set_member(
                        NodeId::new(id),
                        node_name(id),
                        addresses,
                        incarnation,
                    );
                }
            }
            ["form"] => form_cluster(&self.core).await,
            ["run", callers, operations] => {
                let (callers, operations) = (callers.parse().unwrap(), operations.parse().unwrap());
                let core_index = usize::try_from(self.id - 1).unwrap();
                run_core_callers(&self.core, core_index, callers, operations).await;
            }
            _ => panic!("unknown command: {command}"),
        }
    }
}

fn start_transport(
    id: u64,
    dir: &Path,
    socket: UdpSocket,
    directory: &Arc<PeerDirectory>,
    handler: RaftHandler,
) -> Transport {
    let read = |name| std::fs::read(dir.join(name)).unwrap();
    let key = rustls_pki_types::PrivatePkcs8KeyDer::from(read("key"));
    let credentials = Credentials::new(
        vec![read("certificate").into()],
        key.into(),
        vec![read("authority").into()],
    );
    let socket_ref = socket2::SockRef::from(&socket);
    socket_ref
        .set_recv_buffer_size(SOCKET_BUFFER_BYTES)
        .unwrap();
    socket_ref
        .set_send_buffer_size(SOCKET_BUFFER_BYTES)
        .unwrap();
    let address = socket.local_addr().unwrap().to_string();
    // The real clock and resolver, with `id` as the seed for retry jitter.
    let environment = Environment::system(id);
    let parts = TransportParts {
        config: TransportConfig::default(),
        socket: environment.runtime.wrap_udp_socket(socket).unwrap(),
        environment,
        credentials: credentials.unwrap(),
        // How this node describes itself in handshakes.
        hello: Hello {
            protocols: PROTOCOLS,
            cluster: CLUSTER,
            node: NodeId::new(id),
            incarnation: Incarnation::new(1),
            name: node_name(id),
            roles: Roles::Core,
            addresses: vec![address],
            version: String::from("bench"),
        },
        directory: Arc::clone(directory),
        handler: Arc::new(handler),
        // Counts and logs refused connections.
        refusals: Arc::default(),
    };
    Transport::start(parts).unwrap()
}

/// Entry point of a child process: prints its UDP address, then executes commands from stdin.
fn child_main(id: u64, dir: &Path) {
    let runtime = new_runtime();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    println!("{}", socket.local_addr().unwrap());
    let worker = runtime.block_on(Worker::start(id, dir, socket));
    for command in std::io::stdin().lock().lines() {
        runtime.block_on(worker.execute(&command.unwrap()));
        println!("done");
    }
    runtime.block_on(async {
        worker.core.shutdown().await;
        worker.transport.shutdown(std::time::Duration::ZERO).await;
    });
}

fn new_runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap()
}

/// Runs each load on both clusters, and prints their median throughputs and the ratio.
fn compare(dir: &Path) {
    let mut children = start_children(dir);
    let runtime = new_runtime();
    let cores = runtime.block_on(start_cores(dir));
    for (callers, operations) in LOADS {
        let (mut multi_process, mut single_process) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            let start = Instant::now();
            for child in &mut children {
                child.send_command(&format!("run {callers} {operations}"));
            }
            children
                .iter_mut()
                .for_each(|child| assert_eq!(child.read_line(), "done"));
            multi_process.push(operations as f64 / start.elapsed().as_secs_f64());
            let start = Instant::now();
            runtime.block_on(run_callers(&cores, callers, operations));
            single_process.push(operations as f64 / start.elapsed().as_secs_f64());
        }
        let (multi_process, single_process) = (median(multi_process), median(single_process));
        println!(
            "{callers} callers: three processes {multi_process:.0}/s, one process {single_process:.0}/s, {:.2}",
            multi_process / single_process
        );
    }
    children.into_iter().for_each(ChildProcess::stop);
    for core in cores {
        runtime.block_on(core.shutdown());
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [mode, id, dir] = &arguments[..]
        && mode == "member"
    {
        return child_main(id.parse().unwrap(), &PathBuf::from(dir));
    }
    let dir = tempfile::tempdir().unwrap();
    compare(dir.path());
}
