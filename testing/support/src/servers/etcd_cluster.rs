//! Runs a cluster of real etcd processes on loopback for discovery tests.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::ca::TestCa;
use crate::ports::free_port;
use crate::wait::wait_until;

pub struct EtcdCluster {
    members: Vec<Member>,
    /// Used both by the servers and by `etcdctl`.
    tls: Option<TlsFiles>,
    _dir: tempfile::TempDir,
}

#[derive(Clone)]
pub struct TlsFiles {
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
    /// Whether clients must present a certificate.
    pub requires_client_cert: bool,
}

struct Member {
    dir: PathBuf,
    client_port: u16,
    peer_port: u16,
    child: Option<Child>,
}

impl EtcdCluster {
    pub fn start(size: usize, tls: Option<TlsFiles>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let member = |number| Member {
            dir: dir.path().join(format!("m{number}")),
            client_port: free_port(),
            peer_port: free_port(),
            child: None,
        };
        let mut cluster = Self {
            members: (0..size).map(member).collect(),
            tls,
            _dir: dir,
        };
        cluster.start_all();
        cluster
    }

    /// Starts a single server that presents the server certificate of `test_ca`.
    pub fn start_with_tls(test_ca: &TestCa, requires_client_cert: bool) -> Self {
        let [ca, cert, key] = test_ca.files();
        let tls = TlsFiles {
            ca,
            cert,
            key,
            requires_client_cert,
        };
        Self::start(1, Some(tls))
    }

    pub fn urls(&self) -> Vec<String> {
        let members = 0..self.members.len();
        members.map(|index| self.url(index)).collect()
    }

    pub fn ports(&self) -> Vec<u16> {
        self.members
            .iter()
            .map(|member| member.client_port)
            .collect()
    }

    fn url(&self, index: usize) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{}", self.members[index].client_port)
    }

    /// Starts every member that is not running and waits until all are healthy.
    pub fn start_all(&mut self) {
        for index in 0..self.members.len() {
            if self.members[index].child.is_none() {
                self.members[index].child = Some(self.member_command(index).spawn().unwrap());
            }
        }
        wait_until("etcd is healthy", || {
            self.try_etcdctl(&["endpoint", "health"])
        });
    }

    pub fn kill(&mut self, index: usize) {
        if let Some(mut child) = self.members[index].child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    pub fn kill_all(&mut self) {
        (0..self.members.len()).for_each(|index| self.kill(index));
    }

    /// Runs `etcdctl` and returns its standard output.
    pub fn etcdctl(&self, arguments: &[&str]) -> String {
        self.try_etcdctl(arguments).unwrap()
    }

    fn try_etcdctl(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3");
        command.arg(format!("--endpoints={}", self.urls().join(",")));
        if let Some(tls) = &self.tls {
            command.arg(format!("--cacert={}", tls.ca.display()));
            if tls.requires_client_cert {
                command.arg(format!("--cert={}", tls.cert.display()));
                command.arg(format!("--key={}", tls.key.display()));
            }
        }
        let output = command.args(arguments).output().unwrap();
        if output.status.success() {
            Ok(String::from_utf8(output.stdout).unwrap())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }

    fn member_command(&self, index: usize) -> Command {
        let member = &self.members[index];
        let peer_url = |index: usize| format!("http://127.0.0.1:{}", self.members[index].peer_port);
        let initial_cluster =
            (0..self.members.len()).map(|index| format!("m{index}={}", peer_url(index)));
        let mut command = Command::new("etcd");
        // etcd refuses to start on an unsupported CPU architecture unless this is set.
        command.env("ETCD_UNSUPPORTED_ARCH", std::env::consts::ARCH);
        command.args(["--name", &format!("m{index}"), "--logger", "zap"]);
        command.args(["--data-dir", path_str(&member.dir)]);
        command.args(["--listen-client-urls", &self.url(index)]);
        command.args(["--advertise-client-urls", &self.url(index)]);
        command.args(["--listen-peer-urls", &peer_url(index)]);
        command.args(["--initial-advertise-peer-urls", &peer_url(index)]);
        command.args([
            "--initial-cluster",
            &initial_cluster.collect::<Vec<_>>().join(","),
        ]);
        if let Some(tls) = &self.tls {
            command.args(["--cert-file", path_str(&tls.cert)]);
            command.args(["--key-file", path_str(&tls.key)]);
            if tls.requires_client_cert {
                command.args(["--client-cert-auth", "--trusted-ca-file", path_str(&tls.ca)]);
            }
        }
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command
    }
}

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

impl Drop for EtcdCluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}
