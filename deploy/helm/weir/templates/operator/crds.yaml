{{- /*
Helm would install a crds/ directory even without the operator, and would never upgrade it. If there
are several operators, the first one's release owns the definitions.
*/}}
{{- if .Values.operator.enabled }}
{{- range $path, $_ := .Files.Glob "files/crds/*.yaml" }}
{{- $crd := $.Files.Get $path | fromYaml }}
{{- $old := lookup $crd.apiVersion $crd.kind "" $crd.metadata.name }}
{{- $release := dig "metadata" "annotations" "meta.helm.sh/release-name" "" $old }}
{{- $namespace := dig "metadata" "annotations" "meta.helm.sh/release-namespace" "" $old }}
{{- if or (not $old) (and (eq $release $.Release.Name) (eq $namespace $.Release.Namespace)) }}
{{- $keep := dict "helm.sh/resource-policy" "keep" }}
{{- $_ := set $keep "argocd.argoproj.io/sync-options" "Delete=false,Prune=false" }}
---
{{ merge $crd (dict "metadata" (dict "annotations" $keep)) | toYaml }}
{{- end }}
{{- end }}
{{- end }}
