{{- /* Rejects values that the schema cannot judge. This file renders no object. */}}
{{- if .Values.cluster.enabled }}

{{- /* A master is named after its pod, and its name may have 32 characters. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,22}$" .Release.Name) }}
{{- fail "The release name must start with a letter, and have at most 23 characters and no dot" }}
{{- end }}

{{- range $section, $managed := include "weir.managedConfig" . | fromYaml }}
{{- with $given := get $.Values.config $section }}
{{- if not (kindIs "map" $managed) }}
{{- fail (printf "Remove config.%s: the chart sets it from its other values" $section) }}
{{- end }}
{{- range keys $managed }}
{{- if hasKey $given . }}
{{- fail (printf "Remove config.%s.%s: the chart sets it from its other values" $section .) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- with .Values.root }}
{{- if and .options .optionsSecret }}
{{- fail "Move root.options into the Secret root.optionsSecret, which replaces them" }}
{{- end }}
{{- range keys (.options | default dict) }}
{{- if regexMatch "(?i)key$|^sas|secret|token|password|connectionString" . }}
{{- fail (printf "root.options.%s would be readable in a ConfigMap; use root.optionsSecret" .) }}
{{- end }}
{{- end }}
{{- if and .uri .volume.existingClaim }}
{{- fail "Set root.uri or root.volume.existingClaim, but not both" }}
{{- end }}
{{- end }}

{{- with dig "resources" "limits" "memory" nil .Values.worker }}
{{- /* kubelet shrinks a tmpfs to the pod's memory limit. */}}
{{- $neededMiB := max (include "weir.workerMemoryMiB" $) (include "weir.tmpfsMiB" $) }}
{{- if lt (include "weir.bytes" . | int64) (mul $neededMiB 1024 1024) }}
{{- $text := "Raise worker.resources.limits.memory to %dMi, or lower worker.memory.size" }}
{{- fail (printf $text $neededMiB) }}
{{- end }}
{{- end }}

{{- /* `lookup` finds nothing in `helm template`, so the remaining checks need Helm itself. */}}
{{- $namespace := .Release.Namespace }}
{{- $guide := "(see Scaling in docs/operations/kubernetes.md)" }}

{{- with lookup "apps/v1" "StatefulSet" $namespace (include "weir.name" (list . "master")) }}
{{- $own := $.Values.master }}
{{- if and .spec.replicas (ne (int .spec.replicas) (int $own.replicas)) (not $own.allowResize) }}
{{- $text := "Changing master.replicas needs manual steps %s and master.allowResize=true" }}
{{- fail (printf $text $guide) }}
{{- end }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" $namespace (include "weir.name" (list . "worker")) }}
{{- $own := $.Values.worker }}
{{- if and (gt (int .spec.replicas) (int $own.replicas)) (not $own.allowScaleDown) }}
{{- $text := "Drain workers before removing them %s, then set worker.allowScaleDown=true" }}
{{- fail (printf $text $guide) }}
{{- end }}
{{- end }}

{{- with lookup "v1" "ConfigMap" $namespace (include "weir.name" (list . "config")) }}
{{- $old := get .data "weir.yaml" | fromYaml }}
{{- $new := include "weir.config" $ | fromYaml }}
{{- if ne $old.master.rootUri $new.master.rootUri }}
{{- fail (printf "root.uri cannot be changed: the cluster's root is %q" $old.master.rootUri) }}
{{- end }}
{{- if ne $old.clusterName $new.clusterName }}
{{- fail (printf "config.clusterName cannot be changed from %q" $old.clusterName) }}
{{- end }}
{{- end }}

{{- end }}
