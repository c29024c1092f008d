# A cluster of three nodes. Set `image` below, and create the Secrets `larder` and `larder-backup` as
# docs/containers.md explains.
#
#   kubectl apply --filename packaging/kubernetes.yaml

# Gives each pod a DNS name.
apiVersion: v1
kind: Service
metadata:
  name: larder-peers
spec:
  clusterIP: None
  # A pod is ready only with a quorum, so the pods must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: larder
  ports:
    - { name: cluster, port: 7379, targetPort: cluster }
    - { name: admin, port: 9121, targetPort: admin }
---
# For clients. Every ready pod accepts all commands.
apiVersion: v1
kind: Service
metadata:
  name: larder
spec:
  selector:
    app.kubernetes.io/name: larder
  ports:
    - { name: resp, port: 6379, targetPort: resp }
    - { name: http, port: 8080, targetPort: http }
    - { name: amqp, port: 5672, targetPort: amqp }
    - { name: management, port: 15672, targetPort: management }
    - { name: s3, port: 9000, targetPort: s3 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: larder
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: larder
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: larder
spec:
  serviceName: larder-peers
  replicas: 3
  # The first pod cannot become ready alone.
  podManagementPolicy: Parallel
  # Time for a restarted member to catch up before the next one restarts.
  minReadySeconds: 30
  selector:
    matchLabels:
      app.kubernetes.io/name: larder
  template:
    metadata:
      labels:
        app.kubernetes.io/name: larder
    spec:
      # Otherwise the Service `larder` sets variables such as LARDER_PORT.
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
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: larder
      containers:
        - name: larder
          image: registry.example.com/larder:0.5.0
          # Names the bucket for backups and the archive, and their schedule. Without it, there are no backups.
          envFrom:
            - secretRef: { name: larder-backup, optional: true }
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: LARDER_CLUSTER_PEERS
              value: "larder-0.larder-peers.$(NAMESPACE).svc:7379,\
                larder-1.larder-peers.$(NAMESPACE).svc:7379,\
                larder-2.larder-peers.$(NAMESPACE).svc:7379"
            - name: LARDER_CLUSTER_SECRET_FILE
              value: /etc/larder/secrets/cluster-secret
            - name: LARDER_REQUIREPASS_FILE
              value: /etc/larder/secrets/password
            - { name: LARDER_AMQP_PORT, value: "5672" }
            - { name: LARDER_AMQP_HTTP_PORT, value: "15672" }
            - { name: LARDER_S3_PORT, value: "9000" }
            # The root of a new volume belongs to root and may contain lost+found.
            - name: LARDER_DATA_DIR
              value: /data/larder
            # Values beyond this spill to disk. Keep it well below the memory limit.
            - name: LARDER_MAXMEMORY
              value: 1gb
          ports:
            - { name: resp, containerPort: 6379 }
            - { name: cluster, containerPort: 7379 }
            - { name: http, containerPort: 8080 }
            - { name: amqp, containerPort: 5672 }
            - { name: management, containerPort: 15672 }
            - { name: s3, containerPort: 9000 }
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
            requests: { cpu: 500m, memory: 2Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secrets, mountPath: /etc/larder/secrets, readOnly: true }
      volumes:
        - name: secrets
          secret:
            secretName: larder
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
