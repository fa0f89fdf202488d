{{/* Parts that the cluster's workloads share. Unless noted, they take `(list $ COMPONENT)`. */}}

{{/* The checksum restarts the pods when weir.yaml changes. */}}
{{- define "weir.podMetadata" -}}
{{- $ := first . }}
{{- $own := get $.Values (last .) }}
{{- $labels := include "weir.selectorLabels" . | fromYaml }}
{{- $annotations := dict "kubectl.kubernetes.io/default-container" (last .) }}
{{- $_ := set $annotations "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "tmp" }}
{{- $_ := set $annotations "weir.io/config-checksum" (include "weir.config" $ | sha256sum) -}}
labels:
  {{- merge $labels ($own.podLabels | default dict) | toYaml | nindent 2 }}
annotations:
  {{- merge $annotations ($own.podAnnotations | default dict) | toYaml | nindent 2 }}
{{- end }}

{{- define "weir.podSpec" -}}
{{- $own := get (first .).Values (last .) -}}
serviceAccountName: {{ include "weir.name" . }}
{{ include "weir.restrictedPod" (first .) }}
{{- with pick $own "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" }}
{{ toYaml . }}
{{- end }}
{{- $affinity := deepCopy ($own.affinity | default dict) }}
{{- if $own.antiAffinity }}
{{- $affinity = merge $affinity (include "weir.antiAffinity" . | fromYaml) }}
{{- end }}
{{- if include "weir.needsOneNode" . }}
{{- $peers := dict "matchLabels" (include "weir.selectorLabels" . | fromYaml) }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $peers }}
{{- $together := dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) }}
{{- $affinity = merge $affinity (dict "podAffinity" $together) }}
{{- end }}
{{- with $affinity }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* Whether a component's pods share a ReadWriteOnce volume: "true" or "". */}}
{{- define "weir.needsOneNode" -}}
{{- $modes := list }}
{{- range include "weir.sharedVolumes" (first .) | fromYaml }}
{{- $modes = append $modes .accessMode }}
{{- end }}
{{- and (eq (last .) "worker") (has "ReadWriteOnce" $modes) | ternary "true" "" }}
{{- end }}

{{/* Takes `$`. The values of the volumes that all workers mount, by their section. */}}
{{- define "weir.sharedVolumes" -}}
{{- if not .Values.root.uri }}
root: {{ toJson .Values.root.volume }}
{{- end }}
{{- if eq .Values.jobs.engine "kubernetes" }}
jobs: {{ toJson .Values.jobs.volume }}
{{- end }}
{{- end }}

{{- define "weir.antiAffinity" -}}
{{- $peers := dict "matchLabels" (include "weir.selectorLabels" . | fromYaml) | toJson -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 100
      podAffinityTerm: { topologyKey: kubernetes.io/hostname, labelSelector: {{ $peers }} }
    - weight: 50
      podAffinityTerm: { topologyKey: topology.kubernetes.io/zone, labelSelector: {{ $peers }} }
  {{- if eq (get (first .).Values (last .)).antiAffinity "required" }}
  requiredDuringSchedulingIgnoredDuringExecution:
    - { topologyKey: kubernetes.io/hostname, labelSelector: {{ $peers }} }
  {{- end }}
{{- end }}

{{/* Ends with the list `env`, which the caller may continue. */}}
{{- define "weir.environment" -}}
{{- $own := get (first .).Values (last .) }}
{{- $proxy := include "weir.proxy" . | fromYaml }}
{{- with concat ($proxy.envFrom | default list) ($own.envFrom | default list) -}}
envFrom:
  {{- toYaml . | nindent 2 }}
{{ end -}}
env:
  - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
  - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
  - { name: HOME, value: /tmp }
  - { name: WEIR_CONFIG, value: /etc/weir/config/weir.yaml }
  {{- $limit := dig "resources" "limits" "memory" nil $own }}
  {{- if and $limit (eq (last .) "worker") (not (dig "memoryLimitBytes" nil (first .).Values.config)) }}
  {{- /* The requested memory includes 512 MiB for the worker. It gets three quarters of any more. */}}
  {{- $spareMiB := sub (div (include "weir.bytes" $limit) 0x100000) (include "weir.workerMemoryMiB" (first .)) }}
  - { name: WEIR_MEMORY_LIMIT_BYTES, value: {{ div (mul $spareMiB 3) 4 | max 0 | add 512 }}MiB }
  {{- end }}
  {{- with concat ($proxy.env | default list) ($own.env | default list) }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{/* Whether a component serves /metrics with a token: "true" or "". */}}
{{- define "weir.isScraped" -}}
{{- has (last .) (list "master" "worker" "gateway") | ternary "true" "" }}
{{- end }}

{{- define "weir.volumeMounts" -}}
- { name: config, mountPath: /etc/weir/config, readOnly: true }
- { name: certs, mountPath: /etc/weir/certs, readOnly: true }
- { name: tmp, mountPath: /tmp }
{{- if include "weir.isScraped" . }}
- { name: metrics, mountPath: /etc/weir/metrics, readOnly: true }
{{- end }}
{{- with (include "weir.proxy" . | fromYaml).volumeMounts }}
{{ toYaml . }}
{{- end }}
{{- with (get (first .).Values (last .)).extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Mode 288 is 0440. YAML parsers disagree about octal numbers. */}}
{{- define "weir.volumes" -}}
{{- $ := first . }}
{{- $role := has (last .) (list "cli" "backup") | ternary "admin" (last .) -}}
- name: config
  configMap: { name: {{ include "weir.name" (list $ "config") }} }
- name: certs
  secret: { secretName: {{ include "weir.name" (list $ $role) }}, defaultMode: 288 }
- name: tmp
  emptyDir: {}
{{- if include "weir.isScraped" . }}
- name: metrics
  secret: { secretName: {{ include "weir.name" (list $ "metrics") }}, defaultMode: 288 }
{{- end }}
{{- with (include "weir.proxy" . | fromYaml).volumes }}
{{ toYaml . }}
{{- end }}
{{- with (get $.Values (last .)).extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/*
Takes `(list PORT MIN_READY_SECONDS)`. The delay is part of the probe because disruption budgets,
and parallel StatefulSets in older versions of Kubernetes, ignore `spec.minReadySeconds`. Liveness
fails only after ten minutes without any response, because a restart does not cure overload.
*/}}
{{- define "weir.probes" -}}
readinessProbe:
  httpGet: { scheme: HTTPS, port: {{ first . }}, path: /readyz }
  initialDelaySeconds: {{ last . }}
  periodSeconds: 3
  timeoutSeconds: 5
livenessProbe:
  httpGet: { scheme: HTTPS, port: {{ first . }}, path: /livez }
  periodSeconds: 30
  timeoutSeconds: 30
  failureThreshold: 20
{{- end }}

{{/* Pods start together, since no master is ready without a quorum. Updates are still serial. */}}
{{- define "weir.statefulSetSpec" -}}
{{- $ := first . -}}
serviceName: {{ include "weir.name" . }}
replicas: {{ (get $.Values (last .)).replicas }}
podManagementPolicy: Parallel
updateStrategy: { type: {{ $.Values.cluster.updateStrategy }} }
selector:
  matchLabels:
    {{- include "weir.selectorLabels" . | nindent 4 }}
{{- end }}

{{/* The spec of a PersistentVolumeClaim. Takes an object with `size` and `storageClass`. */}}
{{- define "weir.claimSpec" -}}
accessModes: [{{ .accessMode | default "ReadWriteOnce" }}]
resources: { requests: { storage: {{ .size }} } }
{{- with .storageClass }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "weir.sharedClaimSpec" -}}
{{ include "weir.claimSpec" (merge (deepCopy .) (dict "accessMode" "ReadWriteMany")) }}
{{- end }}
