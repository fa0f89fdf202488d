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
  echo "Building $name $version …" >&2
  GOBIN=$directory sh scripts/go.sh install -ldflags=-s "$@" "$package@$version" >&2
fi
echo "$directory/$name"
