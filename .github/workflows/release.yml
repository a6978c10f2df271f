# Builds and checks the artifacts of a version tag, and attaches them to a draft release.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    # The binary needs a glibc as recent as this image's. buildah and runc need the privileges.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    env:
      DEBEMAIL: ${{ vars.DEBEMAIL }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          .ci/full --call install_packaging_tools
      - run: deploy/release/build
      - name: Compare the version with the tag
        run: test -f target/dist-artifacts/quorate_"${GITHUB_REF_NAME#v}"_${{ matrix.arch }}.deb
      - run: deploy/release/check target/dist-artifacts
      - uses: actions/upload-artifact@v4
        with:
          name: release-${{ matrix.arch }}
          path: target/dist-artifacts
          if-no-files-found: error

  # The dist profile optimises differently from the release profile that .ci/full builds.
  test:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        parts: [chaos/harness, chaos/failover, connectors]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --shm-size 2g
    env:
      CI_CACHE: ""
      CI_BINARY: /opt/quorate/quorate
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - uses: actions/download-artifact@v4
        with:
          name: release-amd64
          path: target/dist-artifacts
      - name: Unpack the binary that ships
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          mkdir /opt/quorate
          tar --extract --strip-components=1 --directory /opt/quorate --file target/dist-artifacts/*.tar.gz
      - run: .ci/full ${{ matrix.parts }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: ci-results-${{ strategy.job-index }}
          path: target/ci-results
          if-no-files-found: ignore

  # A separate job, so that the dependencies' build scripts never run with write access.
  publish:
    needs: [build, test]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: release-*
      - run: cat release-*/SHA256SUMS >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --title "$GITHUB_REF_NAME" SHA256SUMS release-*/quorate*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
