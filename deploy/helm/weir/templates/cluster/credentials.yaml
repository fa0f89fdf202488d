{{- /*
A Job creates the Secrets, and a CronJob renews them. Pods wait until their Secret exists, so no
hook is needed, and the output of `helm template` is complete and has no random part.
*/}}

{{- define "weir.credentialsJob" -}}
{{- $own := .Values.credentials }}
{{- $gateway := include "weir.name" (list . "gateway") }}
{{- $qualified := printf "%s.%s" $gateway .Release.Namespace }}
{{- $hosts := list $gateway $qualified (printf "%s.svc" $qualified) "localhost" "127.0.0.1" }}
{{- $hosts = append $hosts (include "weir.domain" (list . "gateway")) -}}
backoffLimit: 20
template:
  metadata:
    labels:
      {{- include "weir.selectorLabels" (list . "credentials") | nindent 6 }}
  spec:
    serviceAccountName: {{ include "weir.name" (list . "credentials") }}
    restartPolicy: OnFailure
    {{- include "weir.restrictedPod" . | nindent 4 }}
    {{- with pick .Values.master "nodeSelector" "tolerations" "priorityClassName" }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    containers:
      - name: credentials
        {{- include "weir.restrictedContainer" . | nindent 8 }}
        args:
          - kubernetes
          - credentials
          - --release={{ .Release.Name }}
          - {{ printf "--cluster-name=%s" (include "weir.clusterName" .) | quote }}
          - --lifetime={{ $own.lifetimeDays }}d
          {{- with $own.existingCaSecret }}
          - --ca-secret={{ . }}
          {{- end }}
          {{- range concat $hosts ($own.gatewayHosts | default list) }}
          - {{ printf "--gateway-host=%s" . | quote }}
          {{- end }}
          {{- /* Prometheus verifies these names. */}}
          {{- range list "master" "worker" }}
          - --{{ . }}-host={{ include "weir.name" (list $ .) }}.{{ $.Release.Namespace }}.svc
          {{- end }}
        resources: {{ toJson $own.resources }}
{{- end }}

{{- if and .Values.cluster.enabled .Values.credentials.generate }}
{{- $self := list . "credentials" }}
{{- $name := include "weir.name" $self }}
{{- $job := include "weir.credentialsJob" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "weir.metadata" $self | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "weir.metadata" $self | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch]
    resourceNames:
      {{- range list "master" "worker" "mount" "gateway" "admin" "metrics" }}
      - {{ include "weir.name" (list $ .) }}
      {{- end }}
  - apiGroups: [""]
    resources: [secrets]
    {{- with .Values.credentials.existingCaSecret }}
    verbs: [get]
    resourceNames: [{{ quote . }}]
    {{- else }}
    verbs: [get, create, patch, update]
    resourceNames: [{{ include "weir.name" (list . "ca") }}]
    {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "weir.metadata" $self | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }
---
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so other settings need another name.
  name: {{ $name }}-{{ sha256sum $job | trunc 8 }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "weir.labels" $self | nindent 4 }}
spec:
  {{- $job | nindent 2 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "weir.metadata" $self | nindent 2 }}
spec:
  schedule: {{ quote .Values.credentials.schedule }}
  # A run that is stuck must not block the next one.
  concurrencyPolicy: Replace
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      {{- $job | nindent 6 }}
{{- end }}
