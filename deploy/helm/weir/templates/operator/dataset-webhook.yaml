{{- /* The name of the webhook's configuration, and the host name in its certificate. */}}
{{- define "weir.webhookName" -}}
{{ include "weir.name" (list . "operator") }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- if and .Values.operator.enabled .Values.operator.locality }}
{{- $operator := list . "operator" }}
apiVersion: v1
kind: Service
metadata:
  {{- include "weir.metadata" $operator | nindent 2 }}
spec:
  selector:
    {{- include "weir.selectorLabels" $operator | nindent 4 }}
  ports:
    - { name: https-webhook, port: 443, targetPort: 9443 }
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: {{ include "weir.webhookName" . }}
  labels:
    {{- include "weir.labels" $operator | nindent 4 }}
webhooks:
  - name: locality.weir.io
    admissionReviewVersions: [v1]
    sideEffects: None
    # Locality is an optimization, and must never keep a pod from starting.
    failurePolicy: Ignore
    timeoutSeconds: 2
    # Another webhook, such as the Spark operator's, may add the volumes.
    reinvocationPolicy: IfNeeded
    # The operator sets caBundle.
    clientConfig:
      service:
        name: {{ include "weir.name" $operator }}
        namespace: {{ quote .Release.Namespace }}
        path: /pods
    rules:
      - { apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced }
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          {{- with .Values.operator.namespaces }}
          operator: In
          values: {{ concat . $.Values.operator.datasetNamespaces | toJson }}
          {{- else }}
          operator: NotIn
          values: [kube-system]
          {{- end }}
    matchConditions:
      - name: may-use-a-dataset
        expression: >-
          has(object.metadata.annotations) && 'weir.io/datasets' in object.metadata.annotations ||
          has(object.spec.volumes) && object.spec.volumes.exists(v, has(v.persistentVolumeClaim))
{{- end }}
