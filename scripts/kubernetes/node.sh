# Part of ../kubernetes.sh: isolates the node from the machine, and starts its daemons.

# Moves this process to a child of its cgroup in every hierarchy, so that the caller's limits also
# apply to the pods.
enter_cgroups() {
  local controllers path root group
  while IFS=: read -r _ controllers path; do
    controllers=${controllers#name=}
    root=/sys/fs/cgroup/${controllers:-unified}
    [ -d "$root" ] || continue
    group=$root${path%/}/kubernetes-$BASHPID
    mkdir "$group"; echo "$group" >>"$dir/cgroups"
    case $controllers in
      cpuset) cat "$group/../cpuset.cpus" >"$group/cpuset.cpus"
        cat "$group/../cpuset.mems" >"$group/cpuset.mems" ;;
      cpu | cpu,*) echo 8192 >"$group/cpu.shares" ;; # the weight of eight daemons
    esac
    echo "$BASHPID" >"$group/cgroup.procs"
  done <<<"$(cat /proc/self/cgroup)"
}

isolate_mounts() {
  local target controllers setting
  # Copies of other programs' FUSE mounts and namespaces would prevent their removal.
  awk '$3 ~ /^(fuse|nsfs)/ { print $2 }' /proc/mounts | tac |
    while read -r target; do umount -lcin "$(printf %b "$target")" || true; done
  mount -t tmpfs tmpfs /run
  mount --bind "$state/var-lib" /var/lib
  mount --bind "$dir/log" /var/log
  # Mounted afresh, /sys shows only the node's links, and the node's cgroups as the roots.
  umount -l /sys; mount -t sysfs sysfs /sys; mount -t tmpfs tmpfs /sys/fs/cgroup
  for controllers in $(cut -d: -f2 /proc/self/cgroup); do
    mount --mkdir -t cgroup -o "${controllers/#name=/none,name=}" cgroup \
      "/sys/fs/cgroup/${controllers#name=}"
  done
  # kubelet insists on these machine-wide sysctls. Show it plain files instead of changing them.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    target=$(mktemp -p /run)
    echo "${setting#*=}" >"$target"
    mount --bind "$target" "/proc/sys/${setting%=*}"
  done
  mount --make-rshared / # for mountPropagation: shared with the pods, not with the machine
}

make_network() {
  hostname node
  ip link set lo up
  ip link add pods address 02:00:00:00:00:01 type bridge
  ip address add "$node_ip/24" dev pods
  ip link set pods up
  ip route add "$service_range" dev pods
  sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1 # both are per namespace
}

daemon() { { "$@" >"$dir/log/$1.log" 2>&1 || true; echo "$1" >>"$dir/log/exited"; } & }

# Runs inside the node's namespaces until the node is stopped.
boot() {
  [ "$PPID" = 1 ] && [ "$(ip -o link show up)" = "" ] || fail "boot is for start to call"
  trap 'echo node >>"$dir/log/exited"' EXIT
  isolate_mounts
  make_network
  cd "$state"
  daemon containerd --config containerd.toml
  daemon etcd --data-dir /run/etcd --listen-client-urls http://127.0.0.1:2379 \
    --advertise-client-urls http://127.0.0.1:2379
  kubeadm init phase certs all --config kubeadm.yaml
  kubeadm init phase kubeconfig all --config kubeadm.yaml --kubeconfig-dir "$state"
  # With etcd before 3.4.31, the watch cache fails watches that name no resourceVersion.
  daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$node_ip" \
    --service-cluster-ip-range "$service_range" --watch-cache=false --allow-privileged \
    --authorization-mode Node,RBAC --client-ca-file pki/ca.crt --tls-cert-file pki/apiserver.crt \
    --tls-private-key-file pki/apiserver.key --kubelet-preferred-address-types InternalIP \
    --kubelet-client-certificate pki/apiserver-kubelet-client.crt \
    --kubelet-client-key pki/apiserver-kubelet-client.key \
    --service-account-issuer https://kubernetes.default.svc.cluster.local \
    --service-account-key-file pki/sa.pub --service-account-signing-key-file pki/sa.key
  daemon socat UNIX-LISTEN:api.sock,fork,backlog=128 TCP:127.0.0.1:6443
  await "the API server" kubectl --kubeconfig super-admin.conf get --raw /readyz
  kubectl --kubeconfig super-admin.conf create clusterrolebinding kubelet-client \
    --clusterrole system:kubelet-api-admin --user kube-apiserver-kubelet-client # for exec
  daemon kube-controller-manager --kubeconfig controller-manager.conf --leader-elect=false \
    --secure-port 0 --use-service-account-credentials \
    --service-account-private-key-file pki/sa.key --root-ca-file pki/ca.crt \
    --flex-volume-plugin-dir /var/lib/kubelet/volume-plugins
  daemon kube-scheduler --kubeconfig scheduler.conf --leader-elect=false --secure-port 0
  daemon kubelet --config kubelet.yaml --kubeconfig kubelet.conf --node-ip "$node_ip"
  daemon kube-proxy --kubeconfig super-admin.conf --cluster-cidr "$pod_range" --oom-score-adj 0 \
    --conntrack-max-per-core 0 # the size of that table is machine-wide
  daemon coredns -conf Corefile
  provisioner() { KUBECONFIG=super-admin.conf bash "$scripts/kubernetes/provisioner.sh"; }
  daemon provisioner
  touch booted
  wait
}
