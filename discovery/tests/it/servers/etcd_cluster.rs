//! Real etcd servers on loopback.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_faults::ports::free_port;

const PATIENCE: Duration = Duration::from_secs(30);

pub(crate) struct EtcdCluster {
    members: Vec<Member>,
    /// For clients and servers alike.
    tls: Option<TlsFiles>,
    _home: tempfile::TempDir,
}

#[derive(Clone)]
pub(crate) struct TlsFiles {
    pub(crate) ca: PathBuf,
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    /// Whether clients have to show a certificate as well.
    pub(crate) asks_clients: bool,
}

struct Member {
    dir: PathBuf,
    client_port: u16,
    peer_port: u16,
    child: Option<Child>,
}

impl EtcdCluster {
    pub(crate) fn start(size: usize, tls: Option<TlsFiles>) -> Self {
        let home = tempfile::tempdir().unwrap();
        let member = |number| Member {
            dir: home.path().join(format!("m{number}")),
            client_port: free_port(),
            peer_port: free_port(),
            child: None,
        };
        let mut cluster = Self {
            members: (0..size).map(member).collect(),
            tls,
            _home: home,
        };
        cluster.start_all();
        cluster
    }

    pub(crate) fn urls(&self) -> Vec<String> {
        let members = 0..self.members.len();
        members.map(|at| self.url(at)).collect()
    }

    pub(crate) fn ports(&self) -> Vec<u16> {
        self.members
            .iter()
            .map(|member| member.client_port)
            .collect()
    }

    fn url(&self, at: usize) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{}", self.members[at].client_port)
    }

    /// Returns when they answer.
    pub(crate) fn start_all(&mut self) {
        for at in 0..self.members.len() {
            if self.members[at].child.is_none() {
                self.members[at].child = Some(self.command(at).spawn().unwrap());
            }
        }
        let end = Instant::now() + PATIENCE;
        while self.try_control(&["endpoint", "health"]).is_err() {
            assert!(Instant::now() < end, "etcd does not come up");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    pub(crate) fn kill(&mut self, at: usize) {
        if let Some(mut child) = self.members[at].child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    pub(crate) fn kill_all(&mut self) {
        (0..self.members.len()).for_each(|at| self.kill(at));
    }

    /// What `etcdctl` says.
    pub(crate) fn control(&self, arguments: &[&str]) -> String {
        self.try_control(arguments).unwrap()
    }

    fn try_control(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3");
        command.arg(format!("--endpoints={}", self.urls().join(",")));
        if let Some(tls) = &self.tls {
            command.arg(format!("--cacert={}", tls.ca.display()));
            if tls.asks_clients {
                command.arg(format!("--cert={}", tls.cert.display()));
                command.arg(format!("--key={}", tls.key.display()));
            }
        }
        let ended = command.args(arguments).output().unwrap();
        match ended.status.success() {
            true => Ok(String::from_utf8(ended.stdout).unwrap()),
            false => Err(String::from_utf8_lossy(&ended.stderr).into_owned()),
        }
    }

    fn command(&self, at: usize) -> Command {
        let member = &self.members[at];
        let peer = |at: usize| format!("http://127.0.0.1:{}", self.members[at].peer_port);
        let all = (0..self.members.len()).map(|at| format!("m{at}={}", peer(at)));
        let mut command = Command::new("etcd");
        // It refuses processors that it does not know, unless it is told otherwise.
        command.env("ETCD_UNSUPPORTED_ARCH", std::env::consts::ARCH);
        command.args(["--name", &format!("m{at}"), "--logger", "zap"]);
        command.args(["--data-dir", path(&member.dir)]);
        command.args(["--listen-client-urls", &self.url(at)]);
        command.args(["--advertise-client-urls", &self.url(at)]);
        command.args(["--listen-peer-urls", &peer(at)]);
        command.args(["--initial-advertise-peer-urls", &peer(at)]);
        command.args(["--initial-cluster", &all.collect::<Vec<_>>().join(",")]);
        if let Some(tls) = &self.tls {
            command.args(["--cert-file", path(&tls.cert)]);
            command.args(["--key-file", path(&tls.key)]);
            if tls.asks_clients {
                command.args(["--client-cert-auth", "--trusted-ca-file", path(&tls.ca)]);
            }
        }
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command
    }
}

fn path(path: &Path) -> &str {
    path.to_str().unwrap()
}

impl Drop for EtcdCluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}
