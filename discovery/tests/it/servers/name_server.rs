//! A real name server on loopback, which has the zones `test` and `broken`.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_faults::ports::free_port;

const PATIENCE: Duration = Duration::from_secs(20);

pub(crate) struct NameServer {
    home: tempfile::TempDir,
    port: u16,
    serial: u32,
    child: Child,
}

impl NameServer {
    /// With these records of the zone `test`, as `core1 A 127.0.0.1`.
    pub(crate) fn start(records: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        let port = free_port();
        let dir = home.path().display().to_string();
        let config = format!(
            "options {{ directory \"{dir}\"; listen-on port {port} {{ 127.0.0.1; }}; \
             listen-on-v6 {{ none; }}; recursion no; pid-file none; session-keyfile none; \
             dnssec-validation no; minimal-responses yes; }};\n\
             controls {{ }};\n\
             zone \"test\" {{ type master; file \"{dir}/test.zone\"; }};\n\
             zone \"broken\" {{ type master; file \"{dir}/broken.zone\"; }};\n"
        );
        fs::write(home.path().join("named.conf"), config).unwrap();
        fs::write(home.path().join("broken.zone"), "this is no zone\n").unwrap();
        write_zone(&home.path().join("test.zone"), 1, records);
        let mut command = Command::new("named");
        command
            .arg("-f")
            .arg("-c")
            .arg(home.path().join("named.conf"));
        let log = fs::File::create(home.path().join("log")).unwrap();
        command.arg("-g").stdout(Stdio::null()).stderr(log);
        let server = Self {
            child: command.spawn().unwrap(),
            home,
            port,
            serial: 1,
        };
        server.wait_for("all zones loaded");
        server
    }

    pub(crate) fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.port))
    }

    /// Has other records from now on.
    pub(crate) fn change(&mut self, records: &str) {
        self.serial += 1;
        write_zone(&self.zone(), self.serial, records);
        let pid = rustix::process::Pid::from_raw(self.child.id() as i32).unwrap();
        rustix::process::kill_process(pid, rustix::process::Signal::HUP).unwrap();
        self.wait_for(&format!("zone test/IN: loaded serial {}", self.serial));
    }

    fn zone(&self) -> PathBuf {
        self.home.path().join("test.zone")
    }

    fn wait_for(&self, line: &str) {
        let end = Instant::now() + PATIENCE;
        let log = || fs::read_to_string(self.home.path().join("log")).unwrap();
        while !log().contains(line) {
            assert!(Instant::now() < end, "no {line:?} in\n{}", log());
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn write_zone(file: &PathBuf, serial: u32, records: &str) {
    let head =
        format!("$TTL 600\n@ SOA ns.test. host.test. {serial} 60 60 60 600\n@ NS ns.test.\n");
    fs::write(file, format!("{head}ns A 127.0.0.1\n{records}\n")).unwrap();
}

impl Drop for NameServer {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
