#!/bin/sh
# Runs Go 1.27 or later without cgo.
set -eu
version=$(go env GOVERSION 2>/dev/null) || version=none
case $version in
  go1.2[7-9]* | go1.[3-9][0-9]*) CGO_ENABLED=0 exec go "$@" ;;
esac
echo "Missing: Go 1.27 or newer, found $version. Install it from https://go.dev, and put its go first in PATH" >&2
exit 1
