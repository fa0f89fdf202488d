{{- if .Values.cluster.enabled }}
{{- $nats := list . "nats" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "weir.metadata" $nats | nindent 2 }}
spec:
  {{- include "weir.statefulSetSpec" $nats | nindent 2 }}
  template:
    metadata:
      {{- include "weir.podMetadata" $nats | nindent 6 }}
    spec:
      {{- include "weir.podSpec" $nats | nindent 6 }}
      containers:
        - name: nats
          {{- include "weir.restrictedContainer" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              {{- .Files.Get "files/run-nats.sh" | replace "$" "$$" | trim | nindent 14 }}
          {{- include "weir.environment" $nats | nindent 10 }}
            - { name: POD_HOST, value: $(POD_NAME).{{ include "weir.domain" $nats }} }
            # Fewer garbage collections and page faults improve throughput.
            - { name: GOGC, value: "400" }
            - { name: GODEBUG, value: madvdontneed=0 }
          ports:
            - { name: client, containerPort: 4222 }
            - { name: route, containerPort: 6222 }
          # The monitoring port has no authentication, so it is off. NATS logs an error for every
          # connection without TLS, so only the start is probed.
          startupProbe:
            tcpSocket: { port: client }
            initialDelaySeconds: {{ .Values.cluster.minReadySeconds }}
            periodSeconds: 2
            failureThreshold: 300
          resources: {{ toJson .Values.nats.resources }}
          volumeMounts:
            {{- include "weir.volumeMounts" $nats | nindent 12 }}
      volumes:
        {{- include "weir.volumes" $nats | nindent 8 }}
{{- end }}
