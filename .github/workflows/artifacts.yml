# Builds a release, installs and uses each artifact, and uploads the files that were tested.
name: Artifacts

on:
  workflow_call:

permissions:
  contents: read

jobs:
  artifacts:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      WEIR_TEST_RELEASE: /tmp/release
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
      - run: sh scripts/setup.sh --npm-only
      - name: Check that the tag names this version, and that its format is frozen
        if: github.ref_type == 'tag'
        run: |
          test "$GITHUB_REF_NAME" = "v$(sh scripts/release/version.sh)"
          npm run freeze -- --check
      - run: npm run release -- "$WEIR_TEST_RELEASE"
      - name: Start a cluster with kind, because the suite's own needs cgroup v1
        run: |
          helm=$(sed -n 's/^ARG HELM_VERSION=//p' Dockerfile)
          echo "$(sh scripts/conda.sh helm "kubernetes-helm=$helm")/bin" >>"$GITHUB_PATH"
          kind create cluster
          zcat "$WEIR_TEST_RELEASE"/weir-image-*.tar.gz >"$RUNNER_TEMP/image.tar"
          kind load image-archive "$RUNNER_TEMP/image.tar"
          {
            echo "WEIR_TEST_KUBECONFIG=$HOME/.kube/config"
            echo "WEIR_BASE=$(sed -n 's/^ARG BASE=//p' Dockerfile)"
          } >>"$GITHUB_ENV"
      - run: sudo --preserve-env env "PATH=$PATH" npm run test:full release
      - uses: actions/upload-artifact@v6
        if: github.ref_type == 'tag'
        with:
          name: release
          path: ${{ env.WEIR_TEST_RELEASE }}
          if-no-files-found: error
