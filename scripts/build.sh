#!/bin/sh
# Rebuilds stale outputs:
#   dist/programs   one bundle per program and thread, for faster startup (see launcher.js),
#                   and the dashboard's static files
#   dist/src        separate modules with types, for programs that import Weir. This is slow
#                   and not needed to run Weir, so `build.sh programs` skips it.
set -eu
cd "$(dirname "$0")/.."
# Two builds at once would delete each other's outputs.
exec 9<scripts/build.sh
flock 9
is_stale() {
  [ ! -e "$1" ] || [ -n "$(find src dashboard scripts/build.sh scripts/launcher.js package.json tsconfig.json tsconfig.build.json -newer "$1" -print | head -n 1)" ]
}
bundle() {
  # Native packages and the cloud SDKs, which are loaded on demand, are not bundled.
  # Neither is supports-color, which `debug` tries to load and only development tools install.
  node_modules/.bin/esbuild "$@" \
    --bundle --platform=node --target=node26 --format=cjs --out-extension:.js=.cjs --sourcemap \
    --external:classic-level --external:msgpackr-extract --external:@node-rs/crc32 --external:snappy --external:koffi --external:fuse-native \
    --external:@aws-sdk/client-s3 --external:@azure/storage-blob --external:@azure/identity --external:google-auth-library \
    --external:@aws-sdk/client-sqs --external:@aws-sdk/credential-providers --external:@azure/core-rest-pipeline --external:@huggingface/hub --external:supports-color \
    '--banner:js=const fileUrl = require("node:url").pathToFileURL(__filename).href;' --define:import.meta.url=fileUrl \
    --outbase=src --outdir=dist/programs --supported:dynamic-import=false --log-override:empty-import-meta=silent --log-level=warning
}

stamp=dist/.programs-built
# The code cache works only on the Node release that made it.
if is_stale "$stamp" || [ "$(cat "$stamp")" != "$(node --version)" ]; then
  echo "Building …"
  mkdir -p dist
  node --version >dist/.building # sources that change meanwhile are newer than this
  rm -rf dist/programs
  programs="cli/main master/main worker/main gateway/main fuse/main fuse/serve master/metastore/snapshot/reader master/metastore/snapshot/database-checker worker/block-files/sidecar-reader worker/threads/data-thread ufs/local/batch-steps"
  programs="$programs client/executor/client-thread fuse/threads/mount-thread fuse/kernel/intake/reader-thread"
  # A worker loads the Kubernetes client only if it runs jobs there.
  bundle $(printf 'src/%s.ts ' $programs) --external:@kubernetes/client-node
  bundle src/kubernetes/main.ts '--external:@grpc/*'
  for program in $programs kubernetes/main; do
    cp scripts/launcher.js "dist/programs/$program.js"
    # Ignore the result: the program only has to be loaded.
    WEIR_KEEP_COMPILED=1 node "dist/programs/$program.js" --help >/dev/null 2>&1 || :
  done
  node_modules/.bin/esbuild dashboard/main.tsx dashboard/index.html dashboard/logo.svg \
    layout-worker=dashboard/screens/lineage/layout-worker.ts \
    --bundle --minify --format=esm --target=es2022 --loader:.html=copy --loader:.svg=copy --loader:.woff2=file \
    --outdir=dist/programs/dashboard --log-level=warning
  for package in preact uplot d3-dsv lucide-preact @dagrejs/dagre @dagrejs/graphlib @fontsource-variable/inter; do
    printf '\n== %s\n\n' "$package"
    cat "node_modules/$package/LICENSE"
    # SBOM and vulnerability scanners cannot recognize a package in a bundle without its manifest.
    install -D -m 644 -t "dist/programs/dashboard-packages/$package" "node_modules/$package/package.json"
  done >dist/programs/dashboard/licenses.txt
  chmod +x dist/programs/cli/main.js
  mv dist/.building "$stamp"
fi
[ "${1:-}" != programs ] || exit 0

stamp=dist/.built
if is_stale "$stamp"; then
  echo "Building the SDK …"
  [ -e "$stamp" ] || rm -f dist/.tsbuildinfo # else the compiler believes that dist/src is whole
  touch dist/.building
  if ! node_modules/.bin/tsc -p tsconfig.build.json; then
    echo "Cannot build Weir: the compiler found the errors above" >&2
    exit 1
  fi
  mv dist/.building "$stamp"
fi
