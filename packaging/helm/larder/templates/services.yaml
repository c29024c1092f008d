# Gives each pod a DNS name.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
spec:
  clusterIP: None
  # A pod is ready only with a quorum, so the pods must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "larder.selector" . | nindent 4 }}
  ports:
    - { name: cluster, port: 7379, targetPort: cluster }
    - { name: admin, port: 9121, targetPort: admin }
---
# For clients. Every ready pod accepts all commands.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if ne .Values.service.type "ClusterIP" }}
  type: {{ .Values.service.type }}
  {{- end }}
  selector:
    {{- include "larder.selector" . | nindent 4 }}
  ports:
    {{- range include "larder.clientPorts" . | fromYamlArray }}
    - { name: {{ .name }}, port: {{ .port }}, targetPort: {{ .name }} }
    {{- end }}
