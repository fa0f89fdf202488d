#!/usr/bin/env bash
# Runs generic tests of xfstests on two mounts of a running cluster, and prints one line per test.
# Usage, as root: bash scripts/xfstests.sh XFSTESTS CONFIG DIRECTORY RESULTS [NUMBER…]
#   XFSTESTS   a built copy of xfstests, which is under the GPL and therefore not included
#   CONFIG     the cluster's weir.yaml
#   DIRECTORY  a directory in Weir, in which each test gets `N/test` and `N/scratch`
#   RESULTS    a local directory for the logs
#   NUMBER     default: the group `quick`
# XFSTESTS_TIMEOUT limits each test, in seconds (default: 240).
set -euo pipefail
if [ -z "${WEIR_XFSTESTS_NAMESPACE:-}" ]; then
  WEIR_XFSTESTS_NAMESPACE=1 exec unshare --mount --propagation private bash "$0" "$@"
fi
[ $# -ge 4 ] || { sed -n '3,9s/^# //p' "$0" >&2; exit 2; }
suite=$(realpath "$1") config=$(realpath "$2") directory=$3 results=$(realpath -m "$4")
shift 4
weir=("$(command -v node)" "$(realpath "$(dirname "$0")/../dist/programs/cli/main.js")")
[ $# -gt 0 ] || set -- $(awk '/ quick/ { print $1 }' "$suite/tests/generic/group.list")
mkdir -p "$results"
work=$(mktemp -d)
chmod 755 "$work"
mount -t tmpfs none "$work"
trap 'umount -l "$work"; rmdir "$work"' EXIT
mkdir "$work"/{test,scratch,sbin}

# The helper exists only in this mount namespace. The source, weir-test or weir-scratch, names the subdirectory.
cat >"$work/sbin/mount.fuse.weir" <<HELPER
#!/usr/bin/env bash
case " \$* " in
  *remount*) exec ${weir[*]@Q} fuse helper "\$@" ;;
esac
source=\$1 target=\$2 options=
shift 2
while [ \$# -gt 0 ]; do [ "\$1" != -o ] || options=\$2,; shift; done
exec ${weir[*]@Q} fuse helper --config ${config@Q} "\$source" "\$target" \\
  -o "\${options}allow_other,subdir=\$(cat ${work@Q}/directory)/\${source#weir-}"
HELPER
chmod 755 "$work/sbin/mount.fuse.weir"
mount -t overlay overlay -o "lowerdir=$work/sbin:/usr/sbin" /usr/sbin
# xfstests expects the type `fuse` from df, which shows the subtype too.
sed "s|-e 's/nfs4/nfs/'|& -e 's/fuse.weir/fuse/'|" "$suite/common/rc" >"$work/rc"
mount --bind "$work/rc" "$suite/common/rc"

export FSTYP=fuse FUSE_SUBTYP=.weir RESULT_BASE=$results
export TEST_DEV=weir-test TEST_DIR=$work/test SCRATCH_DEV=weir-scratch SCRATCH_MNT=$work/scratch
cd "$suite"
for number; do
  echo "$directory/$number" >"$work/directory"
  "${weir[@]}" fs mkdir --config "$config" -p "$directory/$number"/{test,scratch} >/dev/null
  log=$results/$number.log status=0 SECONDS=0
  timeout -k 10 "${XFSTESTS_TIMEOUT:-240}" ./check "generic/$number" >"$log" 2>&1 || status=$?
  if [ "$status" -ge 124 ]; then outcome=timeout
  elif [ "$status" -ne 0 ]; then outcome=failed
  else outcome=$(grep -om1 '\[not run\].*' "$log" || echo passed)
  fi
  echo "$number ${SECONDS}s $outcome"
  umount -l "$TEST_DIR" "$SCRATCH_MNT" 2>/dev/null || true
done
