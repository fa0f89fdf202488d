{{- /*
Most storage classes bind a claim only when a pod uses it. Without this pod, `helm install --wait`
would wait for the first backup.
*/}}
{{- define "weir.backupVolumePod" -}}
{{ include "weir.podSpec" (list . "backup") }}
restartPolicy: Never
containers:
  - name: check
    {{- include "weir.restrictedContainer" . | nindent 4 }}
    command: [test, -w, /backups]
    resources: {{ toJson .Values.backup.resources }}
    volumeMounts:
      - { name: backups, mountPath: /backups }
volumes:
  - name: backups
    persistentVolumeClaim: { claimName: {{ include "weir.name" (list . "backup") }} }
{{- end }}

{{- if and .Values.cluster.enabled .Values.backup.schedule }}
{{- $backup := list . "backup" }}
{{- $own := .Values.backup }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "weir.metadata" $backup | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "weir.metadata" $backup | nindent 2 }}
spec:
  schedule: {{ quote $own.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    metadata:
      labels:
        {{- include "weir.selectorLabels" $backup | nindent 8 }}
    spec:
      backoffLimit: 3
      # A pod that cannot start would otherwise block all later backups without ever failing.
      activeDeadlineSeconds: {{ int $own.timeoutSeconds }}
      template:
        metadata:
          labels:
            {{- include "weir.selectorLabels" $backup | nindent 12 }}
        spec:
          {{- include "weir.podSpec" $backup | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "weir.restrictedContainer" . | nindent 14 }}
              args: [backup, create, /backups/, --keep, {{ quote $own.keep }}]
              {{- include "weir.environment" $backup | nindent 14 }}
              resources: {{ toJson $own.resources }}
              volumeMounts:
                {{- include "weir.volumeMounts" $backup | nindent 16 }}
                - { name: backups, mountPath: /backups }
          volumes:
            {{- include "weir.volumes" $backup | nindent 12 }}
            - name: backups
              persistentVolumeClaim:
                {{- $claim := include "weir.name" $backup }}
                claimName: {{ $own.volume.existingClaim | default $claim | quote }}
{{- if not $own.volume.existingClaim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "weir.metadata" $backup | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
spec:
  {{- include "weir.claimSpec" $own.volume | nindent 2 }}
{{- $pod := include "weir.backupVolumePod" . }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "weir.name" (list . "backup-volume") }}-{{ sha256sum $pod | trunc 8 }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "weir.labels" (list . "backup-volume") | nindent 4 }}
spec:
  template:
    spec:
      {{- $pod | nindent 6 }}
{{- end }}
{{- end }}
