"""Checks that memory, file descriptors and disk use stay flat in a long run."""

import os
import re
from contextlib import suppress
from pathlib import Path

# A shorter run is still warming up in its first half.
MIN_JUDGED_MINUTES = 30
ALLOWED_GROWTH = 1.1
# Growth below these amounts is noise. The object shard grows by whole segments of tens of MB.
SLACK = {"memory MB": 10, "descriptors": 50, "metadata MB": 20, "messages MB": 20, "objects MB": 70}
# Three cores have one session shard, and the object shard follows it.
OBJECT_SHARD = "1"


def sockets_at(port):
    """The number of TCP sockets with this local port that are established or listening."""
    return len(re.findall(rf": \w+:{port:04X} \S+ (?:01|0A) ", Path("/proc/net/tcp").read_text()))


def disk_series(path):
    if f"/messages/{OBJECT_SHARD}/" in str(path):
        return "objects MB"
    return "messages MB" if "messages" in path.parts else "metadata MB"


def measure(nodes, spared):
    """A restart would hide a leak, so only the process of the `spared` node is measured."""
    process = Path("/proc", str(spared.pid))
    kilobytes = re.search(r"VmRSS:\s*(\d+)", (process / "status").read_text()).group(1)
    # The clients move between the nodes, so their sockets are left out.
    descriptors = len(os.listdir(process / "fd")) - sockets_at(spared.mqtt_port)
    sample = {
        (spared.name, "memory MB"): int(kilobytes) / 1e3,
        (spared.name, "descriptors"): descriptors,
    }
    for node in nodes:
        sizes = {"metadata MB": 0, "messages MB": 0, "objects MB": 0}
        for path in node.directory.rglob("*"):
            with suppress(FileNotFoundError):
                sizes[disk_series(path)] += path.stat().st_blocks * 512 / 1e6
        sample |= {(node.name, series): size for series, size in sizes.items()}
    return sample


def peaks(samples):
    """By node and series, the peak in the first half of the samples and in their last third."""
    early = samples[: max(1, len(samples) // 2)]
    late = samples[len(samples) * 2 // 3 :]
    return {
        key: (max(sample[key] for sample in early), max(sample[key] for sample in late))
        for key in samples[0]
    }


def has_grown(series, early, late):
    return late > early * ALLOWED_GROWTH + SLACK[series]
