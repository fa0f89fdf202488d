name: CI

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 85
    # The scripts install Debian packages. The tests need root, FUSE and network namespaces.
    container:
      image: node:26-bookworm
      options: --privileged --init --shm-size 4g
    env:
      WEIR_TEST_WITHOUT: docker,kubernetes # These cannot run in a container.
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0 # For the selection of tests, and for those that build released commits.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: ./.github/actions/toolchains
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
