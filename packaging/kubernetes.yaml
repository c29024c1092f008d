# A cluster of three nodes. Set `image` below, and create the Secrets `larder` and `larder-backup` as
# docs/containers.md explains.
#
#   kubectl apply --filename packaging/kubernetes.yaml
#
# Generated from the Helm chart. After a change to that, run:
#
#   packaging/helm/print-manifest > packaging/kubernetes.yaml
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
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: larder
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: larder
      containers:
        - name: larder
          image: registry.example.com/larder:0.5.0
          command:
            - sh
            - -c
            - |
              # A removed member cannot open its directory again. Set that aside, so that the node joins as a new member.
              # A pod that was ready before stays out: its removal is the first step of scaling down.
              set -eu
              was_ready=/run/larder/was-ready
              if [ -e "$LARDER_DATA_DIR/REMOVED" ] && [ ! -e $was_ready ]; then
                  aside=$LARDER_DATA_DIR-removed-$(date --utc +%Y%m%dT%H%M%SZ)
                  mv --no-target-directory "$LARDER_DATA_DIR" "$aside"
                  echo "this member was removed; its data is now in $aside, which you can delete once it has joined again" >&2
              fi
              if [ ! -e $was_ready ]; then
                  # A member that was just removed can seem ready for two seconds.
                  count=0
                  while [ $count -lt 5 ]; do
                      count=$((count + 1))
                      curl --silent --fail --noproxy '*' --output /dev/null http://127.0.0.1:9121/health/ready || count=0
                      sleep 1
                  done && touch $was_ready &
              fi
              exec larder
          # Variables for backups and the archive, such as the credentials of their bucket.
          envFrom:
            - secretRef: { name: larder-backup, optional: true }
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # From version 1.35 on, Kubernetes copies this label from the machine. Without it, the value is empty.
            - name: ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: LARDER_AMQP_HTTP_PORT
              value: "15672"
            - name: LARDER_AMQP_PORT
              value: "5672"
            - name: LARDER_CLUSTER_PEERS
              value: "larder-0.larder-peers.$(NAMESPACE).svc:7379,larder-1.larder-peers.$(NAMESPACE).svc:7379,larder-2.larder-peers.$(NAMESPACE).svc:7379"
            - name: LARDER_CLUSTER_SECRET_FILE
              value: "/etc/larder/secrets/cluster-secret"
            - name: LARDER_CLUSTER_ZONE
              value: "$(ZONE)"
            - name: LARDER_DATA_DIR
              value: "/data/larder"
            - name: LARDER_HTTP_PORT
              value: "8080"
            - name: LARDER_MAXMEMORY
              value: "1gb"
            - name: LARDER_PORT
              value: "6379"
            - name: LARDER_REQUIREPASS_FILE
              value: "/etc/larder/secrets/password"
            - name: LARDER_S3_PORT
              value: "9000"
          ports:
            - { name: resp, containerPort: 6379 }
            - { name: http, containerPort: 8080 }
            - { name: amqp, containerPort: 5672 }
            - { name: management, containerPort: 15672 }
            - { name: s3, containerPort: 9000 }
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
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secrets, mountPath: /etc/larder/secrets, readOnly: true }
            - { name: run, mountPath: /run/larder }
      volumes:
        - name: secrets
          secret:
            secretName: larder
            defaultMode: 0440
        # Outlives a restart of the container, but not the pod.
        - name: run
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
