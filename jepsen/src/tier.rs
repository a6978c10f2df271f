//! Tiers: the levels of isolation at which the harness can run a cluster. Higher tiers need more
//! privileges and inject more realistic faults.
//!
//! This module checks each tier's requirements and re-executes the harness in the namespaces that
//! the tier needs.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, bail};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::console;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Tier {
    /// The highest tier that this machine supports
    Auto,
    /// Plain processes connected through UDP relays. Needs no privileges
    Process,
    /// A network namespace for each node, inside a user namespace. Does not need root
    Userns,
    /// Network namespaces, plus loop devices that can fill up or lose power. Needs root
    Root,
}

/// Environment variable that holds the tier's name once the harness has re-executed itself in new
/// namespaces.
const ACTIVE_TIER_ENV: &str = "JEPSEN_INSIDE";

/// A prerequisite of a tier.
struct Requirement {
    description: &'static str,
    /// A shell command that succeeds if the requirement is met.
    probe: &'static str,
    remedy: &'static str,
}

const C_COMPILER: Requirement = Requirement {
    description: "a C compiler, for disk and clock faults",
    probe: "cc --version",
    remedy: "install gcc or clang, which the build also needs",
};
const IPROUTE2: Requirement = Requirement {
    description: "ip, to set up network namespaces",
    probe: "ip -V",
    remedy: "install iproute2",
};
const NFTABLES: Requirement = Requirement {
    description: "nft, to drop packets",
    probe: "nft --version",
    remedy: "install nftables",
};

/// Arguments for `unshare` that exercise every kernel feature needed by the namespace network.
macro_rules! namespaces {
    () => {
        "--net --mount sh -c 'mount -t tmpfs tmpfs /run && ip netns add a \
         && echo 1 >/proc/sys/net/ipv4/ip_forward && nft add table inet a \
         && nft add chain inet a b && nft add rule inet a b numgen random mod 10 lt 1 drop'"
    };
}

impl Tier {
    const ALL: [Self; 3] = [Self::Process, Self::Userns, Self::Root];

    fn requirements(self) -> Vec<Requirement> {
        match self {
            Self::Auto | Self::Process => vec![C_COMPILER],
            Self::Userns => vec![
                C_COMPILER,
                IPROUTE2,
                NFTABLES,
                Requirement {
                    description: "user namespaces with nested network and mount namespaces",
                    probe: concat!("unshare --user --map-root-user ", namespaces!()),
                    remedy: "set the sysctl user.max_user_namespaces above 0 and, on Ubuntu, \
                             kernel.apparmor_restrict_unprivileged_userns=0",
                },
            ],
            Self::Root => vec![
                C_COMPILER,
                IPROUTE2,
                NFTABLES,
                Requirement {
                    description: "root, to mount loop devices",
                    probe: "test $(id -u) = 0 || { echo not running as root >&2; false; }",
                    remedy: "run the same command with sudo",
                },
                Requirement {
                    description: "loop devices with ext4",
                    probe: "mkfs.ext4 -V && losetup --find",
                    remedy: "install e2fsprogs; a container may have to be privileged",
                },
                Requirement {
                    description: "namespaces",
                    probe: concat!("unshare ", namespaces!()),
                    remedy: "a container may have to be privileged",
                },
            ],
        }
    }

    /// Returns each requirement that this machine does not meet, with the reason.
    fn unmet_requirements(self) -> Vec<(Requirement, String)> {
        let requirements = self.requirements().into_iter();
        requirements
            .filter_map(|requirement| {
                let reason = requirement.failure_reason()?;
                Some((requirement, reason))
            })
            .collect()
    }

    /// Resolves `Auto` to the highest available tier. Fails if the tier's requirements are not met.
    fn resolve(self) -> anyhow::Result<Self> {
        if self == Self::Auto {
            let is_available = |tier: &Self| tier.unmet_requirements().is_empty();
            let highest = Self::ALL.into_iter().rfind(is_available);
            return highest.map_or_else(|| Self::Process.resolve(), Ok);
        }
        match self.unmet_requirements().first() {
            Some((requirement, reason)) => {
                bail!(
                    "this tier needs {}: {reason}; {}",
                    requirement.description,
                    requirement.remedy
                )
            }
            None => Ok(self),
        }
    }

    /// Resolves the tier and, if it needs namespaces, re-executes the harness inside them. In that
    /// case only the new process returns from this call. The kernel removes the namespaces when the
    /// last process of the run exits. `arguments` is the command line, including the program name.
    pub(crate) fn enter(self, arguments: &[OsString]) -> anyhow::Result<Self> {
        if let Some(tier_name) = std::env::var_os(ACTIVE_TIER_ENV) {
            let tier_name = tier_name.to_string_lossy();
            return Self::from_str(&tier_name, false).map_err(anyhow::Error::msg);
        }
        let tier = self.resolve()?;
        let flags: &[&str] = match tier {
            Self::Auto | Self::Process => return Ok(tier),
            Self::Userns => &["--user", "--map-root-user", "--net", "--mount"],
            Self::Root => &["--net", "--mount"],
        };
        let mut unshare = Command::new("unshare");
        unshare.args(flags).arg("--").arg(std::env::current_exe()?);
        unshare
            .args(&arguments[1..])
            .env(ACTIVE_TIER_ENV, tier.name());
        Err(unshare.exec()).context("cannot run unshare")
    }

    pub(crate) fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

impl Requirement {
    /// Runs the probe. If it fails, returns the last line of its error output.
    fn failure_reason(&self) -> Option<String> {
        let output = Command::new("sh").args(["-c", self.probe]).output();
        match output {
            Ok(output) if output.status.success() => None,
            Ok(output) => {
                let stderr = String::from_utf8_lossy(&output.stderr);
                let last_line = stderr.lines().last().unwrap_or("the probe command failed");
                Some(last_line.trim().to_owned())
            }
            Err(error) => Some(error.to_string()),
        }
    }
}

/// Prints which tiers are available and what the others lack. Returns whether any is available.
pub(crate) fn print_availability() -> bool {
    let mut any_available = false;
    for tier in Tier::ALL {
        let unmet = tier.unmet_requirements();
        any_available |= unmet.is_empty();
        let state = if unmet.is_empty() {
            "available"
        } else {
            "unavailable"
        };
        console::print_out(format_args!("{:<8} {state}", tier.name()));
        for (requirement, reason) in unmet {
            console::print_out(format_args!(
                "         needs {}: {reason}",
                requirement.description
            ));
            console::print_out(format_args!("         -> {}", requirement.remedy));
        }
    }
    any_available
}
