# Runs .ci/run for every change, and each part of .ci/full nightly and on demand.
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
  plan:
    runs-on: ubuntu-24.04
    outputs:
      commands: ${{ steps.list.outputs.commands }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: |
          case $GITHUB_EVENT_NAME in
          push | pull_request) commands='["run"]' ;;
          *) commands=$(.ci/full --list | jq --compact-output --null-input --raw-input '[inputs | "full " + .]') ;;
          esac
          echo "commands=$commands" >>"$GITHUB_OUTPUT"

  check:
    needs: plan
    name: .ci/${{ matrix.command }}
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(needs.plan.outputs.commands) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The scripts install Debian packages, and create namespaces, mounts and containers as root.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --shm-size 2g
    env:
      # Build in the checkout, where the cache action looks.
      CI_CACHE: ""
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade test builds an earlier commit.
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
      - run: .ci/${{ matrix.command }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: ci-results-${{ strategy.job-index }}
          path: |
            target/ci-results
            testing/fuzz/artifacts
          if-no-files-found: ignore
