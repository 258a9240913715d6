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
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    # Binaries built on Debian 12 need glibc 2.34, which RHEL 9 has. The next job checks that.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag names the version
        run: test "$GITHUB_REF_NAME" = "v$(cargo pkgid clusterctl | sed 's/.*[#@]//')"
      - run: cargo xtask dist
      - uses: actions/upload-artifact@v4
        with:
          name: release-${{ runner.arch }}
          if-no-files-found: error
          path: |
            target/dist/*.tar.gz
            target/dist/*.deb
            target/dist/*.rpm
            target/dist/*.sha256

  install:
    needs: build
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        image: ["debian:12", "debian:13", "ubuntu:24.04", "almalinux:9"]
    container: ${{ matrix.image }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release-${{ runner.arch }}
      - run: sha256sum --check ./*.sha256
      - run: dnf install --assumeyes ./*.rpm
        if: startsWith(matrix.image, 'almalinux')
      - run: apt-get update && apt-get install --yes --no-install-recommends ./*.deb
        if: ${{ !startsWith(matrix.image, 'almalinux') }}
        env:
          DEBIAN_FRONTEND: noninteractive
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
          pattern: release-*
          merge-multiple: true
      - name: Create the release unless it exists
        run: >-
          gh release view "$GITHUB_REF_NAME" ||
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes "CHANGELOG.md lists the changes and the upgrade steps."
      - run: gh release upload "$GITHUB_REF_NAME" --clobber ./*
