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

{{- if dig "security" "oidc" "clientSecret" "" (.Values.config | default dict) }}
{{- fail "config.security.oidc.clientSecret would be readable in a ConfigMap; set WEIR_SECURITY_OIDC_CLIENT_SECRET from a Secret in master.env" }}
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

{{- range $section, $volume := include "weir.sharedVolumes" . | fromYaml }}
{{- if not (or .storageClass .existingClaim .accessMode) }}
{{- $lines := list "All workers share %[1]s.volume, which few default storage classes allow. Set one of:"
  "%[1]s.volume.storageClass=NAME         a class with ReadWriteMany volumes, such as NFS"
  "%[1]s.volume.existingClaim=NAME        a ReadWriteMany claim"
  "%[1]s.volume.accessMode=ReadWriteOnce  any class, for a trial on one node" }}
{{- if eq $section "root" }}
{{- $lines = append $lines "root.uri=s3://BUCKET/PREFIX           a bucket instead of a volume" }}
{{- end }}
{{- fail (printf (join "\n  " $lines) $section) }}
{{- end }}
{{- if and (eq (toString .accessMode) "ReadWriteOnce") (eq $.Values.worker.antiAffinity "required") }}
{{- fail (printf "worker.antiAffinity=required needs a ReadWriteMany %s.volume" $section) }}
{{- end }}
{{- end }}

{{- if and .Values.worker.zoneFromNode (dig "worker" "zone" "" .Values.config) }}
{{- fail "config.worker.zone needs worker.zoneFromNode=false" }}
{{- end }}

{{- if get (.Values.datasets.namespaces | default dict) .Release.Namespace }}
{{- fail (printf "Move the lists of datasets.namespaces.%s up to datasets: it is the cluster's own namespace" .Release.Namespace) }}
{{- end }}

{{- $diskBytes := include "weir.bytes" .Values.worker.storage.size | int64 }}
{{- if lt $diskBytes (mul (include "weir.memoryTierBytes" .) 2) }}
{{- $reason := "a stopping worker saves its memory tier there" }}
{{- fail (printf "worker.storage.size must be at least twice worker.memory.size: %s" $reason) }}
{{- end }}

{{- $generated := printf "^%s-(ca|master|worker|mount|gateway|admin|metrics)$" .Release.Name }}
{{- range compact (list .Values.gateway.tlsSecret .Values.root.optionsSecret) }}
{{- if and $.Values.credentials.generate (regexMatch $generated .) }}
{{- fail (printf "Rename your Secret %q: the chart generates one with that name" .) }}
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
{{- $claim := $.Values.root.volume.existingClaim | default (include "weir.name" (list $ "root")) }}
{{- range .spec.template.spec.volumes }}
{{- $old := dig "persistentVolumeClaim" "claimName" $claim . }}
{{- if and (eq .name "root") (ne $old $claim) }}
{{- $text := "The cluster's files are in the claim %q. To use %q, uninstall and copy them first" }}
{{- fail (printf $text $old $claim) }}
{{- end }}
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
