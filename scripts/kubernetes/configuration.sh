# Part of ../kubernetes.sh: the configuration files of the node's daemons.

write_configuration() {
  mkdir -p "$state"/{cni,var-lib}
  cat >"$state/kubeadm.yaml" <<EOF
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $node_ip}
nodeRegistration: {name: node, criSocket: "unix:///run/containerd/containerd.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v1.34.0
certificatesDir: $pki
encryptionAlgorithm: ECDSA-P256
networking: {serviceSubnet: $service_range}
apiServer: {certSANs: [127.0.0.1]}
EOF
  cat >"$state/containerd.toml" <<EOF
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"] # it would write to /opt
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:local"
restrict_oom_score_adj = true # lowering the score takes CAP_SYS_RESOURCE, which root may lack
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$state/cni"}
EOF
  cat >"$state/cni/pods.conflist" <<EOF
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "bridge", "bridge": "pods", "isDefaultGateway": true, "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "$pod_range"}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
EOF
  cat >"$state/kubelet.yaml" <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $pki/ca.crt}}
clusterDNS: [$node_ip]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /var/lib/kubelet/volume-plugins
failSwapOn: false
oomScoreAdj: 0
protectKernelDefaults: true # fail rather than change a sysctl of the machine
evictionHard: {memory.available: "0%", nodefs.available: "0%", imagefs.available: "0%"}
imageGCHighThresholdPercent: 100 # a collected image could not be pulled again
EOF
  cat >"$state/Corefile" <<EOF
. {
  bind $node_ip
  errors
  kubernetes cluster.local in-addr.arpa {
    kubeconfig $state/super-admin.conf kubernetes-super-admin@kubernetes
    pods insecure
  }
}
EOF
}
