#!/usr/bin/env bash
# Builds WEIR_TEST_IMAGE, WEIR_TEST_NEXT_IMAGE and WEIR_TEST_SPARK_IMAGE on WEIR_BASE, and saves
# them in one archive.
#
#   build-images.sh ARCHIVE
set -euo pipefail
archive=$(realpath -m "${1:?Expected the path of an archive}")
cd "$(dirname "$0")/../.."

build() { # NAME CONTEXT
  echo "Building the image $1 …"
  docker build --quiet --force-rm --network host --build-arg "BASE=$WEIR_BASE" --tag "$1" "$2"
}

build "$WEIR_TEST_IMAGE" .
WEIR_BASE=$WEIR_TEST_IMAGE build "$WEIR_TEST_NEXT_IMAGE" test/ecosystem/kubernetes/next-image
sh scripts/setup.sh --no-fuse --venv
spark=$(sh scripts/python.sh -r test/ecosystem/spark/requirements.txt find_spark_home.py)
tar -c -C test/ecosystem/kubernetes/spark-image . -C "$(dirname "$spark")" pyspark |
  build "$WEIR_TEST_SPARK_IMAGE" -
docker save --output "$archive" "$WEIR_TEST_IMAGE" "$WEIR_TEST_NEXT_IMAGE" "$WEIR_TEST_SPARK_IMAGE"
