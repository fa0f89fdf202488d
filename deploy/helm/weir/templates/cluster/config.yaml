{{- if .Values.cluster.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "weir.metadata" (list . "config") | nindent 2 }}
data:
  datasets.json: {{ toJson .Values.datasets | quote }}
  weir.yaml: |
    {{- include "weir.config" . | nindent 4 }}
{{- end }}
