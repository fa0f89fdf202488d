{{- if .Values.cluster.enabled }}
{{- $master := list . "master" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "weir.metadata" $master | nindent 2 }}
spec:
  {{- include "weir.statefulSetSpec" $master | nindent 2 }}
  template:
    metadata:
      {{- include "weir.podMetadata" $master | nindent 6 }}
    spec:
      {{- include "weir.podSpec" $master | nindent 6 }}
      terminationGracePeriodSeconds: 60
      containers:
        - name: master
          {{- include "weir.restrictedContainer" . | nindent 10 }}
          {{- if .Values.master.maintenance }}
          command: [sleep, infinity]
          {{- else }}
          args: [master, --name, $(POD_NAME)]
          {{- include "weir.probes" (list "metrics" .Values.cluster.minReadySeconds) | nindent 10 }}
          {{- end }}
          {{- include "weir.environment" $master | nindent 10 }}
            - { name: WEIR_METRICS_HOST, value: $(POD_IP) }
            {{- with .Values.root.optionsSecret }}
            - name: WEIR_MASTER_ROOT_OPTIONS
              valueFrom: { secretKeyRef: { name: {{ quote . }}, key: options } }
            {{- end }}
          ports:
            - { name: rpc, containerPort: 19998 }
            - { name: raft, containerPort: 19200 }
            - { name: metrics, containerPort: 19300 }
          resources: {{ toJson .Values.master.resources }}
          volumeMounts:
            {{- include "weir.volumeMounts" $master | nindent 12 }}
            - { name: data, mountPath: /var/lib/weir/master }
      volumes:
        {{- include "weir.volumes" $master | nindent 8 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        {{- include "weir.claimSpec" .Values.master.storage | nindent 8 }}
{{- end }}
