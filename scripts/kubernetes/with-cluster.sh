#!/usr/bin/env bash
# Runs a command with the variables that the Kubernetes tests need. Unless WEIR_TEST_KUBECONFIG
# names a cluster, builds the images, starts a cluster, and removes it afterwards.
# WEIR_TEST_IMAGE_ARCHIVE names the output of `docker save` to load instead of building images.
#
#   with-cluster.sh COMMAND...
set -euo pipefail
scripts=$(cd "$(dirname "$0")/.." && pwd)
: "${1:?Expected a command}"

if [ -n "${WEIR_TEST_KUBECONFIG:-}" ]; then
  : "${WEIR_TEST_IMAGE:?Set it to the REPOSITORY:TAG of a Weir image that the cluster can run}"
  : "${WEIR_TEST_NEXT_IMAGE:?Set it to an image built from test/ecosystem/kubernetes/next-image}"
  export KUBECONFIG=$WEIR_TEST_KUBECONFIG
  { kubectl version && helm version --short; } >&2
  # Uninstalling the chart keeps its CRDs.
  crds=(--filename "$scripts/../deploy/helm/weir/files/crds" --ignore-not-found)
  existing=$(kubectl get "${crds[@]}" --output name)
  [ -n "$existing${WEIR_TEST_KEEP:-}" ] || trap 'kubectl delete "${crds[@]}" --timeout 1m >&2' EXIT
  "$@"
  exit
fi

directory=$(mktemp -d -t weir-kubernetes-XXXXXX)
cluster() { bash "$scripts/kubernetes.sh" "$1" "$directory" "${@:2}"; }
trap 'trap "" INT TERM HUP; cluster stop; rm -rf --one-file-system "$directory"' EXIT
trap 'exit 143' INT TERM HUP

if [ -n "${WEIR_TEST_IMAGE_ARCHIVE:-}" ]; then
  gzip --decompress --force <"$WEIR_TEST_IMAGE_ARCHIVE" >"$directory/images.tar"
else
  export WEIR_TEST_IMAGE=weir:test WEIR_TEST_NEXT_IMAGE=weir:next WEIR_TEST_SPARK_IMAGE=weir-spark:test
  bash "$scripts/docker-engine.sh" run \
    bash "$scripts/kubernetes/build-images.sh" "$directory/images.tar" </dev/null >&2
fi
echo "Starting Kubernetes …" >&2
variables=$(cluster start </dev/null) || { tail -n 5 "$directory"/log/*.log >&2; exit 1; }
eval "$variables"
cluster import "$directory/images.tar" >&2
rm "$directory/images.tar"
WEIR_TEST_KUBECONFIG=$KUBECONFIG "$@"
