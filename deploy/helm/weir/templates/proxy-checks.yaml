{{- /* The schema cannot check this, because its errors quote the value. */}}
{{- if contains "@" (print .Values.proxy.httpsProxy .Values.proxy.httpProxy) }}
{{- fail "A proxy URL with credentials would show in the pods' specs. Put it in a Secret, under the key HTTPS_PROXY or HTTP_PROXY, and set proxy.existingSecret" }}
{{- end }}
