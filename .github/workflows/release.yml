name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

# Each run lists the releases before it, and replaces the repositories.
concurrency: release

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    # Binaries built on Debian 12 need glibc 2.34, which RHEL 9 has. The job `install` checks that.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag names the version
        run: test "$GITHUB_REF_NAME" = "v$(cargo pkgid clusterctl | sed 's/.*[#@]//')"
      - run: cargo xtask dist
      - uses: actions/upload-artifact@v7
        with:
          name: release-${{ runner.arch }}
          if-no-files-found: error
          path: |
            target/dist/*.tar.gz
            target/dist/*.deb
            target/dist/*.rpm
            target/dist/*.sha256

  sign:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: read
      pages: read
    outputs:
      url: ${{ steps.pages.outputs.base_url }}
    steps:
      - uses: actions/checkout@v5
      - id: pages
        uses: actions/configure-pages@v6
      # A separate step, so that no build script runs with the key.
      - run: rustup default 1.100 && cargo build --locked --package xtask
      - uses: actions/download-artifact@v8
        with:
          pattern: release-*
          merge-multiple: true
          path: target/packages/new
      - name: Download the packages of earlier releases
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          EARLIER: >-
            .[] | select((.draft or .prerelease | not) and .tag_name != env.GITHUB_REF_NAME)
            | select(any(.assets[]; .name | endswith(".deb"))) | .tag_name
        run: |
          tags=$(gh api --paginate "repos/$GH_REPO/releases" --jq "$EARLIER")
          for tag in $tags; do
            gh release download "$tag" --dir "target/packages/$tag" --pattern '*.deb*' --pattern '*.rpm*'
          done
      - run: for folder in target/packages/*; do (cd "$folder" && sha256sum --check ./*.sha256); done
      - run: target/debug/xtask repositories --packages target/packages --output target/site --url "$URL"
        env:
          MATRIARCH_SIGNING_KEY: ${{ secrets.MATRIARCH_SIGNING_KEY }}
          URL: ${{ steps.pages.outputs.base_url }}
      - uses: actions/upload-artifact@v7
        with:
          name: signed
          if-no-files-found: error
          path: target/packages/new
      - uses: actions/upload-artifact@v7
        with:
          name: site
          if-no-files-found: error
          path: target/site

  # Installs from the repositories before they are published.
  install:
    needs: sign
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        image: ["debian:12", "debian:13", "ubuntu:24.04", "almalinux:9"]
    container: ${{ matrix.image }}
    env:
      URL: ${{ needs.sign.outputs.url }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: site
      - run: echo "VERSION=${GITHUB_REF_NAME#v}" | tr - '~' >>"$GITHUB_ENV"
      - name: Install with dnf
        if: startsWith(matrix.image, 'almalinux')
        run: |
          cp matriarch.asc /etc/pki/rpm-gpg/
          sed "s|${URL%/}|file://$PWD|" matriarch.repo >/etc/yum.repos.d/matriarch.repo
          dnf install --assumeyes "matriarch-$VERSION"
      - name: Install with apt
        if: ${{ !startsWith(matrix.image, 'almalinux') }}
        env:
          DEBIAN_FRONTEND: noninteractive
        run: |
          sed "s|${URL%/}|file://$PWD|" matriarch.sources >/etc/apt/sources.list.d/matriarch.sources
          apt-get update --error-on=any
          apt-get install --yes --no-install-recommends "matriarch=$VERSION"
      - run: for name in clusterctl clusterd clusterd-backup clusterd-guard; do "$name" --version; done

  image:
    needs: build
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - run: rustup default 1.100
      - run: sudo apt-get update && sudo apt-get install --yes podman
      - uses: actions/download-artifact@v8
        with:
          name: release-${{ runner.arch }}
          path: target/packages
      - name: Build the image with the package's binaries
        # The label links the image to this repository, whose permissions it then inherits.
        run: |
          dpkg-deb --extract target/packages/*.deb target/unpacked
          cargo xtask image --tag localhost/matriarch --binaries target/unpacked/usr/bin -- \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
      - run: for name in clusterctl clusterd clusterd-backup clusterd-guard; do podman run --rm localhost/matriarch "$name" --version; done
      - run: podman save --output "target/$RUNNER_ARCH.tar" localhost/matriarch
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ runner.arch }}
          if-no-files-found: error
          path: target/${{ runner.arch }}.tar

  publish:
    needs: [install, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: signed
      - name: Create the release unless it exists
        env:
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: >-
          gh release view "$GITHUB_REF_NAME" ||
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$PRERELEASE"
          --notes "CHANGELOG.md lists the changes and the upgrade steps."
      - run: gh release upload "$GITHUB_REF_NAME" --clobber ./*

  publish-repositories:
    needs: publish
    # A pre-release must not reach hosts as an ordinary update.
    if: ${{ !contains(github.ref_name, '-') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: site
          path: site
      - uses: actions/upload-pages-artifact@v5
        with:
          path: site
      - id: deployment
        uses: actions/deploy-pages@v5

  publish-image:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: image-*
          merge-multiple: true
      - name: Combine the architectures
        run: |
          podman manifest create release
          for archive in *.tar; do podman manifest add release "docker-archive:$PWD/$archive"; done
      - run: printenv GH_TOKEN | podman login --username "$GITHUB_ACTOR" --password-stdin ghcr.io
      - name: Push the version, and move `latest` if it is the highest
        # The OCI format would lose the health check.
        run: |
          push() { podman manifest push --all --format v2s2 release "docker://ghcr.io/${GH_REPO,,}:$1"; }
          push "${GITHUB_REF_NAME#v}"
          tags=$(gh release list --exclude-drafts --exclude-pre-releases --json tagName --jq '.[].tagName')
          if [ "$(sort --version-sort <<<"$tags" | tail -n 1)" = "$GITHUB_REF_NAME" ]; then push latest; fi
