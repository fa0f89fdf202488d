{{- if and .Values.cluster.enabled .Values.gateway.replicas }}
{{- $gateway := list . "gateway" }}
{{- $own := .Values.gateway }}
{{- $drainSeconds := include "weir.seconds" (include "weir.config" . | fromYaml).gateway.shutdownTimeoutMs }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "weir.metadata" $gateway | nindent 2 }}
spec:
  replicas: {{ $own.replicas }}
  strategy:
    # With required anti-affinity, there may be no node for an additional pod.
    rollingUpdate: { maxUnavailable: {{ eq $own.antiAffinity "required" | ternary 1 0 }} }
  selector:
    matchLabels:
      {{- include "weir.selectorLabels" $gateway | nindent 6 }}
  template:
    metadata:
      {{- include "weir.podMetadata" $gateway | nindent 6 }}
    spec:
      {{- include "weir.podSpec" $gateway | nindent 6 }}
      terminationGracePeriodSeconds: {{ add $drainSeconds 30 }}
      containers:
        - name: gateway
          {{- include "weir.restrictedContainer" . | nindent 10 }}
          # `kubectl port-forward` connects to loopback, so the pod's address is not enough.
          args: [gateway, --host, 0.0.0.0]
          {{- include "weir.environment" $gateway | nindent 10 }}
            {{- if $own.tlsSecret }}
            - { name: WEIR_GATEWAY_CERT_FILE, value: /etc/weir/tls/tls.crt }
            - { name: WEIR_GATEWAY_KEY_FILE, value: /etc/weir/tls/tls.key }
            {{- end }}
          ports:
            - { name: https, containerPort: 19999 }
            - { name: s3, containerPort: 19990 }
          {{- include "weir.probes" (list "https" 0) | nindent 10 }}
          lifecycle:
            # Accept connections until every node has removed this pod from the Service.
            preStop: { exec: { command: [sleep, "5"] } }
          resources: {{ toJson $own.resources }}
          volumeMounts:
            {{- include "weir.volumeMounts" $gateway | nindent 12 }}
            {{- if $own.tlsSecret }}
            - { name: tls, mountPath: /etc/weir/tls, readOnly: true }
            {{- end }}
      volumes:
        {{- include "weir.volumes" $gateway | nindent 8 }}
        {{- with $own.tlsSecret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 288 }
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "weir.metadata" $gateway | nindent 2 }}
  annotations: {{ toJson $own.service.annotations }}
spec:
  type: {{ $own.service.type }}
  selector:
    {{- include "weir.selectorLabels" $gateway | nindent 4 }}
  ports:
    - { name: https, port: 19999, appProtocol: https }
    - { name: s3, port: 19990, appProtocol: https }
{{- end }}
