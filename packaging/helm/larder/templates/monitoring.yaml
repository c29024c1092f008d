{{- $job := printf "%s/%s" .Release.Namespace .Release.Name }}
{{- if .Values.monitoring.podMonitor }}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.monitoring) }}
  {{- fail "networkPolicy.monitoring must admit Prometheus" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchLabels:
      {{- include "larder.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ quote $job }} }
        # The address of a pod changes with each restart.
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
{{- if .Values.monitoring.alerts }}
{{- if not .Values.monitoring.podMonitor }}
  {{- fail "monitoring.alerts needs monitoring.podMonitor" }}
{{- end }}
{{- /* Every selector gets the job. Otherwise the rules of each release would also fire for all others. */}}
{{- $alerts := .Files.Get "alerts.yml" | fromYaml }}
{{- range $alerts.groups }}
  {{- range .rules }}
    {{- $expr := regexReplaceAll `(larder_\w+)\{` .expr (printf `${1}{job="%s",` $job) }}
    {{- $expr = regexReplaceAll `(larder_\w+)([^\w{]|$)` $expr (printf `${1}{job="%s"}${2}` $job) }}
    {{- $_ := set . "expr" (replace `job="larder"` (printf `job="%s"` $job) $expr) }}
  {{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  {{- toYaml $alerts | nindent 2 }}
{{- end }}
