{{/*
Helpers for all parts of the chart. Those that describe a component, such as "master", take
`(list $ COMPONENT)`. Unless noted, the others take `$`.
*/}}

{{/* The name of a component's workload, Service, ServiceAccount and Secret. */}}
{{- define "weir.name" -}}
{{ (first .).Release.Name }}-{{ last . }}
{{- end }}

{{- define "weir.clusterName" -}}
{{ .Values.config.clusterName | default .Release.Name }}
{{- end }}

{{/* The DNS name of a component's Service. A StatefulSet's pods are POD.NAME. */}}
{{- define "weir.domain" -}}
{{- $ := first . -}}
{{ include "weir.name" . }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
{{- end }}

{{/* The comma-separated DNS names of a StatefulSet's pods. */}}
{{- define "weir.hosts" -}}
{{- $hosts := list }}
{{- range until (int (get (first .).Values (last .)).replicas) }}
{{- $hosts = append $hosts (printf "%s-%d.%s" (include "weir.name" $) . (include "weir.domain" $)) }}
{{- end }}
{{- join "," $hosts }}
{{- end }}

{{- define "weir.selectorLabels" -}}
app.kubernetes.io/name: weir
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "weir.labels" -}}
{{- $ := first . -}}
{{ include "weir.selectorLabels" . }}
app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ $.Release.Service }}
{{- end }}

{{/* The name, namespace and labels of a component's object. */}}
{{- define "weir.metadata" -}}
name: {{ include "weir.name" . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "weir.labels" . | nindent 2 }}
{{- end }}

{{- define "weir.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/*
Pod fields for the `restricted` security level.

Service links would override settings: the Service "weir-gateway" defines WEIR_GATEWAY_PORT. In a
shared process namespace, the sandbox is process 1 and reaps orphans. OnRootMismatch keeps kubelet
from changing the mode of every file on a volume at each start.
*/}}
{{- define "weir.restrictedPod" -}}
enableServiceLinks: false
shareProcessNamespace: true
securityContext:
  runAsNonRoot: true
  seccompProfile: { type: RuntimeDefault }
  fsGroupChangePolicy: OnRootMismatch
  {{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
  {{- with .Values.podSecurityContext }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  {{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The image, and container fields for the `restricted` security level. */}}
{{- define "weir.restrictedContainer" -}}
image: {{ include "weir.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* Converts its argument, a quantity such as "1.5Gi", to bytes. */}}
{{- define "weir.bytes" -}}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 }}
{{- $units = merge $units (dict "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50) }}
{{- $unit := regexFind "[a-zA-Z]*$" (toString .) }}
{{- mulf (trimSuffix $unit (toString .)) (get $units $unit) | int64 }}
{{- end }}
