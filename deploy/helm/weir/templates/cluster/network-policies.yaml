{{- if and .Values.cluster.enabled .Values.networkPolicy.enabled }}
{{- $peerPorts := dict "master" 19200 }}
{{- $workerPorts := empty .Values.worker.sharedNats | ternary (list 29999 19310 4222) (list 29999 19310) }}
{{- $clientPorts := dict "master" (list 19998 19300) "worker" $workerPorts "gateway" (list 19999 19990) }}
{{- range $component, $ports := $clientPorts }}
{{- $labels := include "weir.selectorLabels" (list $ $component) | fromYaml }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "weir.metadata" (list $ $component) | nindent 2 }}
spec:
  podSelector: { matchLabels: {{ toJson $labels }} }
  policyTypes: [Ingress]
  ingress:
    - ports:
        {{- range $ports }}
        - { protocol: TCP, port: {{ . }} }
        {{- end }}
      {{- with $.Values.networkPolicy.clients }}
      from:
        - podSelector: { matchLabels: {{ omit $labels "app.kubernetes.io/component" | toJson }} }
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- with get $peerPorts $component }}
    - ports:
        - { protocol: TCP, port: {{ . }} }
      from:
        - podSelector: { matchLabels: {{ toJson $labels }} }
    {{- end }}
{{- end }}
{{- end }}
