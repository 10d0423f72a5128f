# Creates a release from a v* tag: runs all tests, builds the artifacts, and publishes them along with the crates.
# A manual run does not publish anything. See docs/guides/packages.md for what has been tested.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  nightly:
    uses: ./.github/workflows/nightly.yml

  build:
    runs-on: ubuntu-24.04
    container:
      # The oldest supported Debian release. A binary built against its glibc also runs on later releases.
      image: rust:1.100-bookworm
      # Buildah mounts the layers of an image.
      options: --privileged
    env:
      STORAGE_DRIVER: vfs
      DEBFULLNAME: ${{ github.repository_owner }}
      DEBEMAIL: ${{ github.repository_owner }}@users.noreply.github.com
    steps:
      - uses: actions/checkout@v7
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install -y --no-install-recommends buildah crossbuild-essential-arm64 crossbuild-essential-armhf \
            lintian python3-venv qemu-user
          rustup target add aarch64-unknown-linux-gnu armv7-unknown-linux-gnueabihf
      - name: Build
        run: |
          cargo xtask release
          lintian --allow-root --fail-on error target/dist-files/*.deb
      - uses: actions/upload-artifact@v7
        with:
          name: dist-files
          path: target/dist-files

  publish:
    needs: [test, nightly, build]
    if: startsWith(github.ref, 'refs/tags/')
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: dist-files
          path: target/dist-files
      - name: Check that the tag is the version in Cargo.toml
        run: test -f "target/dist-files/primer_${GITHUB_REF_NAME#v}_amd64.deb"
      - name: Publish the crates
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
        run: cargo publish --locked --workspace
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --notes-file CHANGELOG.md target/dist-files/*
