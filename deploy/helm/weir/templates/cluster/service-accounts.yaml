{{- if .Values.cluster.enabled }}
{{- range list "master" "worker" "gateway" "cli" }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "weir.metadata" (list $ .) | nindent 2 }}
  {{- with dig "serviceAccount" "annotations" nil (get $.Values .) }}
  annotations: {{ toJson . }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
{{- end }}
