{{- if .Values.cluster.enabled }}
{{- range list "master" "worker" "nats" "gateway" }}
{{- if (get $.Values .).replicas }}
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
