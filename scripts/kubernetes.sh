#!/usr/bin/env bash
# Runs a real one-node Kubernetes cluster from Debian and conda-forge packages. It needs root and
# cgroup v1, but no image registry.
#
#   kubernetes.sh start DIR           Start an empty cluster, and print KUBECONFIG and PATH for eval.
#   kubernetes.sh import DIR ARCHIVE  Load the output of `docker save`; - is standard input.
#   kubernetes.sh node DIR COMMAND... Run a command on the node, which can reach pods and Services.
#   kubernetes.sh stop DIR            Remove the cluster and its data. The logs stay in DIR/log.
#
# Images cannot be pulled, so give them a tag other than `latest`. The node has its own network,
# mount, process and cgroup namespaces. Only the API server is reachable, through a loopback port.
# /run, /var/lib and /var/log belong to the node; any other hostPath is the machine's.
set -euo pipefail
case ${1:-}:${2:+dir} in
  start:dir | import:dir | node:dir | stop:dir | boot:dir) ;;
  *) sed -n '2,/^set /s/^# \?//p' "$0" >&2; exit 2 ;;
esac
verb=$1 dir=$(realpath -m "$2") self=$(realpath "$0")
shift 2
scripts=$(dirname "$self") state=$dir/state pki=$dir/state/pki
export KUBECONFIG=$dir/kubeconfig PATH=$dir/tools/bin:$PATH:/usr/sbin:/sbin
node_ip=10.244.0.1 pod_range=10.244.0.0/24 service_range=10.96.0.0/16
. "$scripts/kubernetes/configuration.sh"
. "$scripts/kubernetes/node.sh"

fail() { echo "Cannot run \"kubernetes.sh $verb\": $*" >&2; exit 1; }

# A process is recorded with its start time, so that a reused pid is never taken for it.
identity() { awk '$3 != "Z" { print $1, $22 }' "/proc/$1/stat" 2>/dev/null; }
pid_of() {
  local record; record=$(cat "$dir/$1.pid" 2>/dev/null) && [ -n "$record" ] &&
    [ "$(identity "${record% *}")" = "$record" ] && echo "${record% *}"
}

await() { # WHAT COMMAND…
  local what=$1 deadline=$((SECONDS + 240)); shift
  until "$@" >/dev/null 2>&1; do
    [ ! -s "$dir/log/exited" ] || fail "$(head -1 "$dir/log/exited") has exited; see $dir/log"
    ((SECONDS < deadline)) || fail "timed out waiting for $what; see $dir/log"
    sleep 1
  done
}

start_node() {
  (enter_cgroups; exec setsid unshare --net --mount --propagation private --uts --ipc \
    --cgroup --pid --fork --mount-proc tini -- bash "$self" boot "$dir") \
    </dev/null >"$dir/log/node.log" 2>&1 &
  await "the node's first process" pgrep -x -P $! tini
  identity "$(pgrep -x -P $! tini)" >"$dir/node.pid"
  await "the control plane" test -e "$state/booted"
}

relay_port() {
  ss -Hltnp |
    awk -v pid="pid=$(pid_of relay)," 'index($0, pid) { sub(/.*:/, "", $4); print $4 }' | grep .
}

start_relay() {
  (cd "$state"; exec setsid socat TCP-LISTEN:0,bind=127.0.0.1,fork,backlog=128 UNIX:api.sock) \
    </dev/null >"$dir/log/relay.log" 2>&1 &
  identity $! >"$dir/relay.pid"
  await "the relay" relay_port
  (umask 077; sed "s|$node_ip:6443|127.0.0.1:$(relay_port)|" "$state/super-admin.conf" >"$KUBECONFIG")
}

make_first_images() {
  local root=$state/busybox applet
  install -D /bin/busybox "$root/bin/busybox"
  install -D /usr/bin/tini-static "$root/bin/tini"
  install -d -m 1777 "$root/tmp"
  for applet in $(/bin/busybox --list); do
    [ "$applet" = busybox ] || ln -s busybox "$root/bin/$applet"
  done
  image busybox:local "$root"
  image pause:local "$root" tini -- sleep 2147483647
}

start() {
  ! pid_of node >/dev/null || fail "already running in $dir"
  [ -d /sys/fs/cgroup/memory ] || fail "needs cgroup v1"
  local path tools
  for path in "$dir" "$scripts"; do
    case $path/ in /run/* | /var/lib/* | /var/log/*) fail "$path would be hidden from the node" ;; esac
  done
  [ -e "$dir/log/node.log" ] || [ ! -e "$state" -a ! -e "$dir/log" ] ||
    fail "$dir holds another program's files"
  sh "$scripts/setup.sh" --no-fuse --container-node >&2
  tools=$(sh "$scripts/conda.sh" kubernetes kubernetes-server=1.34 kubernetes-client=1.34 \
    kubernetes-helm=4.2.0 etcd coredns)
  mkdir -p "$dir"
  ln -sfT "$tools" "$dir/tools"
  stop # Remove the remains of a killed cluster.
  rm -rf "$dir/log"; mkdir "$dir/log"; touch "$dir/log/node.log"
  trap stop EXIT
  write_configuration
  start_node
  start_relay
  make_first_images >&2
  await "the node" kubectl wait --for condition=Ready node/node --timeout 10s
  await "the controllers" kubectl get serviceaccount/default configmap/kube-root-ca.crt
  await "the provisioner" kubectl get storageclass/directory
  await "DNS" node busybox nslookup -type=a kubernetes.default.svc.cluster.local "$node_ip"
  trap - EXIT
  printf 'export KUBECONFIG=%q PATH=%q:"$PATH"\n' "$KUBECONFIG" "$tools/bin"
}

node() {
  local pid; pid=$(pid_of node) || fail "not running in $dir"
  KUBECONFIG=$state/super-admin.conf \
    nsenter --target "$pid" --net --mount --uts --ipc --pid --wdns="$PWD" "$@"
}

import() { cat "${1:?image archive}" | node ctr --namespace k8s.io images import -; }

# Loads a directory as an image.
image() { # NAME:TAG ROOT ENTRYPOINT...
  local name=${1:?image name} root=${2:?root directory} work entrypoint='' word
  for word in "${@:3}"; do entrypoint+=${entrypoint:+,}\"$word\"; done
  work=$(mktemp -d -p "$state")
  tar -C "$root" -cf "$work/layer.tar" .
  cat >"$work/config.json" <<EOF
{"os": "linux", "architecture": "$(dpkg --print-architecture)",
 "config": {"Entrypoint": [$entrypoint], "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <"$work/layer.tar" | cut -d' ' -f1)"]}}
EOF
  echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"$name\"], \"Layers\": [\"layer.tar\"]}]" \
    >"$work/manifest.json"
  tar -C "$work" -c manifest.json config.json layer.tar | import -
  rm -r "$work"
}

# When the node's first process dies, the kernel ends the others and removes their mounts, links
# and firewall rules.
stop() {
  local name pid group
  [ -e "$dir/log/node.log" ] || return 0
  for name in relay node; do
    if pid=$(pid_of $name); then kill -KILL "$pid"; fi
    for _ in $(seq 120); do pid_of $name >/dev/null || break; sleep 0.5; done
    ! pid_of $name >/dev/null || fail "process $pid does not end"
  done
  [ ! -e "$dir/cgroups" ] || while read -r group; do
    for _ in $(seq 20); do
      [ -d "$group" ] || break
      find "$group" -depth -type d -delete 2>/dev/null || sleep 0.5
    done
    [ ! -d "$group" ] || fail "$group is still in use"
  done <"$dir/cgroups"
  rm -rf --one-file-system "$state" "$dir"/{cgroups,kubeconfig,node.pid,relay.pid}
}

"$verb" "$@"
