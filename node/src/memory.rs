//! Finds the node's memory limit and measures its memory use.
//!
//! The use is the process's anonymous resident memory: the kernel can reclaim the page cache
//! instead of killing the process. Under a cgroup v2 limit, socket buffers count too.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_broker::MemoryUsage;
use quorate_conf::MemoryLimit;

const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// The memory of which the automatic quotas are shares. Without a limit, it is the machine's.
pub(crate) fn for_quotas(setting: MemoryLimit) -> Option<u64> {
    let meter = MemoryMeter::new(setting).or_else(|| MemoryMeter::new(MemoryLimit::Auto));
    meter.map(|meter| meter.limit)
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MemoryMeter {
    pub(crate) limit: u64,
    /// The `memory.stat` file of the cgroup that sets the limit.
    cgroup_stat: Option<PathBuf>,
}

impl MemoryMeter {
    /// Returns `None` if there is no limit, or none can be found.
    pub(crate) fn new(setting: MemoryLimit) -> Option<Self> {
        let fixed = |limit| Self {
            limit,
            cgroup_stat: None,
        };
        match setting {
            MemoryLimit::Off => None,
            MemoryLimit::Size(size) => Some(fixed(size.bytes())),
            MemoryLimit::Auto => {
                let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
                let physical = read_field(Path::new("/proc/meminfo"), "MemTotal:");
                let physical = physical.map(|kilobytes| fixed(kilobytes * 1024));
                let limits = cgroup_limits(Path::new(CGROUP_ROOT), &cgroups);
                limits
                    .into_iter()
                    .chain(physical)
                    .min_by_key(|meter| meter.limit)
            }
        }
    }

    pub(crate) fn sample(&self) -> Option<MemoryUsage> {
        let anonymous = read_field(Path::new("/proc/self/status"), "RssAnon:")? * 1024;
        let stat = self.cgroup_stat.as_deref();
        let sockets = stat.and_then(|stat| read_field(stat, "sock"));
        Some(MemoryUsage {
            used: anonymous + sockets.unwrap_or(0),
            limit: self.limit,
        })
    }
}

/// The limits of the process's cgroups and their ancestors. `cgroups` is the content of
/// `/proc/self/cgroup`. A container may see its own cgroup at `root`, whatever path that names.
fn cgroup_limits(root: &Path, cgroups: &str) -> Vec<MemoryMeter> {
    let mut limits = Vec::new();
    for line in cgroups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else {
            continue;
        };
        let (mount, file) = if controllers.is_empty() {
            (root.to_owned(), "memory.max")
        } else if controllers.split(',').any(|name| name == "memory") {
            (root.join("memory"), "memory.limit_in_bytes")
        } else {
            continue;
        };
        for ancestor in Path::new(path.trim_start_matches('/')).ancestors() {
            let dir = mount.join(ancestor);
            let text = fs::read_to_string(dir.join(file)).unwrap_or_default();
            // Without a limit, version 2 has `max` here, and version 1 a huge number.
            if let Ok(limit) = text.trim().parse() {
                let cgroup_stat = controllers.is_empty().then(|| dir.join("memory.stat"));
                limits.push(MemoryMeter { limit, cgroup_stat });
            }
        }
    }
    limits
}

/// Reads the number that follows `name` at the start of a line.
fn read_field(file: &Path, name: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|word| *word == name)?;
        words.next()?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_found_in_an_ancestor_of_either_cgroup_version() {
        let root = tempfile::tempdir().unwrap();
        for (file, content) in [
            ("pod/container/memory.max", "max\n"),
            ("pod/memory.max", "512\n"),
            ("memory/memory.limit_in_bytes", "256\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, content).unwrap();
        }
        let limits = |cgroups: &str| -> Vec<u64> {
            let meters = cgroup_limits(root.path(), cgroups);
            meters.iter().map(|meter| meter.limit).collect()
        };
        assert_eq!(limits("0::/pod/container\n"), [512]);
        assert_eq!(limits("5:cpu:/pod\n4:memory:/docker/1f\n"), [256]);
        assert!(limits("0::/\n").is_empty());
    }

    #[test]
    fn default_limit_is_found_and_not_reached() {
        let usage = MemoryMeter::new(MemoryLimit::Auto)
            .unwrap()
            .sample()
            .unwrap();
        assert!(0 < usage.used && usage.used < usage.limit, "{usage:?}");
    }
}
