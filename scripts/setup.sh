#!/bin/sh
# Installs missing dependencies: npm packages from the lock file and Debian packages with apt-get.
# If it cannot, it prints the commands to run and exits with 1. It prints nothing when everything is
# installed.
#
#   setup.sh [OPTION...]
#   setup.sh --npm-only    installs no Debian package
#     --no-fuse         skip the FUSE packages
#     --s3              add the S3 test server
#     --tools           add common programs that tests and benchmarks call, such as Python and curl
#     --etcd            add etcd, the baseline of the metadata benchmarks
#     --programs        add the programs that are tested on a mount
#     --venv            require Python 3.15 with virtual environments
#     --maven           require JDK 25 and Maven 3.10
#     --netns           add the tools for network namespaces and partitions
#     --prometheus      add Prometheus and promtool
#     --browser         add Chromium, unless CHROMIUM names an executable
#     --torch           the same as --venv, because torch-python.sh installs PyTorch on first use
#     --dlio            add the PyTorch of Debian's Python, on which the DLIO benchmark runs
#     --slurm, --dask   add that job engine
#     --docker          add debootstrap, and a Docker engine unless one responds
#     --container-node  add the container runtime and network tools of a Kubernetes node
set -u
cd "$(dirname "$0")/.." || exit 1
want_fuse=yes want_s3=no want_programs=no want_netns=no want_slurm=no want_dask=no
want_prometheus=no want_browser=no want_venv=no want_dlio=no want_maven=no
want_docker=no want_container_node=no want_tools=no want_etcd=no
for argument in "$@"; do
  case $argument in
    --no-fuse) want_fuse=no ;;
    --venv | --torch) want_venv=yes ;;
    --maven) want_maven=yes ;;
    --tools) want_tools=yes ;;
    --etcd) want_etcd=yes ;;
    --s3) want_s3=yes ;;
    --programs) want_programs=yes ;;
    --netns) want_netns=yes ;;
    --prometheus) want_prometheus=yes ;;
    --browser) want_browser=yes ;;
    --slurm) want_slurm=yes ;;
    --dask) want_dask=yes ;;
    --docker) want_docker=yes ;;
    --container-node) want_container_node=yes ;;
    --dlio) want_dlio=yes ;;
  esac
done
PATH=$PATH:/usr/sbin:/sbin

complain() { printf '%s\n' "$*" >&2; }

# --- Node ---
if ! command -v node >/dev/null 2>&1; then
  complain "Cannot set up Weir: Node.js is missing, expected 26 or newer (https://nodejs.org, or your system's package)"
  exit 1
fi
version=$(node -p process.versions.node)
if [ "${version%%.*}" -lt 26 ]; then
  complain "Cannot set up Weir: Node.js is $version, expected 26 or newer (https://nodejs.org, or your system's package)"
  exit 1
fi

# --- npm packages: install if missing, incomplete, or the lock file changed ---
stamp=node_modules/.weir-lock.json
packages_are_current() {
  [ -e node_modules/.package-lock.json ] || return 1
  if [ -e "$stamp" ]; then cmp -s package-lock.json "$stamp" && return 0; fi
  [ node_modules/.package-lock.json -nt package-lock.json ]
}
if ! packages_are_current; then
  if [ -L node_modules ]; then
    # npm would empty what the link points to, which may be in use elsewhere.
    complain "Cannot install npm packages: node_modules is a link to another directory. Hint: rm node_modules, then run it again"
    exit 1
  fi
  echo "Installing npm packages …"
  log=$(mktemp) || exit 1
  # As in the image: if its install script failed, npm would drop fuse-native silently.
  if ! npm ci --ignore-scripts --include=dev --no-audit --no-fund --loglevel=error >"$log" 2>&1; then
    tail -n 20 "$log" >&2
    rm -f "$log"
    complain "Cannot set up Weir: npm ci failed (above). Hint: see that the package registry can be reached, then run it again"
    exit 1
  fi
  rm -f "$log"
fi
cmp -s package-lock.json "$stamp" || cp package-lock.json "$stamp"
[ "${1:-}" != --npm-only ] || exit 0

# --- Debian packages, detected by the files they provide ---
has_library() {
  for directory in /lib /usr/lib /usr/local/lib /lib/*-linux-gnu /usr/lib/*-linux-gnu /lib64 /usr/lib64; do
    [ -e "$directory/$1" ] && return 0
  done
  return 1
}
fuse_binding=node_modules/fuse-native/prebuilds/linux-$(node -p process.arch)/node.napi.node
lacks_fuse_binding() {
  [ "$want_fuse" = yes ] && [ -d node_modules/fuse-native ] && [ ! -e "$fuse_binding" ]
}
missing_packages() {
  command -v nats-server >/dev/null 2>&1 || echo nats-server
  # Only root can start the sandbox.
  [ "$(id -u)" -ne 0 ] || command -v keyctl >/dev/null 2>&1 || echo keyutils
  if [ "$want_fuse" = yes ]; then
    { command -v fusermount3 && command -v fusermount; } >/dev/null 2>&1 || echo fuse3
    has_library libfuse.so.2 || echo libfuse2
  fi
  if [ "$want_s3" = yes ]; then
    command -v radosgw >/dev/null 2>&1 || echo radosgw
    command -v ceph-mon >/dev/null 2>&1 || echo ceph-mon
    command -v ceph-osd >/dev/null 2>&1 || echo ceph-osd
  fi
  if [ "$want_tools" = yes ] || [ "$want_programs" = yes ]; then
    for program in curl git make openssl python3; do
      command -v $program >/dev/null 2>&1 || echo $program
    done
    command -v pgrep >/dev/null 2>&1 || echo procps
    perl -MTime::HiRes -e 1 >/dev/null 2>&1 || echo perl
  fi
  if [ "$want_etcd" = yes ]; then
    command -v etcd >/dev/null 2>&1 || echo etcd-server
    command -v etcdctl >/dev/null 2>&1 || echo etcd-client
  fi
  if [ "$want_programs" = yes ]; then
    for program in rsync fio strace jq zsh fish; do
      command -v $program >/dev/null 2>&1 || echo $program
    done
  fi
  if [ "$want_programs" = yes ] || [ "$want_netns" = yes ] || lacks_fuse_binding; then
    command -v gcc >/dev/null 2>&1 || echo gcc
    [ -e /usr/include/stdio.h ] || echo libc6-dev
  fi
  if [ "$want_netns" = yes ]; then
    command -v ip >/dev/null 2>&1 || echo iproute2
    command -v nft >/dev/null 2>&1 || echo nftables
    command -v mkfs.ext4 >/dev/null 2>&1 || echo e2fsprogs
  fi
  if [ "$want_prometheus" = yes ]; then
    command -v prometheus >/dev/null 2>&1 || echo prometheus
  fi
  if [ "$want_browser" = yes ]; then
    command -v "${CHROMIUM:-chromium}" >/dev/null 2>&1 || echo chromium
  fi
  if [ "$want_slurm" = yes ]; then
    command -v munged >/dev/null 2>&1 || echo munge
    command -v slurmctld >/dev/null 2>&1 || echo slurmctld
    command -v slurmd >/dev/null 2>&1 || echo slurmd
  fi
  if [ "$want_dask" = yes ]; then
    [ -d /usr/lib/python3/dist-packages/distributed ] || echo python3-distributed
  fi
  if [ "$want_dlio" = yes ]; then
    /usr/bin/python3 -c 'import ensurepip' >/dev/null 2>&1 || echo python3-venv
    [ -d /usr/lib/python3/dist-packages/torch ] || echo python3-torch
    [ -d /usr/lib/python3/dist-packages/PIL ] || echo python3-pil
  fi
  if [ "$want_docker" = yes ]; then
    { command -v dockerd || docker info; } >/dev/null 2>&1 || echo docker.io
    command -v debootstrap >/dev/null 2>&1 || echo debootstrap
  fi
  if [ "$want_container_node" = yes ]; then
    for program in containerd runc iptables socat; do
      command -v $program >/dev/null 2>&1 || echo $program
    done
    command -v ip >/dev/null 2>&1 || echo iproute2
    command -v pgrep >/dev/null 2>&1 || echo procps
    [ -e /usr/bin/tini-static ] || echo tini
    [ -e /usr/lib/cni/bridge ] || echo containernetworking-plugins
    { [ -e /bin/busybox ] && ! ldd /bin/busybox; } >/dev/null 2>&1 || echo busybox-static
  fi
}
purpose_of() {
  case $1 in
    nats-server) echo "carries block bytes between workers and clients" ;;
    keyutils) echo "keeps sandboxed jobs from the worker's kernel keys" ;;
    fuse3) echo "mounts file systems (fusermount)" ;;
    libfuse2) echo "libfuse.so.2, used by the fuse-native package" ;;
    curl | git | make | openssl | perl | procps | python3) echo "called by tests and benchmarks" ;;
    gcc | libc6-dev) echo "compiles test programs, and fuse-native where it has no binary" ;;
    etcd-*) echo "the baseline of the metadata benchmarks" ;;
    rsync | fio) echo "run on a mount by the tests" ;;
    zsh | fish) echo "used by the test of shell completion" ;;
    jq) echo "used by the scripts in test/scenarios" ;;
    prometheus) echo "checks metrics and alert rules in the monitoring tests" ;;
    chromium) echo "shows the dashboard in the browser tests" ;;
    strace) echo "sees which files a program opens (weir run --trace)" ;;
    iproute2 | nftables | e2fsprogs) echo "simulates hosts, disks and partitions in fault tests" ;;
    munge | slurmctld | slurmd | python3-distributed) echo "runs jobs in the Slurm and Dask tests" ;;
    python3-venv | python3-torch | python3-pil) echo "used by the DLIO benchmark" ;;
    docker.io | debootstrap) echo "builds and runs images in tests" ;;
    container* | runc | iptables | socat | tini | busybox-static)
      echo "part of the Kubernetes test cluster" ;;
    *) echo "the S3 server of the tests" ;;
  esac
}

missing=$(missing_packages)
if [ -n "$missing" ]; then
  as_root=none
  if command -v apt-get >/dev/null 2>&1; then
    if [ "$(id -u)" -eq 0 ]; then
      as_root=
    elif command -v sudo >/dev/null 2>&1 && sudo -n true 2>/dev/null; then
      as_root="sudo -n"
    fi
  fi
  if [ "$as_root" != none ]; then
    echo "Installing Debian packages:" $missing "…"
    log=$(mktemp) || exit 1
    install() {
      $as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" \
        -o DPkg::Lock::Timeout=600 >>"$log" 2>&1
    }
    updated=no
    # apt-get is slow, so install individually only the packages that are still missing.
    install $missing
    for package in $(missing_packages); do
      alternative=$package
      [ "$package" = libfuse2 ] && alternative=libfuse2t64 # its name since the 64-bit time transition
      install "$package" || install "$alternative" && continue
      if [ "$updated" = no ]; then
        updated=yes
        $as_root apt-get update -qq >>"$log" 2>&1
        install "$package" || install "$alternative"
      fi
    done
    # These packages start system services that Weir does not use. One would occupy port 4222.
    for package in $missing; do
      [ "$package" != etcd-server ] || package=etcd
      case $package in
        nats-server | etcd | prometheus | munge | slurmctld | slurmd)
          if [ -d /run/systemd/system ]; then
            $as_root systemctl disable --now "$package"
          else
            $as_root service "$package" stop
          fi >/dev/null 2>&1 ;;
      esac
    done
    missing=$(missing_packages)
    [ -z "$missing" ] || tail -n 10 "$log" >&2
    rm -f "$log"
  fi
fi
failed=no
for package in $missing; do
  name=$package
  [ "$package" = libfuse2 ] && name="libfuse2 (libfuse2t64 on newer releases)"
  complain "Missing: $name: $(purpose_of "$package"). Install it with:  sudo apt-get install $package"
  failed=yes
done

# --- Python and Java, which must be newer than Debian's ---
# require NAME VERSION SOURCE COMMAND...: checks the first version that the command prints.
require() {
  name=$1 expected=$2 source=$3
  shift 3
  # The version must start a word, because Debian's Maven prints colour codes.
  found=$("$@" 2>/dev/null | grep -oE '(^| )[0-9]+(\.[0-9]+)*' | head -n 1 | tr -d ' ')
  if [ -z "$found" ] || ! printf '%s\n' "$expected" "$found" | sort -CV; then
    complain "Missing: $name $expected or newer, found ${found:-none}. Install it from $source, and put its $1 first in PATH"
    failed=yes
  fi
}
if [ "$want_venv" = yes ]; then
  require "Python with venv" 3.15 https://www.python.org \
    python3 -c 'import ensurepip, sys; print(sys.version)'
fi
if [ "$want_maven" = yes ]; then
  require JDK 25 https://adoptium.net javac --version
  require Maven 3.10 https://maven.apache.org mvn --batch-mode --version
fi

if [ "$failed" = no ] && lacks_fuse_binding; then
  echo "Compiling fuse-native …"
  sh scripts/build-fuse-native.sh "$fuse_binding" ||
    complain "Warning: without fuse-native, mounts cannot use transport=native"
fi

# --- the FUSE device ---
if [ "$want_fuse" = yes ]; then
  if [ ! -e /dev/fuse ]; then
    complain "Missing: /dev/fuse. Hint:  sudo modprobe fuse  (in a container: --device /dev/fuse --cap-add SYS_ADMIN), or start without a mount: --no-fuse (tests: WEIR_TEST_WITHOUT=fuse)"
    failed=yes
  elif [ ! -r /dev/fuse ] || [ ! -w /dev/fuse ]; then
    complain "Not accessible: /dev/fuse is $(stat -c '%A, owner %U' /dev/fuse). Fix until the next boot:  sudo chmod 666 /dev/fuse  For good:  echo 'KERNEL==\"fuse\", MODE=\"0666\"' | sudo tee /etc/udev/rules.d/99-fuse.rules  Or go without a mount: --no-fuse (tests: WEIR_TEST_WITHOUT=fuse)"
    failed=yes
  fi
fi
if [ "$failed" = yes ]; then
  complain "Cannot set up Weir: see what is missing above, then run this again"
  exit 1
fi
