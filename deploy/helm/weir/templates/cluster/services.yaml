{{- if .Values.cluster.enabled }}
{{- range $component, $port := dict "master" 19998 "worker" 29999 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "weir.metadata" (list $ $component) | nindent 2 }}
spec:
  clusterIP: None
  # Pods must reach each other to become ready, and a stopping worker still serves its data.
  publishNotReadyAddresses: true
  selector:
    {{- include "weir.selectorLabels" (list $ $component) | nindent 4 }}
  ports:
    - { name: tcp, port: {{ $port }} }
{{- end }}
{{- end }}
