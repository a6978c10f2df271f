# Runs .ci/run for every change, and .ci/full nightly and on demand.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # The scripts install Debian packages, and create namespaces, mounts and containers as root.
    container:
      image: rust:1.95-bookworm
      options: --init --privileged --shm-size 2g
    env:
      SCRIPT: >-
        ${{ (github.event_name == 'push' || github.event_name == 'pull_request')
        && 'run' || 'full' }}
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade test builds an earlier commit.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        if: env.SCRIPT == 'full'
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
      - run: .ci/"$SCRIPT"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: ci-results
          path: |
            target/ci-results
            testing/fuzz/artifacts
          if-no-files-found: ignore
