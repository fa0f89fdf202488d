#!/bin/sh
# Runs workloads on real processes under faults; arguments are those of jepsen-like/main.ts,
# or of the program that WEIR_JEPSEN_MAIN names.
#
# As root, a run gets its own PID, mount and network namespaces, with one host per process (jepsen-
# like/cluster/). The kernel cleans them up however the run or this script exits. For other users,
# or with WEIR_TEST_WITHOUT=netns, all processes share loopback.
set -u
cd "$(dirname "$0")/.." || exit 1
case $(id -u),,${WEIR_TEST_WITHOUT:-}, in
  0,*,netns,*) hosts= ;;
  0,*) hosts=--netns ;;
  *) hosts= ;;
esac
if [ "${WEIR_TEST_DIST:-}" != 1 ]; then
  case ,${WEIR_TEST_WITHOUT:-}, in *,fuse,*) fuse=--no-fuse ;; *) fuse= ;; esac
  # The S3 server is installed on demand, which is impossible inside the namespaces.
  case ,${WEIR_TEST_WITHOUT:-}, in *,s3,*) s3= ;; *) s3=${hosts:+--s3} ;; esac
  sh scripts/setup.sh $fuse $s3 $hosts >&2 || exit 1
  sh scripts/build.sh programs >&2 || exit 1
  export WEIR_TEST_DIST=1
fi
# The workload "upgrade" needs a released build, which cannot be made inside the namespaces either.
case " $* " in
  *[\ =,]upgrade[\ ,]*) needs_release=yes ;;
  *" --workload"*) needs_release= ;;
  *" --all "* | *" --repeat"*) needs_release=yes ;;
  *) needs_release= ;;
esac
[ -z "$needs_release" ] || node --import tsx jepsen-like/upgrade/build.ts || exit 1
# All further traffic is local, and loading extra certificates slows every process start.
unset NODE_EXTRA_CA_CERTS

# Default directory for history, logs and disks. Leftovers of killed runs are removed.
for file in "${TMPDIR:-/tmp}"/weir-jepsen-*/under-way; do
  [ -f "$file" ] && [ ! -d "/proc/$(cat "$file")" ] && rm -rf "$(dirname "$file")"
done
out=${TMPDIR:-/tmp}/weir-jepsen-$$
mkdir "$out" || exit 1
echo $$ >"$out/under-way"

set -- node --import tsx "${WEIR_JEPSEN_MAIN:-jepsen-like/main.ts}" --out "$out" "$@"
if [ -n "$hosts" ]; then
  if ! unshare --mount --net --pid --fork true; then
    echo "Cannot run a workload: this user cannot create namespaces. To run without them, set WEIR_TEST_WITHOUT=${WEIR_TEST_WITHOUT:+$WEIR_TEST_WITHOUT,}netns" >&2
    rm -rf "$out"
    exit 1
  fi
  # An already running server is unreachable from inside the namespaces.
  unset WEIR_TEST_S3
  export WEIR_JEPSEN_HOSTS=1
  set -- sh scripts/in-namespaces.sh "$@"
else
  echo "Network namespaces require root; using loopback proxies, which support fewer kinds of fault" >&2
  set -- setpriv --pdeathsig KILL "$@"
fi
"$@" &
child=$!
interrupted=
trap 'interrupted=yes; kill -KILL $child 2>/dev/null' INT TERM HUP
wait $child
status=$?
rm -f "$out/under-way"
if [ -n "$interrupted" ]; then
  wait $child
  status=143
fi
# Keep the directory only if the run failed.
if [ $status -eq 0 ] || [ -n "$interrupted" ]; then
  # Killed processes may still be writing.
  for _ in 1 2 3 4 5 6 7 8 9 10; do
    rm -rf "$out" 2>/dev/null && break
    sleep 0.2
  done
else
  rmdir "$out" 2>/dev/null
fi
exit $status
