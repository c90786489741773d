# Publishes the tarballs, the image and the chart for a tag such as v1.2.3. CONTRIBUTING.md lists what it needs.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions: {}

defaults:
  run:
    shell: bash

jobs:
  check:
    runs-on: ubuntu-24.04
    # The Rust version is that of ci.yml, since a new Clippy lint would fail the run.
    container: rust:1.95-bookworm
    timeout-minutes: 90
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: git config --system --add safe.directory "$PWD"
      - run: .ci/release

  build:
    runs-on: ubuntu-24.04
    # The image takes its libraries from the Debian on which it is made.
    container: rust:1-bookworm
    timeout-minutes: 180
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Check that the tag is the version
        run: |
          package=$(cargo pkgid --locked raft-node)
          test "$GITHUB_REF_NAME" = "v${package##*[#@]}"
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$PWD"
          apt-get update
          apt-get install --yes --no-install-recommends jq patchelf python3 qemu-user umoci
      # The soak takes hours, so it runs before the commit is tagged.
      - run: tools/packaging/release --no-soak x86_64
      - run: tools/packaging/release --no-soak aarch64
      - run: tools/containers/image target/packages/tarballs/*.tar.gz
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          if-no-files-found: error
          path: |
            target/packages/tarballs
            target/packages/image

  # Only this job has secrets, and it runs no code of a dependency. The runner has skopeo, jq, helm and gh.
  publish:
    needs: [check, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: packages
          path: target/packages
      - name: Push the image, and package the chart
        if: vars.IMAGE_REPOSITORY != ''
        env:
          REPOSITORY: ${{ vars.IMAGE_REPOSITORY }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          skopeo login --username "$REGISTRY_USER" --password-stdin "${REPOSITORY%%/*}" <<<"$REGISTRY_PASSWORD"
          tools/containers/publish "$REPOSITORY"
      - name: Make the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes target/packages/tarballs/*
