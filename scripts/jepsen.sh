#!/bin/sh
# Runs workloads on real processes under faults; arguments are those of jepsen-like/main.ts.
#
# A run of root's is in namespaces of its own, of processes, mounts and the network, which has a host for each process
# (jepsen-like/cluster/). They end with it, and with this script, whatever ends those: the kernel takes all away that was in them.
# WEIR_TEST_WITHOUT=netns does without, and all processes share loopback, as they do for other users.
set -u
cd "$(dirname "$0")/.." || exit 1
case $(id -u),,${WEIR_TEST_WITHOUT:-}, in
  0,*,netns,*) hosts= ;;
  0,*) hosts=--netns ;;
  *) hosts= ;;
esac
if [ "${WEIR_TEST_DIST:-}" != 1 ]; then
  case ,${WEIR_TEST_WITHOUT:-}, in *,fuse,*) fuse=--no-fuse ;; *) fuse= ;; esac
  # The S3 server installs itself for who needs it, but not from within namespaces.
  case ,${WEIR_TEST_WITHOUT:-}, in *,s3,*) s3= ;; *) s3=${hosts:+--s3} ;; esac
  sh scripts/setup.sh $fuse $s3 $hosts >&2 || exit 1
  sh scripts/build.sh programs >&2 || exit 1
  export WEIR_TEST_DIST=1
fi
# Nothing from here on leaves the machine, and each of the many processes would take a tenth of a second to read them.
unset NODE_EXTRA_CA_CERTS

# History, logs and disks, unless --out says otherwise. What a killed run left is removed by the next.
for file in "${TMPDIR:-/tmp}"/weir-jepsen-*/under-way; do
  [ -f "$file" ] && [ ! -d "/proc/$(cat "$file")" ] && rm -rf "$(dirname "$file")"
done
out=${TMPDIR:-/tmp}/weir-jepsen-$$
mkdir "$out" || exit 1
echo $$ >"$out/under-way"

set -- node --import tsx jepsen-like/main.ts --out "$out" "$@"
if [ -n "$hosts" ]; then
  if ! unshare --mount --net --pid --fork true; then
    echo "Cannot run a workload: namespaces may not be made here. Do without by name: WEIR_TEST_WITHOUT=${WEIR_TEST_WITHOUT:+$WEIR_TEST_WITHOUT,}netns" >&2
    rm -rf "$out"
    exit 1
  fi
  # A server that runs already cannot be reached from in there.
  unset WEIR_TEST_S3
  export WEIR_JEPSEN_HOSTS=1
  set -- sh scripts/in-namespaces.sh "$@"
else
  echo "Without network namespaces, which root may make: all is on loopback behind proxies, with fewer kinds of fault" >&2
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
# Only a run that went wrong is worth a look.
if [ $status -eq 0 ] || [ -n "$interrupted" ]; then
  # What was killed may still be writing.
  for _ in 1 2 3 4 5 6 7 8 9 10; do
    rm -rf "$out" 2>/dev/null && break
    sleep 0.2
  done
else
  rmdir "$out" 2>/dev/null
fi
exit $status
