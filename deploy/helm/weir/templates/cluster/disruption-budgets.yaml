{{- if .Values.cluster.enabled }}
{{- range list "master" "worker" "gateway" }}
{{- /* Pods that need one node can only move together, so a budget would block every drain. */}}
{{- if and (get $.Values .).replicas (not (include "weir.needsOneNode" (list $ .))) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "weir.metadata" (list $ .) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "weir.selectorLabels" (list $ .) | nindent 6 }}
{{- end }}
{{- end }}
{{- end }}
