//! Runs a real BIND name server on loopback for discovery tests. It serves the zone `test`; the
//! zone `broken` has an invalid zone file, so queries for it fail.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;

use crate::command::signal;
use crate::ports::free_port;
use crate::wait::wait_until;

pub struct NameServer {
    temp_dir: tempfile::TempDir,
    port: u16,
    /// The zone's SOA serial number, incremented on each change.
    serial: u32,
    child: Child,
}

impl NameServer {
    /// Starts the server with `records` in the zone `test`, such as `core1 A 127.0.0.1`.
    pub fn start(records: &str) -> Self {
        let temp_dir = tempfile::tempdir().unwrap();
        let port = free_port();
        let dir = temp_dir.path().display().to_string();
        let config = format!(
            "options {{ directory \"{dir}\"; listen-on port {port} {{ 127.0.0.1; }}; \
             listen-on-v6 {{ none; }}; recursion no; pid-file none; session-keyfile none; \
             dnssec-validation no; minimal-responses yes; }};\n\
             controls {{ }};\n\
             zone \"test\" {{ type master; file \"{dir}/test.zone\"; }};\n\
             zone \"broken\" {{ type master; file \"{dir}/broken.zone\"; }};\n"
        );
        fs::write(temp_dir.path().join("named.conf"), config).unwrap();
        // Any text that is not a valid zone file will do.
        fs::write(temp_dir.path().join("broken.zone"), "this is no zone\n").unwrap();
        write_zone(&temp_dir.path().join("test.zone"), 1, records);
        // `-f` keeps BIND in the foreground, `-c` names its configuration file, and `-g` (below)
        // sends its log to stderr.
        let mut command = Command::new("named");
        command
            .arg("-f")
            .arg("-c")
            .arg(temp_dir.path().join("named.conf"));
        let log = fs::File::create(temp_dir.path().join("log")).unwrap();
        command.arg("-g").stdout(Stdio::null()).stderr(log);
        let server = Self {
            child: command.spawn().unwrap(),
            temp_dir,
            port,
            serial: 1,
        };
        server.wait_for_log("all zones loaded");
        server
    }

    pub fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.port))
    }

    /// Replaces the records of the zone `test` and waits until the server has reloaded it.
    pub fn set_records(&mut self, records: &str) {
        self.serial += 1;
        write_zone(&self.zone_path(), self.serial, records);
        signal(self.child.id(), Signal::HUP);
        self.wait_for_log(&format!("zone test/IN: loaded serial {}", self.serial));
    }

    fn zone_path(&self) -> PathBuf {
        self.temp_dir.path().join("test.zone")
    }

    fn wait_for_log(&self, line: &str) {
        wait_until(&format!("BIND logs {line:?}"), || {
            let log = fs::read_to_string(self.temp_dir.path().join("log")).unwrap();
            log.contains(line).then_some(()).ok_or(log)
        });
    }
}

fn write_zone(file: &PathBuf, serial: u32, records: &str) {
    let header =
        format!("$TTL 600\n@ SOA ns.test. host.test. {serial} 60 60 60 600\n@ NS ns.test.\n");
    fs::write(file, format!("{header}ns A 127.0.0.1\n{records}\n")).unwrap();
}

impl Drop for NameServer {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
