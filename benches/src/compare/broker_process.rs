//! Starts a broker under test as a child process, pinned to one CPU and listening on free ports.

use std::fs::{self, File};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tempfile::TempDir;

use super::broker::{Broker, Ports};
use super::pinning::with_cpu_affinity;

const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A running broker. Dropping it kills the process and deletes its temporary directory.
#[derive(Debug)]
pub(super) struct BrokerProcess {
    child: Child,
    pub(super) ports: Ports,
    dir: TempDir,
}

impl BrokerProcess {
    /// Starts `broker` pinned to `cpu` and waits until it accepts connections.
    pub(super) fn start(broker: &Broker, cpu: usize) -> Result<Self> {
        let dir = tempfile::tempdir().context("cannot create a temporary directory")?;
        let ports = Ports {
            mqtt_3: free_port()?,
            mqtt_5: free_port()?,
        };
        let configuration = broker.configuration(ports, dir.path());
        fs::write(Broker::config_file(dir.path()), configuration)
            .context("cannot write the broker's configuration")?;
        let log =
            File::create(dir.path().join("log")).context("cannot create the broker's log file")?;
        let stdout = log.try_clone().context("cannot share the log file")?;
        let mut command = Command::new(&broker.program);
        command.args(broker.arguments(dir.path()));
        command.stdin(Stdio::null()).stdout(stdout).stderr(log);
        let child = with_cpu_affinity(cpu, || command.spawn())?
            .with_context(|| format!("cannot start {}", broker.program.display()))?;
        let mut broker_process = Self { child, ports, dir };
        broker_process.wait_until_listening(broker)?;
        Ok(broker_process)
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    fn wait_until_listening(&mut self, broker: &Broker) -> Result<()> {
        let start = Instant::now();
        let ports = [false, true].map(|is_version_5| broker.port(self.ports, is_version_5));
        let is_listening = |port: u16| TcpStream::connect(("127.0.0.1", port)).is_ok();
        while !ports.into_iter().all(is_listening) {
            let exit_status = self.child.try_wait().context("cannot poll the broker")?;
            if exit_status.is_some() || start.elapsed() > STARTUP_TIMEOUT {
                let log = fs::read_to_string(self.dir.path().join("log"));
                let log = log.unwrap_or_default();
                let name = broker.name();
                bail!("{name} did not start listening; its output:\n{log}");
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn free_port() -> Result<u16> {
    let address = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    Ok(address.context("cannot find a free port")?.port())
}
