//! Starts a broker under test as child processes that listen on free ports.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use quorate_mqtt::codec::encode;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;
use tempfile::TempDir;

use super::broker::{Broker, Kind, PORT_COUNT};
use super::pinning::spawn_pinned;
use crate::load::process::{ProcessSet, child_pids, kill};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CONNACK_ACCEPTED: [u8; 4] = [0x20, 2, 0, 0];

/// A running broker. Dropping it kills its processes and deletes its temporary directory.
#[derive(Debug)]
pub(super) struct BrokerProcess {
    children: Vec<Child>,
    pub(super) first_port: u16,
    dir: TempDir,
}

impl BrokerProcess {
    /// Starts `broker`, pinned to `cpu` if one is given, and waits until it accepts clients.
    pub(super) fn start(broker: &Broker, cpu: Option<usize>) -> Result<Self> {
        let mut running = Self {
            children: Vec::new(),
            first_port: free_ports()?,
            dir: tempfile::tempdir().context("cannot create a temporary directory")?,
        };
        let first_port = running.first_port;
        let dir = running.dir.path();
        let log = File::create(dir.join("log")).context("cannot create the broker's log file")?;
        for process in 0..broker.process_count() {
            let configuration = broker.configuration(first_port, dir, process);
            fs::write(Broker::config_file(dir, process), configuration)
                .context("cannot write the broker's configuration")?;
            let mut command = Command::new(&broker.program);
            command.args(broker.arguments(first_port, dir, process));
            command
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log.try_clone()?);
            running.children.push(spawn_pinned(&mut command, cpu)?);
        }
        running.wait_until_serving(broker)?;
        Ok(running)
    }

    /// Returns the processes to measure. `quorate dev` itself only supervises its nodes.
    pub(super) fn pids(&self, broker: &Broker) -> Vec<u32> {
        let pids = self.children.iter().map(Child::id);
        match broker.kind {
            Kind::QuorateCluster => pids.flat_map(child_pids).collect(),
            _ => pids.collect(),
        }
    }

    /// A cluster listens before it can serve, so this waits for a CONNACK.
    fn wait_until_serving(&mut self, broker: &Broker) -> Result<()> {
        let start = Instant::now();
        let [ports, [version_5_port, _]] =
            [false, true].map(|is_version_5| broker.client_ports(self.first_port, is_version_5));
        while !(ports
            .into_iter()
            .all(|port| accepts_client(port).unwrap_or(false))
            && TcpStream::connect(("127.0.0.1", version_5_port)).is_ok())
        {
            let mut children = self.children.iter_mut();
            let has_exited = children.any(|child| !matches!(child.try_wait(), Ok(None)));
            if has_exited || start.elapsed() > STARTUP_TIMEOUT {
                let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
                let last_lines: Vec<_> = log.lines().rev().take(3).collect();
                bail!("the broker did not start; its last output, newest first: {last_lines:?}");
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        // Ignore errors: a process may have exited already.
        for child in &mut self.children {
            for node in child_pids(child.id()) {
                // Wait, so that the node cannot write to the directory while it is being deleted.
                while kill(node).is_ok() && ProcessSet::new(vec![node]).resident_bytes().is_ok() {
                    std::thread::sleep(POLL_INTERVAL);
                }
            }
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn accepts_client(port: u16) -> io::Result<bool> {
    let connect = Connect {
        clean_start: true,
        // rumqttd rejects 0.
        keep_alive_s: 60,
        ..Connect::new(Version::V3_1_1, "probe")
    };
    let mut request = Vec::new();
    encode(Version::V3_1_1, &Packet::Connect(connect), &mut request);
    let mut socket = TcpStream::connect(("127.0.0.1", port))?;
    socket.set_read_timeout(Some(PROBE_TIMEOUT))?;
    socket.write_all(&request)?;
    let mut response = [0; 4];
    socket.read_exact(&mut response)?;
    Ok(response == CONNACK_ACCEPTED)
}

/// Returns the first of `PORT_COUNT` consecutive free ports. They lie below the ephemeral range,
/// which earlier runs leave full of connections in TIME_WAIT, and differ from run to run.
fn free_ports() -> Result<u16> {
    const FIRST_PORT: u16 = 24_000;
    static NEXT_RANGE: AtomicU16 = AtomicU16::new(0);
    let bind = |port: u16| TcpListener::bind(("127.0.0.1", port));
    let first = (0..1_000).find_map(|_| {
        let first = FIRST_PORT + NEXT_RANGE.fetch_add(1, Ordering::Relaxed) % 1_000 * PORT_COUNT;
        let mut ports = first..first + PORT_COUNT;
        ports.all(|port| bind(port).is_ok()).then_some(first)
    });
    first.context("cannot find free ports")
}
