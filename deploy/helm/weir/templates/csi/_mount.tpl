{{/* Pod fields of the driver and of its mount pods. */}}
{{- define "weir.csi.pod" -}}
enableServiceLinks: false
priorityClassName: {{ .Values.csi.priorityClassName | quote }}
tolerations:
  - operator: Exists
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Container fields of both. Bidirectional mount propagation requires a privileged container. */}}
{{- define "weir.csi.container" -}}
image: {{ include "weir.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: { privileged: true, runAsUser: 0, runAsGroup: 0 }
{{- end }}

{{/* A mount pod. The driver adds its name, its node, its zone and its volumes. */}}
{{- define "weir.csi.mountPod" -}}
metadata:
  labels:
    {{- include "weir.selectorLabels" (list . "mount") | nindent 4 }}
  annotations:
    # The pod needs no place on another node, so it must not block a scale-down.
    cluster-autoscaler.kubernetes.io/daemonset-pod: "true"
spec:
  {{- include "weir.csi.pod" . | nindent 2 }}
  serviceAccountName: {{ include "weir.name" (list . "mount") }}
  # FUSE identifies callers by process id, and short-circuit reads find the worker through /proc.
  hostPID: true
  automountServiceAccountToken: false
  # An evicted or deleted mount pod waits in preStop, for up to a year, until its users are gone.
  terminationGracePeriodSeconds: 31536000
  containers:
    - name: mount
      {{- include "weir.csi.container" . | nindent 6 }}
      # With cgroup v2, kubelet has the whole container killed at its memory limit. Have only the
      # largest process killed, so that the supervisor survives and keeps files open.
      command:
        - sh
        - -c
        - |
          file=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)/memory.oom.group
          test -e "$file" && echo 0 > "$file"
          exec weir fuse mount --foreground --config /etc/weir/weir.yaml
      lifecycle:
        preStop:
          exec:
            command: [sh, -c, "while ls /targets | grep -q .; do sleep 1; done"]
      env:
        - { name: WEIR_SECURITY_TOKEN_FILE, value: /etc/weir/token }
        - { name: WEIR_SECURITY_CA_FILE, value: /etc/weir/ca.crt }
        - { name: WEIR_FUSE_MOUNT_POINT, value: /mnt/weir/volume }
        - { name: WEIR_FUSE_TRANSPORT, value: kernel }
        - { name: WEIR_FUSE_ALL_SQUASH, value: "true" }
        - { name: WEIR_CLIENT_MACHINE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
        # Long enough for a server's pod to be replaced.
        - { name: WEIR_CLIENT_OPERATION_TIMEOUT_MS, value: "120000" }
        {{- if .Values.csi.shortCircuit }}
        - { name: WEIR_CLIENT_CONTAINER_READS, value: "true" }
        {{- else }}
        - { name: WEIR_CLIENT_SHORT_CIRCUIT, value: "false" }
        {{- end }}
        {{- with dig "resources" "limits" "memory" nil .Values.csi.mount }}
        # The mount has its pod to itself. The rest is for its supervisor and the kernel's caches.
        - name: WEIR_MEMORY_LIMIT_BYTES
          value: "{{ div (include "weir.bytes" .) 4 | mul 3 | max 0x10000000 }}"
        {{- end }}
        {{- with .Values.csi.mount.env }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      resources:
        {{- toYaml .Values.csi.mount.resources | nindent 8 }}
      volumeMounts:
        - { name: config, mountPath: /etc/weir, readOnly: true }
        - { name: fuse, mountPath: /mnt/weir, mountPropagation: Bidirectional }
        - { name: session, mountPath: /run/weir }
        - { name: targets, mountPath: /targets, readOnly: true }
{{- end }}
