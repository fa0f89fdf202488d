{{- if .Values.operator.enabled }}
{{- $operator := list . "operator" }}
{{- $account := include "weir.name" $operator }}
{{- $name := printf "%s-%s" .Release.Namespace $account }}
{{- $labels := include "weir.labels" $operator | fromYaml | toJson }}
{{- $subject := dict "kind" "ServiceAccount" "name" $account "namespace" .Release.Namespace }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "weir.metadata" $operator | nindent 2 }}
---
# Rights in the watched namespaces. They include those that a cluster's own Roles grant, so the
# operator needs neither `escalate` nor `bind`.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: {{ $name }}, labels: {{ $labels }} }
rules:
  {{- $manage := "[get, list, create, patch, delete]" }}
  - { apiGroups: [weir.io], resources: [weirclusters/status], verbs: [patch] }
  - { apiGroups: [""], resources: [pods], verbs: [list, delete] }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, create, patch, delete] }
  - { apiGroups: [""], resources: [secrets], verbs: [get, create, patch, update, delete] }
  - { apiGroups: [""], resources: [configmaps, services, serviceaccounts], verbs: {{ $manage }} }
  - { apiGroups: [apps], resources: [statefulsets, deployments], verbs: {{ $manage }} }
  - { apiGroups: [batch], resources: [jobs, cronjobs], verbs: {{ $manage }} }
  - { apiGroups: [batch], resources: [jobs], verbs: [deletecollection] }
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list] }
  - { apiGroups: [policy], resources: [poddisruptionbudgets], verbs: {{ $manage }} }
  - { apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: {{ $manage }} }
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [roles, rolebindings]
    verbs: {{ $manage }}
{{- range .Values.operator.namespaces | default (list "") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ empty . | ternary "ClusterRoleBinding" "RoleBinding" }}
metadata:
  name: {{ $name }}
  {{- with . }}
  namespace: {{ quote . }}
  {{- end }}
  labels: {{ $labels }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }} }
subjects: [{{ toJson $subject }}]
{{- end }}
---
# A namespace that is being deleted loses its RoleBindings at once. The operator must still be able
# to remove its finalizers there.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: {{ $name }}-finalizers, labels: {{ $labels }} }
rules:
  - { apiGroups: [weir.io], resources: [weirclusters, datasets], verbs: [get, list, patch] }
  - { apiGroups: [""], resources: [namespaces], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: {{ $name }}-finalizers, labels: {{ $labels }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}-finalizers }
subjects: [{{ toJson $subject }}]
---
# Lets the admins of a namespace use the resources there.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-user
  labels:
    {{- include "weir.labels" $operator | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [weir.io]
    resources: [weirclusters, datasets]
    verbs: [get, list, watch, create, update, patch, delete]
{{- end }}
