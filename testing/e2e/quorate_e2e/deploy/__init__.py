"""Runs the files in deploy/ without Docker or a full Kubernetes cluster. Needs root."""
