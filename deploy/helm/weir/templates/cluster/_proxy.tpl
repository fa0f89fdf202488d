{{/*
Takes `(list $ COMPONENT)`. The additions to a pod for the values `proxy`: `env`, `envFrom`, `volumes`
and `volumeMounts`. Only masters and workers connect to anything outside the cluster.
*/}}
{{- define "weir.proxy" -}}
{{- $ := first . }}
{{- $proxy := $.Values.proxy }}
{{- if has (last .) (list "master" "worker") }}
{{- $variables := dict "HTTPS_PROXY" $proxy.httpsProxy "HTTP_PROXY" $proxy.httpProxy }}
{{- if or $proxy.httpsProxy $proxy.httpProxy $proxy.existingSecret $proxy.noProxy }}
{{- $direct := list (join "," $proxy.noProxy) ".svc" (print "." $.Values.clusterDomain) }}
{{- $_ := set $variables "NO_PROXY" (compact $direct | join ",") }}
{{- end }}
{{- with $proxy.existingSecret }}
envFrom: [{ secretRef: { name: {{ quote . }} } }]
{{- end }}
{{- with $proxy.caConfigMap }}
{{- $_ := set $variables "NODE_EXTRA_CA_CERTS" "/etc/weir/proxy/ca.crt" }}
volumeMounts: [{ name: proxy-ca, mountPath: /etc/weir/proxy, readOnly: true }]
volumes:
  - name: proxy-ca
    configMap: { name: {{ quote . }}, items: [{ key: ca.crt, path: ca.crt }] }
{{- end }}
{{- /* Server-side apply rejects a variable that is listed twice. */}}
{{- range (get $.Values (last .)).env }}
{{- $_ := unset $variables .name }}
{{- end }}
env:
  {{- range $name, $value := $variables }}
  {{- if $value }}
  - { name: {{ $name }}, value: {{ quote $value }} }
  {{- end }}
  {{- end }}
{{- end }}
{{- end }}
