{{- if and .Values.operator.enabled .Values.operator.namespaces }}
{{- $operator := list . "operator" }}
{{- $account := include "weir.name" $operator }}
{{- $name := printf "%s-%s-datasets" .Release.Namespace $account }}
{{- $labels := include "weir.labels" $operator | fromYaml | toJson }}
# Rights in a namespace that has Datasets, but no cluster.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: {{ $name }}, labels: {{ $labels }} }
rules:
  - { apiGroups: [""], resources: [secrets], verbs: [get] }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [create, delete] }
{{- range uniq .Values.operator.datasetNamespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: {{ $name }}, namespace: {{ quote . }}, labels: {{ $labels }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote $.Release.Namespace }} }
{{- end }}
{{- end }}
