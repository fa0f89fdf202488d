{{- if .Values.csi.enabled }}
{{- $csi := list . "csi" }}
{{- $driver := .Values.csi.driverName }}
{{- $kubelet := clean .Values.csi.kubeletDir }}
{{- $state := printf "/run/weir-csi/%s" $driver }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ $driver }}
  labels:
    {{- include "weir.labels" $csi | nindent 4 }}
    security.openshift.io/csi-ephemeral-volume-profile: restricted
spec:
  attachRequired: false
  podInfoOnMount: true
  # kubelet then passes a renewed Secret to the mounts of running pods.
  requiresRepublish: true
  # Otherwise a pod's fsGroup could change the group and mode of every file in the volume.
  fsGroupPolicy: None
  volumeLifecycleModes: [Persistent{{ if .Values.csi.inlineVolumes }}, Ephemeral{{ end }}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "weir.metadata" $csi | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "weir.selectorLabels" $csi | nindent 6 }}
  updateStrategy:
    # A node must never run two drivers, because they would change the same records.
    rollingUpdate: { maxSurge: 0, maxUnavailable: 10% }
  template:
    metadata:
      labels:
        {{- include "weir.labels" $csi | nindent 8 }}
      annotations:
        # The driver must stay to unmount the volumes of evicted pods.
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
    spec:
      {{- include "weir.csi.pod" . | nindent 6 }}
      serviceAccountName: {{ include "weir.name" $csi }}
      nodeSelector:
        {{- toYaml .Values.csi.nodeSelector | nindent 8 }}
      containers:
        - name: csi
          {{- include "weir.csi.container" . | nindent 10 }}
          command: [weir, kubernetes, csi]
          args:
            - --driver-name={{ $driver }}
            - --node-name=$(NODE_NAME)
            - --kubelet-dir={{ $kubelet }}
            - --state-dir={{ $state }}
            - --ready-file=/tmp/registered
            - --max-mounts-per-namespace={{ .Values.csi.maxMountsPerNamespace }}
            - --mount-pod
            - {{ include "weir.csi.mountPod" . | fromYaml | toJson | replace "$" "$$" | quote }}
          env:
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
          startupProbe:
            exec: { command: [test, -e, /tmp/registered] }
            periodSeconds: 3
            timeoutSeconds: 10
            failureThreshold: 100
          resources:
            {{- toYaml .Values.csi.resources | nindent 12 }}
          volumeMounts:
            - { name: pods, mountPath: {{ $kubelet }}/pods, mountPropagation: Bidirectional }
            - { name: state, mountPath: {{ $state }}, mountPropagation: Bidirectional }
            - { name: plugin, mountPath: {{ $kubelet }}/plugins/{{ $driver }} }
            - { name: registry, mountPath: {{ $kubelet }}/plugins_registry }
      volumes:
        - name: pods
          hostPath: { path: {{ $kubelet }}/pods, type: Directory }
        - name: state
          hostPath: { path: {{ $state }}, type: DirectoryOrCreate }
        - name: plugin
          hostPath: { path: {{ $kubelet }}/plugins/{{ $driver }}, type: DirectoryOrCreate }
        - name: registry
          hostPath: { path: {{ $kubelet }}/plugins_registry, type: Directory }
{{- if hasPrefix "system-" .Values.csi.priorityClassName }}
---
# GKE admits pods of a system priority class only to namespaces that have a quota for it.
apiVersion: v1
kind: ResourceQuota
metadata:
  {{- include "weir.metadata" $csi | nindent 2 }}
spec:
  hard: { pods: 1M }
  scopeSelector:
    matchExpressions:
      - { scopeName: PriorityClass, operator: In, values: [{{ .Values.csi.priorityClassName }}] }
{{- end }}
{{- end }}
