#!/bin/sh
# Compiles the binding of fuse-native against the system's libfuse 2. The package has a binary only
# for x86-64, and its own build links an x86-64 libfuse on arm64 too.
#
#   build-fuse-native.sh OUTPUT
set -eu
output=${1:?Expected an output file}
modules=$(dirname "$0")/../node_modules
headers=$(node -p 'path.join(process.execPath, "../../include/node")')
if [ ! -e "$headers/node_api.h" ]; then
  echo "Cannot compile fuse-native: \"$headers\" lacks Node's headers. Hint: install them (Debian: libnode-dev)" >&2
  exit 1
fi
mkdir -p "$(dirname "$output")"
${CC:-gcc} -shared -fPIC -O2 -pthread -D_FILE_OFFSET_BITS=64 -DNODE_GYP_MODULE_NAME=fuse \
  -I "$headers" -I "$modules/napi-macros" -I "$modules/fuse-shared-library-linux/libfuse/include" \
  -o "$output" "$modules/fuse-native/fuse-native.c" -l:libfuse.so.2
