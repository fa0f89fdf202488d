{{- if and .Values.csi.enabled (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- $csi := list . "csi" }}
# RBAC cannot limit which pods the driver creates. Without this policy, root on one node could use
# the driver's token to start privileged pods on all nodes, or to borrow the operator's account.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ .Values.csi.driverName }}
  labels:
    {{- include "weir.labels" $csi | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: { kubernetes.io/metadata.name: {{ quote .Release.Namespace }} }
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE, DELETE] }
  matchConditions:
    - name: driver
      expression: >-
        request.userInfo.username ==
        "system:serviceaccount:{{ .Release.Namespace }}:{{ include "weir.name" $csi }}"
  variables:
    - name: spec
      expression: '(request.operation == "DELETE" ? oldObject : object).spec'
  validations:
    - message: The CSI driver may only manage pods on its own node
      expression: >-
        variables.spec.nodeName in request.userInfo.extra["authentication.kubernetes.io/node-name"]
    - message: The CSI driver may only create mount pods, which use no Secrets
      expression: >-
        request.operation == "DELETE" ||
        variables.spec.serviceAccountName == "{{ include "weir.name" (list . "mount") }}" &&
        variables.spec.?volumes.orValue([]).all(v, has(v.hostPath) || has(v.emptyDir)) &&
        (variables.spec.containers + variables.spec.?initContainers.orValue([])).all(c,
        !has(c.envFrom) && c.?env.orValue([]).all(e, !e.?valueFrom.?secretKeyRef.hasValue()))
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ .Values.csi.driverName }}
  labels:
    {{- include "weir.labels" $csi | nindent 4 }}
spec:
  policyName: {{ .Values.csi.driverName }}
  validationActions: [Deny]
{{- end }}
