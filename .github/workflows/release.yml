name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # Binaries built on Debian 12 need glibc 2.34, which RHEL 9 has. The next job checks that.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag names the version
        run: test "$GITHUB_REF_NAME" = "v$(cargo pkgid clusterctl | sed 's/.*[#@]//')"
      - run: cargo xtask dist
      - uses: actions/upload-artifact@v4
        with:
          name: release
          if-no-files-found: error
          path: |
            target/dist/*.tar.gz
            target/dist/*.deb
            target/dist/*.rpm
            target/dist/*.sha256

  install:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    strategy:
      matrix:
        include:
          - image: debian:12
            install: apt-get update && apt-get install --yes --no-install-recommends ./*.deb
          - image: debian:13
            install: apt-get update && apt-get install --yes --no-install-recommends ./*.deb
          - image: almalinux:9
            install: dnf install --assumeyes ./*.rpm
    container: ${{ matrix.image }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - run: sha256sum --check ./*.sha256
      - run: ${{ matrix.install }}
      - run: for name in clusterctl clusterd clusterd-backup clusterd-guard; do "$name" --version; done

  publish:
    needs: install
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - name: Create the release unless it exists
        run: >-
          gh release view "$GITHUB_REF_NAME" ||
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes "CHANGELOG.md lists the changes and the upgrade steps."
      - run: gh release upload "$GITHUB_REF_NAME" --clobber ./*
