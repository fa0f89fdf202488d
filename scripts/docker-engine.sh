#!/usr/bin/env bash
# Runs a private Docker engine from Debian's packages, for tests on a machine without an engine or
# without access to an image registry. Needs root.
#
#   docker-engine.sh run COMMAND...   Run a command with DOCKER_HOST and WEIR_BASE set. Unless an
#                                     engine responds, start one, and remove it afterwards.
#   docker-engine.sh base NAME:TAG    Import a substitute for the Dockerfile's base image: minimal
#                                     Debian with Node and Helm from conda-forge, and nats-server
#                                     built from its Go module.
#
# WEIR_BASE=NAME:TAG selects another base image, such as the Dockerfile's default. Build images
# with `--network host`, because the private engine has no default bridge.
set -euo pipefail
repository=$(cd "$(dirname "$0")/.." && pwd)
PATH=$PATH:/usr/sbin:/sbin
node_major=$(sed -n 's/^ARG BASE=node:\([0-9]*\).*/\1/p' "$repository/Dockerfile")
helm_version=$(sed -n 's/^ARG HELM_VERSION=//p' "$repository/Dockerfile")
nats_version=$(sed -n 's/^ARG NATS_VERSION=//p' "$repository/Dockerfile")

start() {
  sh "$repository/scripts/setup.sh" --no-fuse --docker
  directory=$(mktemp -d -t weir-docker-XXXXXX)
  export DOCKER_HOST=unix://$directory/docker.sock
  echo '{}' >"$directory/daemon.json"
  # In its own session, the engine survives Ctrl-C, so that the command can still clean up.
  setsid setpriv --pdeathsig TERM dockerd --config-file "$directory/daemon.json" --bridge none \
    --data-root "$directory/data" --exec-root "$directory/exec" --pidfile "$directory/pid" \
    --host "$DOCKER_HOST" </dev/null >"$directory/log" 2>&1 &
  engine=$!
  trap stop EXIT
  for _ in $(seq 120); do
    if docker info >/dev/null 2>&1; then return; fi
    kill -0 "$engine" 2>/dev/null || break
    sleep 0.5
  done
  tail "$directory/log" >&2
  echo "Cannot start a Docker engine: see its log above" >&2
  exit 1
}

stop() {
  kill "$engine" 2>/dev/null || true
  wait "$engine" || true
  # The engine leaves the host's network namespace mounted in its directory.
  awk -v prefix="$directory/" 'index($2, prefix) == 1 { print $2 }' /proc/mounts |
    tac | xargs -r umount --lazy
  rm -rf --one-file-system "$directory"
}

base() (
  name=${1:?Expected an image name}
  debian=$repository/node_modules/.cache/debian-bookworm.tar
  certificates=/etc/ssl/certs/ca-certificates.crt
  tools=$(sh "$repository/scripts/conda.sh" image \
    "nodejs=$node_major" "kubernetes-helm=$helm_version")
  nats=$(sh "$repository/scripts/go-install.sh" github.com/nats-io/nats-server/v2 "v$nats_version")
  root=$(mktemp -d -t weir-base-XXXXXX)
  trap 'rm -rf --one-file-system "$root"' EXIT
  chmod 755 "$root"
  if [ -e "$debian" ]; then
    tar -C "$root" --numeric-owner -xf "$debian"
  else
    sh "$repository/scripts/setup.sh" --no-fuse --docker
    echo "Installing a minimal Debian …"
    unshare --mount debootstrap --variant=minbase --include=ca-certificates bookworm "$root" |
      tail -n 1
    rm -f "$root"/var/cache/apt/archives/*.deb
    tar -C "$root" --numeric-owner -cf "$debian.$$" .
    mv "$debian.$$" "$debian"
  fi
  mkdir "$root/opt/tools"
  # conda-meta identifies the packages for the SBOM.
  cp -a "$tools"/{bin,lib,conda-meta} "$root/opt/tools"
  ln -s /opt/tools/bin/{node,npm,npx,helm} "$root/usr/local/bin"
  install "$nats" "$root/usr/local/bin"
  # The build downloads packages as this machine does, possibly through a TLS proxy.
  install -m 644 "$certificates" "$root/opt/tools/ca.crt"
  tar -C "$root" --numeric-owner -c . | docker import \
    --change "ENV npm_config_cafile=/opt/tools/ca.crt" \
    --change "ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" - "$name"
)

run() {
  # With a trap, the shell waits for the command to end before it stops the engine.
  trap 'exit 143' INT TERM
  docker info >/dev/null 2>&1 || start >&2
  if [ -z "${WEIR_BASE:-}" ]; then
    export WEIR_BASE=weir-base:$node_major-nats$nats_version
    docker image inspect "$WEIR_BASE" >/dev/null 2>&1 || base "$WEIR_BASE" >&2
  fi
  "$@"
}

case ${1:-} in
  run | base) "$@" ;;
  *) sed -n '2,/^set /s/^# \?//p' "$0" >&2; exit 2 ;;
esac
