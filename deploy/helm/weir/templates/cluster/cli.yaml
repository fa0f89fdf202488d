{{- if and .Values.cluster.enabled .Values.cli.enabled }}
{{- $cli := list . "cli" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "weir.metadata" $cli | nindent 2 }}
spec:
  replicas: 1
  strategy: { type: Recreate }
  selector:
    matchLabels:
      {{- include "weir.selectorLabels" $cli | nindent 6 }}
  template:
    metadata:
      {{- include "weir.podMetadata" $cli | nindent 6 }}
    spec:
      {{- include "weir.podSpec" $cli | nindent 6 }}
      containers:
        - name: cli
          {{- include "weir.restrictedContainer" . | nindent 10 }}
          command: [sleep, infinity]
          workingDir: /tmp
          {{- include "weir.environment" $cli | nindent 10 }}
          resources: {{ toJson .Values.cli.resources }}
          volumeMounts:
            {{- include "weir.volumeMounts" $cli | nindent 12 }}
      volumes:
        {{- include "weir.volumes" $cli | nindent 8 }}
{{- end }}
