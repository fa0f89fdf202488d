#!/bin/sh
# Runs a command in new namespaces of processes, mounts and the network. They end with it, and with who has started this.
#
# ip(8) keeps its names in /run. The shell inside takes leave of processes whose parents have ended.
exec setpriv --pdeathsig KILL unshare --mount --net --pid --fork --kill-child --mount-proc \
  sh -c 'mount -t tmpfs weir-jepsen /run && ip link set lo up && "$@"; exit $?' sh "$@"
