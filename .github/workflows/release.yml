# Builds the packages for each push to main, and publishes a release for a tag v*.
# What of this has been tried, and what not: docs/guides/packages.md.
name: release

on:
  push:
    branches: [main]
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: write

jobs:
  package:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { arch: amd64, target: x86_64-unknown-linux-gnu, cross: "", linker: gcc }
          - { arch: arm64, target: aarch64-unknown-linux-gnu, cross: crossbuild-essential-arm64, linker: aarch64-linux-gnu-gcc }
          - { arch: armhf, target: armv7-unknown-linux-gnueabihf, cross: crossbuild-essential-armhf, linker: arm-linux-gnueabihf-gcc }
    runs-on: ubuntu-24.04
    # The oldest Debian that is looked after: a program that is built with its glibc runs on later ones.
    container: debian:12
    env:
      TARGET: ${{ matrix.target }}
      CROSS: ${{ matrix.cross }}
    steps:
      - uses: actions/checkout@v4
      - name: Install what builds
        run: |
          apt-get update
          apt-get install -y --no-install-recommends build-essential ca-certificates curl git lintian $CROSS
          curl -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal --target "$TARGET"
          echo "$HOME/.cargo/bin" >> "$GITHUB_PATH"
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Build
        run: |
          cargo build --locked --package primer-daemon --profile dist --target "$TARGET" \
            --config "target.$TARGET.linker = '${{ matrix.linker }}'"
          install -D "target/$TARGET/dist/primer" target/shipped/primer
          # Manual and completions are written by a program that runs here.
          cargo build --locked --package primer-daemon
      - name: Package
        env:
          DEBFULLNAME: ${{ github.repository_owner }}
          DEBEMAIL: ${{ github.repository_owner }}@users.noreply.github.com
        run: |
          cargo xtask package --bin "target/shipped/primer" --native target/debug/primer --out packages
          lintian --allow-root --fail-on error packages/*.deb
          tar -C "target/shipped" -czf "packages/primer-$TARGET.tar.gz" primer
      - name: Wheel
        run: |
          apt-get install -y --no-install-recommends python3-venv
          python3 -m venv target/venv
          target/venv/bin/pip install -r packaging/python/requirements-build.txt
          PRIMER_WHEEL_PROGRAM="$PWD/target/shipped/primer" \
            target/venv/bin/pip wheel --no-deps --no-build-isolation -w packages ./packaging/python
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.arch }}
          path: |
            packages/*.deb
            packages/*.tar.gz
            packages/*.whl

  release:
    needs: package
    if: startsWith(github.ref, 'refs/tags/')
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
          path: packages
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          cd packages
          sha256sum * > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --generate-notes *
