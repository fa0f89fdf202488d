{{- if .Values.cluster.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "weir.metadata" (list . "config") | nindent 2 }}
data:
  dataset-uris: {{ join "\n" .Values.datasets.allowedUris | quote }}
  dataset-owners: {{ join "\n" .Values.datasets.allowedOwners | quote }}
  dataset-endpoints: {{ join "\n" .Values.datasets.allowedEndpoints | quote }}
  dataset-hdfs-users: {{ join "\n" .Values.datasets.allowedHdfsUsers | quote }}
  weir.yaml: |
    {{- include "weir.config" . | nindent 4 }}
{{- end }}
