#!/usr/bin/env bash
# SeaweedFS from conda-forge as a benchmark peer: master, volume server, filer and a mount at DIR/mnt, on loopback.
# It keeps one copy and runs no consensus for file metadata, so it does less per file than Weir.
#   seaweedfs.sh start DIR | remount DIR | stop DIR      WEED names an installed binary; MOUNT_OPTS go to `weed mount`
set -euo pipefail
verb=${1:?start, remount or stop} dir=$(realpath -m "${2:?directory}")
weed=${WEED:-$(sh "$(dirname "$0")/../../scripts/conda.sh" seaweedfs seaweedfs=4.18)/bin/weed}
state=$dir/state master=127.0.0.1:17333
loopback=(-ip=127.0.0.1 -ip.bind=127.0.0.1)

spawn() { (cd "$state"; exec setsid "$weed" -logtostderr=true "$@") >"$state/$1.log" 2>&1 </dev/null & echo $! >"$state/$1.pid"; }
end() { [ ! -f "$state/$1.pid" ] || { kill -9 "$(cat "$state/$1.pid")" 2>/dev/null || true; rm "$state/$1.pid"; }; }
await() { for _ in $(seq 240); do "$@" >/dev/null 2>&1 && return; sleep 0.5; done; echo "timed out: $*" >&2; return 1; }
detach() { ! mountpoint -q "$dir/mnt" || { umount "$dir/mnt"; sleep 2; }; end mount; }

remount() {
  detach; rm -rf "$state/cache"; mkdir -p "$state/cache" "$dir/mnt"
  spawn mount -filer=127.0.0.1:17335 -dir="$dir/mnt" -cacheDir="$state/cache" -localSocket="$state/mount.sock" ${MOUNT_OPTS:-}
  await mountpoint -q "$dir/mnt"
}

start() {
  mkdir -p "$state"/{master,volume,filer}
  spawn master "${loopback[@]}" -port=17333 -mdir="$state/master" -peers=none -telemetry=false -volumeSizeLimitMB=4096
  await sh -c "curl -sf -m 10 $master/cluster/status | grep -q 'IsLeader.:true'"
  spawn volume "${loopback[@]}" -port=17334 -dir="$state/volume" -max=32 -mserver=$master
  spawn filer "${loopback[@]}" -port=17335 -master=$master -defaultStoreDir="$state/filer" -localSocket="$state/filer.sock"
  await sh -c "curl -sf -m 20 $master/dir/assign | grep -q fid"
  await curl -sf -m 10 127.0.0.1:17335/
  await grep -q "Registered Volume 7" "$state/master.log" # writes fail while the first volumes are being made
  remount
}

stop() { detach; for part in filer volume master; do end $part; done; sleep 1; rm -rf "$state"; }

"$verb"
