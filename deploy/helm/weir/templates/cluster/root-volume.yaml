{{- if and .Values.cluster.enabled (not .Values.root.uri) (not .Values.root.volume.existingClaim) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "weir.metadata" (list . "root") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
spec:
  {{- include "weir.sharedClaimSpec" .Values.root.volume | nindent 2 }}
{{- end }}
