#!/bin/sh
# Runs a command in new PID, mount and network namespaces, which end when the command or the caller
# exits.
#
# ip(8) stores namespace names in /run. The inner shell reaps orphaned processes.
exec setpriv --pdeathsig KILL unshare --mount --net --pid --fork --kill-child --mount-proc \
  sh -c 'mount -t tmpfs weir-jepsen /run && ip link set lo up && "$@"; exit $?' sh "$@"
