{{- if .Values.cluster.enabled }}
{{- $worker := list . "worker" }}
{{- $own := .Values.worker }}
{{- $disks := include "weir.diskTiers" . | fromYamlArray }}
{{- $writebackSeconds := div (dig "worker" "shutdownTimeoutMs" 60000 .Values.config) 1000 }}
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
      containers:
        - name: worker
          {{- include "weir.restrictedContainer" . | nindent 10 }}
          args: [worker]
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
