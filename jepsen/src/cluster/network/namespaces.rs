//! Kernel network backend: each node runs in its own network namespace, and the harness's namespace
//! routes between them. Faults are nftables rules that drop packets.
//!
//! ```text
//! core1: eth0 10.77.1.2 ── 10.77.1.1 veth1 ┐
//! core2: eth0 10.77.2.2 ── 10.77.2.1 veth2 ┴ forwarded, unless a rule drops it
//! ```
//!
//! The harness itself runs in private namespaces, so the kernel removes all of this when the last
//! process of the run exits, even after a crash.

use std::io::Write;
use std::net::IpAddr;
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use super::{Link, PacketCounts};
use crate::cluster::layout::Layout;
use crate::plan::fault::LinkFaults;

pub(crate) struct Namespaces {
    node_ips: Vec<IpAddr>,
}

impl Namespaces {
    pub(super) fn create(layout: &Layout) -> anyhow::Result<Self> {
        // `ip netns` stores namespace names under `/run`; mount a private one to leave the host's
        // untouched.
        run("mount", &["-t", "tmpfs", "tmpfs", "/run"])?;
        run("ip", &["link", "set", "lo", "up"])?;
        for node in 0..layout.node_count() {
            let name = layout.name(node);
            let node_ip = layout.ip(node);
            let veth = format!("veth{}", node + 1);
            let gateway = layout.gateway_ip(node);
            let ip = |args: &str| run("ip", &args.split(' ').collect::<Vec<_>>());
            ip(&format!("netns add {name}"))?;
            ip(&format!(
                "link add {veth} type veth peer name eth0 netns {name}"
            ))?;
            ip(&format!("addr add {gateway}/24 dev {veth}"))?;
            ip(&format!("link set {veth} up"))?;
            ip(&format!("-n {name} addr add {node_ip}/24 dev eth0"))?;
            ip(&format!("-n {name} link set eth0 up"))?;
            ip(&format!("-n {name} link set lo up"))?;
            ip(&format!("-n {name} route add default via {gateway}"))?;
        }
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")
            .context("cannot enable IP forwarding")?;
        let node_ips = (0..layout.node_count()).map(|node| layout.ip(node).into());
        let namespaces = Self {
            node_ips: node_ips.collect(),
        };
        namespaces.set_faults(&[])?;
        Ok(namespaces)
    }

    /// Replaces all rules atomically. The packet counters keep their values.
    pub(super) fn set_faults(&self, links: &[(Link, LinkFaults)]) -> anyhow::Result<()> {
        let mut rules = String::from(
            "add table inet jepsen\n\
             add counter inet jepsen lost\n\
             add counter inet jepsen passed\n\
             add chain inet jepsen faults { type filter hook forward priority 0; }\n\
             flush chain inet jepsen faults\n",
        );
        for ((from, to), faults) in links {
            let from = self.node_ips[*from];
            let to = self.node_ips[*to];
            let loss_condition = if faults.is_blocked {
                String::new()
            } else {
                format!("numgen random mod 1000 < {} ", faults.loss_permille)
            };
            rules += &format!(
                "add rule inet jepsen faults ip saddr {from} ip daddr {to} {loss_condition}counter name lost drop\n"
            );
        }
        rules += "add rule inet jepsen faults counter name passed\n";
        let mut nft = Command::new("nft")
            .args(["-f", "-"])
            .stdin(Stdio::piped())
            .spawn()?;
        let mut input = nft.stdin.take().context("nft has no stdin")?;
        input.write_all(rules.as_bytes())?;
        drop(input);
        ensure!(nft.wait()?.success(), "nft rejected the rules");
        Ok(())
    }

    pub(super) fn packet_counts(&self) -> anyhow::Result<PacketCounts> {
        let listing = Command::new("nft")
            .args(["-j", "list", "counters"])
            .output()?;
        let listing: Value =
            serde_json::from_slice(&listing.stdout).context("cannot parse nft output")?;
        let count = |name: &str| {
            let counters = listing["nftables"].as_array().into_iter().flatten();
            let mut counters = counters.map(|item| &item["counter"]);
            let counter = counters.find(|counter| counter["name"] == name);
            counter.and_then(|counter| counter["packets"].as_u64())
        };
        match (count("passed"), count("lost")) {
            (Some(forwarded), Some(dropped)) => Ok(PacketCounts {
                forwarded,
                dropped,
                ..PacketCounts::default()
            }),
            _ => bail!("the packet counters are missing from the nft output"),
        }
    }
}

fn run(program: &str, args: &[&str]) -> anyhow::Result<()> {
    let output = Command::new(program).args(args).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let joined_args = args.join(" ");
    ensure!(
        output.status.success(),
        "`{program} {joined_args}` failed: {}",
        stderr.trim()
    );
    Ok(())
}
