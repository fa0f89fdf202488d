{{- if .Values.operator.enabled }}
{{- $operator := list . "operator" }}
{{- $values := dict "image" (omit .Values.image "pullSecrets") "clusterDomain" .Values.clusterDomain "proxy" .Values.proxy }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "weir.metadata" $operator | nindent 2 }}
spec:
  # Clusters keep serving without the operator, so one pod is enough.
  replicas: 1
  strategy: { type: Recreate }
  selector:
    matchLabels:
      {{- include "weir.selectorLabels" $operator | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "weir.selectorLabels" $operator | nindent 8 }}
    spec:
      {{- include "weir.podSpec" $operator | nindent 6 }}
      containers:
        - name: operator
          {{- include "weir.restrictedContainer" . | nindent 10 }}
          args: [kubernetes, operator]
          env:
            - { name: OPERATOR_NAMESPACES, value: {{ join "," .Values.operator.namespaces | quote }} }
            - { name: CSI_DRIVER_NAME, value: {{ quote .Values.csi.driverName }} }
            {{- if .Values.operator.locality }}
            - { name: LOCALITY_WEBHOOK, value: {{ include "weir.webhookName" . }} }
            {{- end }}
            - name: CLUSTER_DEFAULTS
              value: {{ toJson $values | quote }}
          resources: {{ toJson .Values.operator.resources }}
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
      volumes:
        # In memory, because it briefly holds the clusters' admin keys.
        - name: tmp
          emptyDir: { medium: Memory, sizeLimit: 64Mi }
{{- end }}
