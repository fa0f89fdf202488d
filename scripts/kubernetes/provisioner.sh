#!/usr/bin/env bash
# Provides the default StorageClass of the one-node cluster: a directory for each claim, deleted
# with the claim. The volumes are `local`, because kubelet does not apply fsGroup to a hostPath.
set -uo pipefail
volumes=/var/lib/volumes

provision() { # UID NAMESPACE NAME SIZE ACCESS_MODES
  install -d -m 755 "$volumes/pvc-$1"
  kubectl create --validate=false --filename - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-$1, labels: {provisioner: directory}}
spec:
  storageClassName: directory
  claimRef: {uid: "$1", namespace: "$2", name: "$3"}
  capacity: {storage: "$4"}
  accessModes: $5
  local: {path: $volumes/pvc-$1}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node]}]
END
}

# Prints a line for each change. Each new watch lists all objects again, which retries failures.
watch() { # FIELDS ARGUMENT...
  while :; do
    kubectl get "${@:2}" --watch --request-timeout 60s --output "jsonpath=$1{'\n'}"
    sleep 1
  done
}

kubectl apply --filename - <<END || exit
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: directory
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
provisioner: weir.io/test-directory
END

watch '{.status.phase} {.metadata.name}' persistentvolumes --selector provisioner=directory |
  while read -r phase name; do
    [ "$phase" = Released ] || continue
    rm -rf --one-file-system "$volumes/${name:?}"
    kubectl delete persistentvolume "$name" --ignore-not-found --wait=false
  done &

fields='{.spec.storageClassName}/{.spec.volumeName} {.metadata.uid} {.metadata.namespace}'
fields+=' {.metadata.name} {.spec.resources.requests.storage} {.spec.accessModes}'
watch "$fields" persistentvolumeclaims --all-namespaces | while read -ra claim; do
  [ "${claim[0]}" = directory/ ] && [ ! -d "$volumes/pvc-${claim[1]}" ] || continue
  provision "${claim[@]:1}" || rmdir "$volumes/pvc-${claim[1]}"
done
