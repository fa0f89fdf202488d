{{- if .Values.csi.enabled }}
{{- $csi := list . "csi" }}
{{- $name := include "weir.name" $csi }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "weir.metadata" $csi | nindent 2 }}
---
# Mount pods have no rights.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "weir.metadata" (list . "mount") | nindent 2 }}
automountServiceAccountToken: false
---
# The driver reads no Secrets. kubelet passes each volume's Secret with the request.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "weir.metadata" $csi | nindent 2 }}
rules:
  - { apiGroups: [""], resources: [pods], verbs: [get, list, create, delete] }
  - { apiGroups: [""], resources: [events], verbs: [create] }
  {{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
  - apiGroups: [security.openshift.io]
    resources: [securitycontextconstraints]
    resourceNames: [privileged]
    verbs: [use]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "weir.metadata" $csi | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }
---
# A mount pod's owner reference needs the uid of its node, and the mount needs its zone.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Values.csi.driverName }}
  labels:
    {{- include "weir.labels" $csi | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [nodes], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ .Values.csi.driverName }}
  labels:
    {{- include "weir.labels" $csi | nindent 4 }}
roleRef:
  { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ .Values.csi.driverName }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }
{{- end }}
