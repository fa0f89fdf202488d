name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    name: ${{ matrix.runner }}
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        include:
          - runner: ubuntu-24.04
            suites: --full
          # These suites cover the native dependencies and the system calls.
          - runner: ubuntu-24.04-arm
            suites: scenarios mount access components programs faults upgrade
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 360
    # The scripts install Debian packages. The tests need root, FUSE and network namespaces.
    container:
      image: node:26-bookworm
      options: --privileged --init --shm-size 4g
    env:
      WEIR_TEST_WITHOUT: docker,kubernetes # The jobs `containers` and `release` run these.
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0 # The suites `releases` and `upgrade` build released commits.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: ./.github/actions/toolchains
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: npm test
      - run: npm test -- ${{ matrix.suites }}
        if: ${{ !cancelled() }}

  # These suites use the runner's own Docker engine, so they cannot run in a container.
  containers:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        suite: [deployment, kubernetes]
        exclude:
          - { runner: ubuntu-24.04-arm, suite: kubernetes }
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
          package-manager-cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: ./.github/actions/toolchains
      - name: Start a cluster with kind, because the suite's own needs cgroup v1
        if: matrix.suite == 'kubernetes'
        run: |
          # First, because npm ci empties node_modules, where Helm is installed.
          sh scripts/setup.sh --npm-only
          helm=$(sed -n 's/^ARG HELM_VERSION=//p' Dockerfile)
          echo "$(sh scripts/conda.sh helm "kubernetes-helm=$helm")/bin" >>"$GITHUB_PATH"
          kind create cluster
          docker build -t weir:test .
          docker build -t weir:next test/ecosystem/kubernetes/next-image
          kind load docker-image weir:test weir:next
          {
            echo "WEIR_TEST_KUBECONFIG=$HOME/.kube/config"
            echo WEIR_TEST_IMAGE=weir:test
            echo WEIR_TEST_NEXT_IMAGE=weir:next
          } >>"$GITHUB_ENV"
      - run: sudo --preserve-env env "PATH=$PATH" npm run test:full "$SUITE"
        env:
          SUITE: ${{ matrix.suite }}

  release:
    uses: ./.github/workflows/artifacts.yml

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: npm audit
      - name: Audit the pinned Python packages
        if: ${{ !cancelled() }}
        run: >-
          pipx run pip-audit==2.10.1 --no-deps --disable-pip
          -r clients/python/requirements.txt
