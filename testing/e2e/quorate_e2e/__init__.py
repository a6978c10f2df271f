"""Clusters, clients and third-party servers for the end-to-end tests and the benchmarks."""

from pathlib import Path

# The root of the repository.
ROOT = Path(__file__).resolve().parents[3]
