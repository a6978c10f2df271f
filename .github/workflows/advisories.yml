# Checks the dependencies against the RustSec advisory database. It is separate from ci.yml, because
# a new advisory must not block unrelated changes.
name: Advisories

on:
  schedule:
    - cron: "43 4 * * *"
  pull_request:
    paths: [Cargo.lock, deny.toml]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      CI_CACHE: ""
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/full advisories
