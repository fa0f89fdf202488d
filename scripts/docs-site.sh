#!/bin/sh
# Builds the documentation site into dist/site, and fails on a broken link. MkDocs is installed on
# first use.
#
#   docs-site.sh [build|serve] [MKDOCS_OPTION...]
set -eu
cd "$(dirname "$0")/.."
site=scripts/docs/site
mkdir -p node_modules/.cache
digest=$({ python3 -V && cat $site/requirements.txt; } | sha256sum | cut -c 1-12)
venv=$(realpath node_modules/.cache)/mkdocs-$digest
(
  flock 9
  [ ! -e "$venv/installed.stamp" ] || exit 0
  echo "Installing MkDocs …"
  python3 -m venv --clear "$venv"
  "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile --only-binary=:all: \
    -r $site/requirements.txt
  touch "$venv/installed.stamp"
) 9>"$venv.lock" >&2
[ $# -gt 0 ] || set -- build
command=$1
shift
exec "$venv/bin/mkdocs" "$command" --config-file $site/mkdocs.yml "$@"
