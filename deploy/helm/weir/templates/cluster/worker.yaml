{{- if .Values.cluster.enabled }}
{{- $worker := list . "worker" }}
{{- $own := .Values.worker }}
{{- $disks := include "weir.diskTiers" . | fromYamlArray }}
{{- $writebackSeconds := include "weir.seconds" (dig "worker" "shutdownTimeoutMs" 60000 .Values.config) }}
{{- $requests := dict "memory" (printf "%sMi" (include "weir.workerMemoryMiB" .)) }}
{{- $resources := mergeOverwrite (dict "requests" $requests) ($own.resources | default dict) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "weir.metadata" $worker | nindent 2 }}
spec:
  {{- include "weir.statefulSetSpec" $worker | nindent 2 }}
  template:
    metadata:
      {{- include "weir.podMetadata" $worker | nindent 6 }}
    spec:
      {{- include "weir.podSpec" $worker | nindent 6 }}
      automountServiceAccountToken: {{ eq .Values.jobs.engine "kubernetes" }}
      terminationGracePeriodSeconds: {{ add $writebackSeconds $own.shutdownGraceSeconds }}
      {{- if $own.zoneFromNode }}
      initContainers:
        - name: zone
          {{- include "weir.restrictedContainer" . | nindent 10 }}
          args:
            - kubernetes
            - zone
            - --service={{ include "weir.name" $worker }}
            - --pod-uid=$(POD_UID)
            - --out=/tmp/zone
          env:
            - { name: POD_UID, valueFrom: { fieldRef: { fieldPath: metadata.uid } } }
          resources: {{ toJson $resources }}
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            - { name: zone-account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount }
      {{- end }}
      containers:
        - name: worker
          {{- include "weir.restrictedContainer" . | nindent 10 }}
          {{- if $own.zoneFromNode }}
          command: [sh, -ec, 'WEIR_WORKER_ZONE=`cat /tmp/zone` exec weir worker']
          {{- else }}
          args: [worker]
          {{- end }}
          {{- include "weir.environment" $worker | nindent 10 }}
            - { name: WEIR_METRICS_HOST, value: $(POD_IP) }
            - { name: WEIR_WORKER_HOST, value: $(POD_NAME).{{ include "weir.domain" $worker }} }
            - { name: WEIR_WORKER_MACHINE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            - { name: WEIR_WORKER_CONTAINER_READS, value: "true" }
            # Each hanging UFS call occupies a thread.
            - { name: UV_THREADPOOL_SIZE, value: "32" }
            # Return large buffers to the operating system, but reuse those of single messages.
            - { name: MALLOC_MMAP_THRESHOLD_, value: "4194304" }
            - { name: MALLOC_TRIM_THRESHOLD_, value: "16777216" }
          ports:
            - { name: rpc, containerPort: 29999 }
            {{- if not $own.sharedNats }}
            - { name: nats, containerPort: 4222 }
            {{- end }}
            - { name: metrics, containerPort: 19310 }
          {{- include "weir.probes" (list "metrics" .Values.cluster.minReadySeconds) | nindent 10 }}
          resources: {{ toJson $resources }}
          volumeMounts:
            {{- include "weir.volumeMounts" $worker | nindent 12 }}
            - { name: scratch, mountPath: /var/tmp/weir }
            {{- if $own.memory.enabled }}
            - { name: memory, mountPath: /var/lib/weir/tiers/memory }
            {{- end }}
            {{- range $disks }}
            - { name: {{ .name }}, mountPath: /var/lib/weir/tiers/{{ .name }} }
            {{- end }}
            {{- if not .Values.root.uri }}
            - { name: root, mountPath: /var/lib/weir/root }
            {{- end }}
      volumes:
        {{- include "weir.volumes" $worker | nindent 8 }}
        {{- if $own.zoneFromNode }}
        # Only the init container gets this token.
        - name: zone-account
          projected:
            sources:
              - serviceAccountToken: { path: token, expirationSeconds: 600 }
              - configMap: { name: kube-root-ca.crt }
              - downwardAPI:
                  items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }]
        {{- end }}
        - name: scratch
          {{- if eq .Values.jobs.engine "kubernetes" }}
          persistentVolumeClaim: { claimName: {{ include "weir.jobsClaim" . }} }
          {{- else }}
          emptyDir: {}
          {{- end }}
        {{- if $own.memory.enabled }}
        - name: memory
          emptyDir:
            medium: Memory
            sizeLimit: {{ include "weir.tmpfsMiB" . }}Mi
        {{- end }}
        {{- if not .Values.root.uri }}
        - name: root
          persistentVolumeClaim:
            {{- $claim := include "weir.name" (list . "root") }}
            claimName: {{ .Values.root.volume.existingClaim | default $claim | quote }}
        {{- end }}
  volumeClaimTemplates:
    {{- range $disks }}
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: {{ .name }} }
      spec:
        {{- include "weir.claimSpec" . | nindent 8 }}
    {{- end }}
{{- end }}
