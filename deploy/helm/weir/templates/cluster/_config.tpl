{{/* The settings that the chart derives from its values. `config` may not set them. */}}
{{- define "weir.managedConfig" -}}
masters:
  {{- range include "weir.hosts" (list . "master") | splitList "," }}
  - { name: {{ splitList "." . | first }}, host: {{ . }}, rpcPort: 19998, raftPort: 19200 }
  {{- end }}
{{- /* Data is one level below each mount point, which belongs to root and may have lost+found. */}}
master:
  dataDir: /var/lib/weir/master/data
  rootUri: {{ .Values.root.uri | default "file:///var/lib/weir/root" | toJson }}
  rootOptions: {{ .Values.root.options | default dict | toJson }}
worker:
  port: 29999
  {{- with .Values.worker.sharedNats }}
  nats: { url: {{ toJson .url }}, externalName: {{ toJson .name }} }
  {{- else }}
  nats: { port: 4222 }
  {{- end }}
  scratchDir: /var/tmp/weir
  tiers:
    {{- if .Values.worker.memory.enabled }}
    - medium: MEM
      directories: [/var/lib/weir/tiers/memory/blocks]
      quotaBytes: {{ include "weir.bytes" .Values.worker.memory.size }}
    {{- end }}
    {{- range include "weir.diskTiers" . | fromYamlArray }}
    - medium: {{ .medium }}
      directories: [/var/lib/weir/tiers/{{ .name }}/blocks]
      {{- /* The memory tier dies with the pod, so a full first disk must still have room for it. */}}
      {{- $bytes := include "weir.bytes" .size }}
      {{- $saved := eq .name "data" | ternary (include "weir.memoryTierBytes" $) 0 | mulf 1.25 }}
      quotaBytes: {{ subf (mulf $bytes 0.9) $saved | minf (mulf $bytes 0.8) | int64 }}
    {{- end }}
gateway: { port: 19999, s3Port: 19990 }
metrics: { masterPort: 19300, workerPort: 19310, tokenFile: /etc/weir/metrics/token }
security: { insecure: false, certsDir: /etc/weir/certs }
{{- end }}

{{/* The settings that `config` may override. */}}
{{- define "weir.defaultConfig" -}}
clusterName: {{ include "weir.clusterName" . | quote }}
gateway:
  {{- if .Values.gateway.replicas }}
  publicUrl: https://{{ include "weir.domain" (list . "gateway") }}:19999
  s3PublicUrl: https://{{ include "weir.domain" (list . "gateway") }}:19990
  {{- end }}
  shutdownTimeoutMs: 30s
{{- end }}

{{/* The text of weir.yaml. */}}
{{- define "weir.config" -}}
{{- $defaults := include "weir.defaultConfig" . | fromYaml }}
{{- $managed := include "weir.managedConfig" . | fromYaml }}
{{- $jobs := include "weir.jobsConfig" . | fromYaml }}
{{- mergeOverwrite $defaults $jobs (deepCopy .Values.config) $managed | toYaml }}
{{- end }}

{{/* The list of a worker's disk tiers, each with the `name` of its volume. */}}
{{- define "weir.diskTiers" -}}
- {{ merge (dict "name" "data") .Values.worker.storage | toJson }}
{{- range $index, $tier := .Values.worker.extraTiers }}
- {{ merge (dict "name" (printf "data%d" (add $index 2))) $tier | toJson }}
{{- end }}
{{- end }}

{{- define "weir.memoryTierBytes" -}}
{{ include "weir.bytes" (.Values.worker.memory.enabled | ternary .Values.worker.memory.size "0") }}
{{- end }}

{{/*
The memory that a worker and its NATS server need, in MiB. Deleted files take space until they are
compacted.
*/}}
{{- define "weir.workerMemoryMiB" -}}
{{- divf (include "weir.memoryTierBytes" .) 0x1p20 | mulf 1.25 | ceil | add 640 }}
{{- end }}

{{/* The size of the memory tier's file system, in MiB. A worker uses at most half of it. */}}
{{- define "weir.tmpfsMiB" -}}
{{- divf (include "weir.memoryTierBytes" .) 0x1p20 | mulf 2 | ceil | add 16 }}
{{- end }}

{{/* Converts a duration of weir.yaml, such as "2min" or a number of milliseconds, to seconds. */}}
{{- define "weir.seconds" -}}
{{- if kindIs "string" . }}
{{- $units := dict "ms" 0.001 "s" 1 "min" 60 "h" 3600 "d" 86400 "w" 604800 }}
{{- regexFind "[a-z]+" . | get $units | mulf (regexFind "[0-9.]+" .) | int64 }}
{{- else }}
{{- div . 1000 }}
{{- end }}
{{- end }}
