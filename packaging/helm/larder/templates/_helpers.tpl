{{/*
The only label that selects pods. Installations of kubernetes.yaml select `larder` by it, and a StatefulSet cannot change
its selector. So other releases need another value: a second label would not keep them out of that selector.
*/}}
{{- define "larder.selector" -}}
app.kubernetes.io/name: larder{{ if ne .Release.Name "larder" }}-{{ .Release.Name }}{{ end }}
{{- end }}

{{/* The ports for clients, as a list in YAML. */}}
{{- define "larder.clientPorts" -}}
{{- if or (not .Values.tls.secretName) .Values.tls.plaintext }}
- { name: resp, port: 6379, setting: port }
- { name: http, port: 8080, setting: http-port }
- { name: amqp, port: 5672, setting: amqp-port }
- { name: management, port: 15672, setting: amqp-http-port }
- { name: s3, port: 9000, setting: s3-port }
{{- end }}
{{- if .Values.tls.secretName }}
- { name: resp-tls, port: 6380, setting: tls-port }
- { name: https, port: 8443, setting: http-tls-port }
- { name: amqps, port: 5671, setting: amqp-tls-port }
- { name: s3-tls, port: 9443, setting: s3-tls-port }
{{- end }}
{{- end }}

{{/* All settings, as a map in YAML. Kubernetes replaces $(NAMESPACE) and $(ZONE). */}}
{{- define "larder.settings" -}}
{{- /* The root of a new volume belongs to root and may contain lost+found. */}}
{{- $settings := dict "data-dir" "/data/larder" "port" 0 "http-port" 0 }}
{{- range include "larder.clientPorts" . | fromYamlArray }}
  {{- $_ := set $settings .setting .port }}
{{- end }}

{{- range $setting, $key := .Values.secret.settings }}
  {{- $_ := set $settings (print $setting "-file") (print "/etc/larder/secrets/" $key) }}
  {{- if hasKey $.Values.settings $setting }}
    {{- fail (printf "settings.%s: this setting is read from the Secret" $setting) }}
  {{- end }}
{{- end }}

{{- if gt (int .Values.replicas) 1 }}
  {{- $peers := list }}
  {{- range until (int .Values.replicas) }}
    {{- $peers = append $peers (printf "%s-%d.%s-peers.$(NAMESPACE).svc:7379" $.Release.Name . $.Release.Name) }}
  {{- end }}
  {{- $_ := set $settings "cluster-peers" (join "," $peers) }}
  {{- $_ := set $settings "cluster-zone" "$(ZONE)" }}
{{- end }}

{{- if .Values.tls.secretName }}
  {{- $_ := set $settings "tls-cert-file" "/etc/larder/tls/tls.crt" }}
  {{- $_ := set $settings "tls-key-file" "/etc/larder/tls/tls.key" }}
  {{- $_ := set $settings "tls-ca-cert-file" "/etc/larder/tls/ca.crt" }}
  {{- $_ := set $settings "tls-auth-clients" .Values.tls.clientCertificates }}
  {{- $_ := set $settings "cluster-tls" true }}
{{- end }}

{{- with .Values.backup.archive }}
  {{- $_ := set $settings "archive" . }}
  {{- $_ := set $settings "backup-schedule" $.Values.backup.schedule }}
{{- end }}

{{- if and .Values.restoreFrom .Values.standbyOf }}
  {{- fail "set only one of restoreFrom and standbyOf" }}
{{- end }}
{{- with .Values.restoreFrom }}
  {{- $_ := set $settings "restore-from" . }}
{{- end }}
{{- with .Values.standbyOf }}
  {{- $_ := set $settings "standby-of" . }}
{{- end }}

{{- range $setting, $value := .Values.settings }}
  {{- $_ := set $settings $setting $value }}
{{- end }}
{{- toYaml $settings }}
{{- end }}

{{/* The value of a setting as text. YAML reads `yes` as a boolean, and Helm would print 10000000 as 1e+07. */}}
{{- define "larder.settingText" -}}
{{- if kindIs "bool" . }}{{ ternary "yes" "no" . }}{{ else if kindIs "string" . }}{{ . }}{{ else }}{{ int64 . }}{{ end }}
{{- end }}
