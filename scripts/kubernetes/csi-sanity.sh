#!/bin/sh
# Prints the path of csi-sanity, the CSI conformance suite, and builds it on first use. The program
# is static, so it also runs in the driver's container.
set -eu
cd "$(dirname "$0")/../.."
version=v5.7.0
mkdir -p node_modules/.cache
directory=$(realpath node_modules/.cache)/csi-sanity-$version
if [ ! -x "$directory/csi-sanity" ]; then
  echo "Building csi-sanity $version …" >&2
  GOBIN=$directory sh scripts/go.sh install -ldflags=-s \
    "github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity@$version" >&2
fi
echo "$directory/csi-sanity"
