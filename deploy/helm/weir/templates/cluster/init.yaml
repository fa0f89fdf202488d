{{- /*
Empty masters wait until this Job initializes them. It does that only if there is no ConfigMap
RELEASE-initialized, which it then creates, so it can run again at every installation and upgrade.
It is not a hook: Helm runs those only after the masters are ready.
*/}}

{{- define "weir.initJob" -}}
{{- $self := list . "init" -}}
backoffLimit: 100
template:
  metadata:
    labels:
      {{- include "weir.selectorLabels" $self | nindent 6 }}
    annotations:
      weir.io/config-checksum: {{ include "weir.config" . | sha256sum }}
  spec:
    serviceAccountName: {{ include "weir.name" $self }}
    restartPolicy: OnFailure
    {{- include "weir.restrictedPod" . | nindent 4 }}
    {{- with pick .Values.master "nodeSelector" "tolerations" "priorityClassName" }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    containers:
      - name: init
        {{- include "weir.restrictedContainer" . | nindent 8 }}
        args: [kubernetes, init, --release={{ .Release.Name }}, --config=/etc/weir/config/weir.yaml]
        resources: {{ toJson .Values.credentials.resources }}
        volumeMounts:
          - { name: config, mountPath: /etc/weir/config, readOnly: true }
          - { name: certs, mountPath: /etc/weir/certs, readOnly: true }
    volumes:
      - name: config
        configMap: { name: {{ include "weir.name" (list . "config") }} }
      - name: certs
        secret: { secretName: {{ include "weir.name" (list . "admin") }}, defaultMode: 288 }
{{- end }}

{{- if and .Values.cluster.enabled .Values.cluster.initialize (not .Values.master.maintenance) }}
{{- $self := list . "init" }}
{{- $name := include "weir.name" $self }}
{{- $job := include "weir.initJob" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "weir.metadata" $self | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "weir.metadata" $self | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, create, patch]
    resourceNames: [{{ include "weir.name" (list . "initialized") }}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "weir.metadata" $self | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }
---
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so other settings need another name.
  name: {{ $name }}-{{ sha256sum $job | trunc 8 }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "weir.labels" $self | nindent 4 }}
spec:
  {{- $job | nindent 2 }}
{{- end }}
