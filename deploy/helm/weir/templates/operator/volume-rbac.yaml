{{- if .Values.operator.enabled }}
{{- $operator := list . "operator" }}
{{- $account := include "weir.name" $operator }}
{{- $name := printf "%s-%s-volumes" .Release.Namespace $account }}
{{- $labels := include "weir.labels" $operator | fromYaml | toJson }}
# The rights that Datasets and StorageClasses need outside the watched namespaces.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: {{ $name }}, labels: {{ $labels }} }
rules:
  - { apiGroups: [weir.io], resources: [datasets/status], verbs: [patch] }
  - { apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, create, patch, delete] }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list] }
  - { apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch] }
  - { apiGroups: [""], resources: [events], verbs: [create] }
  - { apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [list] }
  {{- if .Values.operator.locality }}
  - { apiGroups: [""], resources: [nodes], verbs: [list, patch] }
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations]
    resourceNames: [{{ include "weir.webhookName" . }}]
    verbs: [get, patch]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: {{ $name }}, labels: {{ $labels }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote .Release.Namespace }} }
{{- end }}
