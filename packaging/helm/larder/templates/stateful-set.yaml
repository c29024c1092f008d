{{- $isCluster := gt (int .Values.replicas) 1 -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
spec:
  serviceName: {{ .Release.Name }}-peers
  replicas: {{ .Values.replicas }}
  # The first pod cannot become ready alone.
  podManagementPolicy: Parallel
  # Time for a restarted member to catch up before the next one restarts.
  minReadySeconds: 30
  selector:
    matchLabels:
      {{- include "larder.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "larder.selector" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      # Otherwise a Service named `larder` sets variables such as LARDER_PORT.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # A node that stops transfers the leadership, drains its connections and writes a checkpoint.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- range $field, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
      {{- if $value }}
      {{ $field }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      {{- if $isCluster }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "larder.selector" . | nindent 20 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" .Values.zones.required }}
          labelSelector:
            matchLabels:
              {{- include "larder.selector" . | nindent 14 }}
      {{- end }}
      containers:
        - name: larder
          image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
          {{- /* A single node has no cluster to join. Without its directory, it would serve an empty database. */}}
          {{- if $isCluster }}
          command:
            - sh
            - -c
            - |
              {{- .Files.Get "start-member.sh" | trim | nindent 14 }}
          {{- end }}
          # Variables for backups and the archive, such as the credentials of their bucket.
          envFrom:
            - secretRef: { name: {{ .Values.backup.secretName | default (print .Release.Name "-backup") }}, optional: true }
          env:
            {{- if $isCluster }}
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # From version 1.35 on, Kubernetes copies this label from the machine. Without it, the value is empty.
            - name: ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            {{- end }}
            {{- range $setting, $value := include "larder.settings" . | fromYaml }}
            - name: LARDER_{{ $setting | upper | replace "-" "_" }}
              value: {{ include "larder.settingText" $value | quote }}
            {{- end }}
          ports:
            {{- range include "larder.clientPorts" . | fromYamlArray }}
            - { name: {{ .name }}, containerPort: {{ .port }} }
            {{- end }}
            - { name: cluster, containerPort: 7379 }
            - { name: admin, containerPort: 9121 }
          # Succeeds while the node loads its data or waits for its peers, so no startup probe is needed.
          livenessProbe:
            httpGet: { path: /health/live, port: admin }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Fails without a quorum. An election is too short to reach the threshold.
          readinessProbe:
            httpGet: { path: /health/ready, port: admin }
            periodSeconds: 3
            timeoutSeconds: 2
            failureThreshold: 3
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secrets, mountPath: /etc/larder/secrets, readOnly: true }
            {{- if .Values.tls.secretName }}
            - { name: tls, mountPath: /etc/larder/tls, readOnly: true }
            {{- end }}
            {{- if $isCluster }}
            - { name: run, mountPath: /run/larder }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: secrets
          secret:
            secretName: {{ .Values.secret.name | default .Release.Name }}
            defaultMode: 0440
        {{- with .Values.tls.secretName }}
        - name: tls
          secret:
            secretName: {{ . }}
            defaultMode: 0440
        {{- end }}
        {{- if $isCluster }}
        # Outlives a restart of the container, but not the pod.
        - name: run
          emptyDir: {}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- /* No persistentVolumeClaimRetentionPolicy: a pod that is scaled away may have the only copy of some data. */}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
