#!/bin/sh
# Prints the path of the Hadoop connector's jar, and builds it first if its sources have changed.
set -eu
cd "$(dirname "$0")/../clients/hadoop"
jar=$PWD/target/weir-hadoop.jar
mkdir -p target
(
  flock 9
  if [ -e "$jar" ] && [ -z "$(find pom.xml src/main -newer "$jar")" ]; then exit 0; fi
  echo "Building the Hadoop connector, with dependencies from Maven Central …"
  mvn --batch-mode --quiet package -Dmaven.test.skip
  touch "$jar"
) 9>target/build.lock >&2
echo "$jar"
