//! A simulated LAN for multicast tests: one Linux network namespace per host, joined by a bridge.
//! Needs root and iproute2. The namespaces are deleted on drop.

use std::process::Command;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

pub(crate) struct Lan {
    /// Makes the namespace names unique to this process and LAN.
    prefix: String,
    pub(crate) hosts: Vec<Host>,
}

#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) namespace: String,
    pub(crate) address: String,
}

impl Lan {
    pub(crate) fn new(host_count: usize) -> Self {
        static NEXT_LAN_NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NEXT_LAN_NUMBER.fetch_add(1, Relaxed);
        let prefix = format!("q{}n{number}", std::process::id());
        let mut lan = Self {
            prefix,
            hosts: Vec::new(),
        };
        let switch = lan.switch_namespace();
        run_ip(&format!("netns add {switch}"));
        // With multicast snooping off, the bridge forwards multicast packets to every host.
        run_ip(&format!(
            "-n {switch} link add lan type bridge mcast_snooping 0"
        ));
        run_ip(&format!("-n {switch} link set lan up"));
        for number in 1..=host_count {
            let namespace = lan.host_namespace(number);
            let address = format!("10.99.0.{number}");
            run_ip(&format!("netns add {namespace}"));
            run_ip(&format!(
                "-n {switch} link add to{number} type veth peer name eth0 netns {namespace}"
            ));
            run_ip(&format!("-n {switch} link set to{number} master lan up"));
            run_ip(&format!("-n {namespace} addr add {address}/24 dev eth0"));
            run_ip(&format!("-n {namespace} link set lo up"));
            run_ip(&format!("-n {namespace} link set eth0 up"));
            run_ip(&format!("-n {namespace} route add default dev eth0"));
            lan.hosts.push(Host { namespace, address });
        }
        lan
    }

    /// The name of the namespace that holds the bridge.
    fn switch_namespace(&self) -> String {
        format!("{}s", self.prefix)
    }

    fn host_namespace(&self, number: usize) -> String {
        format!("{}h{number}", self.prefix)
    }
}

fn run_ip(arguments: &str) {
    let output = Command::new("ip")
        .args(arguments.split(' '))
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "ip {arguments}: {stderr}");
}

impl Drop for Lan {
    fn drop(&mut self) {
        let hosts = self.hosts.iter().map(|host| host.namespace.clone());
        for namespace in hosts.chain([self.switch_namespace()]) {
            let delete_args = ["netns", "delete", &namespace];
            // Ignore errors: setup may have failed before creating this namespace.
            let _ = Command::new("ip").args(delete_args).output();
        }
    }
}
