//! Hosts on one network, each a namespace of the kernel's own. They are gone with the test.

use std::process::Command;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

pub(crate) struct Lan {
    prefix: String,
    pub(crate) hosts: Vec<Host>,
}

#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) namespace: String,
    pub(crate) address: String,
}

impl Lan {
    pub(crate) fn new(size: usize) -> Self {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let number = MADE.fetch_add(1, Relaxed);
        let prefix = format!("q{}n{number}", std::process::id());
        let mut lan = Self {
            prefix,
            hosts: Vec::new(),
        };
        let switch = lan.switch();
        ip(&format!("netns add {switch}"));
        ip(&format!(
            "-n {switch} link add lan type bridge mcast_snooping 0"
        ));
        ip(&format!("-n {switch} link set lan up"));
        for number in 1..=size {
            let (namespace, address) = (lan.namespace(number), format!("10.99.0.{number}"));
            ip(&format!("netns add {namespace}"));
            ip(&format!(
                "-n {switch} link add to{number} type veth peer name eth0 netns {namespace}"
            ));
            ip(&format!("-n {switch} link set to{number} master lan up"));
            ip(&format!("-n {namespace} addr add {address}/24 dev eth0"));
            ip(&format!("-n {namespace} link set lo up"));
            ip(&format!("-n {namespace} link set eth0 up"));
            ip(&format!("-n {namespace} route add default dev eth0"));
            lan.hosts.push(Host { namespace, address });
        }
        lan
    }

    fn switch(&self) -> String {
        format!("{}s", self.prefix)
    }

    fn namespace(&self, number: usize) -> String {
        format!("{}h{number}", self.prefix)
    }
}

fn ip(words: &str) {
    let ended = Command::new("ip").args(words.split(' ')).output().unwrap();
    let complaint = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success(), "ip {words}: {complaint}");
}

impl Drop for Lan {
    fn drop(&mut self) {
        let hosts = self.hosts.iter().map(|host| host.namespace.clone());
        for namespace in hosts.chain([self.switch()]) {
            let delete = ["netns", "delete", &namespace];
            // What was not made cannot be deleted.
            let _ = Command::new("ip").args(delete).output();
        }
    }
}
