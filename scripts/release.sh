#!/bin/sh
# Builds the artifacts of a release, and their checksums, into a new directory. Needs Python with
# pip, Maven, Helm and Docker.
#
#   release.sh DIRECTORY
set -eu
mkdir "${1:?Expected a new directory for the artifacts}"
out=$(realpath "$1")
cd "$(dirname "$0")/.."
version=$(node -p 'require("./package.json").version')

# The chart comes first, because Helm gives its archive the same name as npm does.
helm package deploy/helm/weir --destination "$out"
mv "$out/weir-$version.tgz" "$out/weir-chart-$version.tgz"
npm pack --loglevel=warn --pack-destination "$out"
python3 -m pip wheel --quiet --no-deps --wheel-dir "$out" ./clients/python
jar=$(sh scripts/hadoop-jar.sh)
cp "$jar" "$out/weir-hadoop-$version.jar"
docker build --tag "weir:$version" .
docker save --output "$out/weir-image-$version.tar" "weir:$version"
gzip "$out/weir-image-$version.tar"
cd "$out"
sha256sum weir-* >SHA256SUMS
