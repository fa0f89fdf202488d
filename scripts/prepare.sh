#!/bin/sh
# Builds the package before npm packs it: for `npm pack`, and for an install from a Git URL.
#
# For a Git URL, npm clones the repository into its cache, runs `npm install` there, and packs the
# clone. It runs only the script `prepare` for that, although its manual also names `prepack`.
# `npm install`, `npm ci` and `npx weir` in a checkout run `prepare` too, and should not build. So
# package.json calls this file only if npm_package_resolved names this directory, as in packing.
set -eu
cd "$(dirname "$0")/.."

# With --global, npm 11 passes that option on to the install in the clone, which has two effects
# (https://github.com/npm/cli/issues/3692, fixed in npm 12):
#
# 1. It replaces the package's directory with a link to the clone. npm would unpack the package
#    through the link, delete the clone, and report success. So put a directory back.
#    Dependencies that npm unpacks into that directory meanwhile would be lost. But npm unpacks a
#    package with `bundleDependencies` before all others, which is why package.json bundles one.
target=${npm_config_global_prefix:-}/lib/node_modules/weir
case $PWD in
  */_cacache/tmp/*)
    if [ -L "$target" ] && [ "$target" -ef . ]; then
      rm "$target"
      mkdir "$target"
    fi ;;
esac
# 2. It installs no build tools in the clone. setup.sh does, unless it inherits the option too.
unset npm_config_global npm_config_location

sh scripts/setup.sh --npm-only
sh scripts/build.sh
