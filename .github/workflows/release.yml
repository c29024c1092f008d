# Builds a release from a tag: archives, Debian packages, wheels and npm packages for x86-64 and arm64 in a draft
# release, and one image for both processors. It publishes nothing to PyPI or npm.
#
# This workflow has never run. A test checks it with actionlint.

name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  packages:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # A program that is built on Debian 12 runs with glibc 2.34. One that is built on the runner's system does not.
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          git config --global --add safe.directory "$PWD"
          version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install --profile minimal "$version"
          rustup default "$version"
      - name: Build the packages
        run: cargo xtask dist
      - name: Check the version
        run: test -f "target/dist/larder-${GITHUB_REF_NAME#v}-$(uname -m)-linux.tar.gz"
      - name: Remove the files that both processors write
        run: |
          rm target/dist/SHA256SUMS
          if [ "$(uname -m)" != x86_64 ]; then rm "target/dist/npm/larder-server-${GITHUB_REF_NAME#v}.tgz"; fi
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: target/dist
          if-no-files-found: error

  oldest-system:
    needs: packages
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # It has the glibc and the Python of RHEL 9.
    container: almalinux:9
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages-${{ runner.arch }}
      - name: Start the server from the wheel
        run: |
          python3 -m venv venv
          venv/bin/pip install --no-index ./*.whl
          venv/bin/python -c 'import larder_server; larder_server.start("--demo").reset()'

  image:
    needs: oldest-system
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, arch: amd64 }
          - { runner: ubuntu-24.04-arm, arch: arm64 }
    runs-on: ${{ matrix.runner }}
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Build, try and push the image
        env:
          ARCH: ${{ matrix.arch }}
          TOKEN: ${{ github.token }}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}-$ARCH"
          docker build --file packaging/Containerfile --tag "$image" .
          docker run --rm "$image" dev -- larder cli PING
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          docker push "$image"

  publish:
    needs: [packages, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: packages-*
          merge-multiple: true
      - name: Join the images
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Create a draft release
        run: |
          mv npm/* .
          sha256sum -- larder* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag \
            --notes "See CHANGELOG.md." -- larder* SHA256SUMS
