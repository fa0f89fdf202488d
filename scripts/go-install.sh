#!/bin/sh
# Usage: go-install.sh PACKAGE VERSION [BUILD FLAG…]
# Prints the path of a static Go program, and builds it on first use.
set -eu
cd "$(dirname "$0")/.."
package=$1 version=$2 name=${1%/v[0-9]}
# Go leaves a module's major version out of the program's name.
name=${name##*/}
shift 2
mkdir -p "node_modules/.cache/$name-$version"
directory=$(realpath "node_modules/.cache/$name-$version")
exec 9<"$directory"
flock 9
if [ ! -x "$directory/$name" ]; then
  case $(go env GOVERSION 2>/dev/null) in
    go1.2[6-9]* | go1.[3-9][0-9]*) go=go ;;
    *) go=$(sh scripts/conda.sh go-1.26 go-nocgo=1.26)/bin/go ;;
  esac
  echo "Building $name $version …" >&2
  GOBIN=$directory CGO_ENABLED=0 "$go" install -ldflags=-s "$@" "$package@$version" >&2
fi
echo "$directory/$name"
