{{- /* A worker finds its node's zone in its Service's endpoints, and so needs no access to nodes. */}}
{{- if and .Values.cluster.enabled .Values.worker.zoneFromNode }}
{{- $self := list . "zone" }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "weir.metadata" $self | nindent 2 }}
rules:
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list] }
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
{{- end }}
