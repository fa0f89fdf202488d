{{- /* What workers need to run lineage jobs as Kubernetes Jobs. */}}

{{- define "weir.jobsClaim" -}}
{{ .Values.jobs.volume.existingClaim | default (include "weir.name" (list . "jobs")) | quote }}
{{- end }}

{{- /* Jobs lack the release's usual labels, which the servers' network policies admit. */}}
{{- define "weir.jobLabels" -}}
{{ dict "weir.io/job-of" .Release.Name | toJson }}
{{- end }}

{{- /* Settings in weir.yaml, to which `config` may add. */}}
{{- define "weir.jobsConfig" -}}
{{- if eq .Values.jobs.engine "kubernetes" }}
worker:
  engine:
    kind: kubernetes
    image: {{ .Values.jobs.image | default (include "weir.image" .) | quote }}
    images: {{ .Values.jobs.images | default list | toJson }}
    pullSecrets: {{ .Values.image.pullSecrets | default list | toJson }}
    claim: {{ include "weir.jobsClaim" . }}
    labels: {{ include "weir.jobLabels" . }}
{{- end }}
{{- end }}

{{- if and .Values.cluster.enabled (eq .Values.jobs.engine "kubernetes") }}
{{- $self := list . "jobs" }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "weir.metadata" $self | nindent 2 }}
rules:
  - { apiGroups: [batch], resources: [jobs], verbs: [create, list, deletecollection] }
  - { apiGroups: [""], resources: [pods], verbs: [list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "weir.metadata" $self | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "weir.name" $self }} }
subjects:
  - kind: ServiceAccount
    name: {{ include "weir.name" (list . "worker") }}
    namespace: {{ quote .Release.Namespace }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "weir.metadata" $self | nindent 2 }}
spec:
  podSelector: { matchLabels: {{ include "weir.jobLabels" . }} }
  policyTypes: [Ingress, Egress]
  {{- with .Values.jobs.egress }}
  egress: {{ toJson . }}
  {{- end }}
{{- end }}
{{- if not .Values.jobs.volume.existingClaim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "weir.metadata" $self | nindent 2 }}
  # A deleted claim stays until the workers have stopped, and a reinstall would then lose it.
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "weir.sharedClaimSpec" .Values.jobs.volume | nindent 2 }}
{{- end }}
{{- else if and .Values.cluster.enabled .Values.jobs.image }}
{{- fail "jobs.image needs jobs.engine=kubernetes" }}
{{- else if and .Values.cluster.enabled .Values.jobs.images }}
{{- fail "jobs.images needs jobs.engine=kubernetes" }}
{{- else if hasKey (.Values.config.worker | default dict) "engine" }}
{{- if eq (.Values.config.worker.engine.kind | default "kubernetes") "kubernetes" }}
{{- fail "config.worker.engine needs jobs.engine=kubernetes" }}
{{- end }}
{{- end }}
