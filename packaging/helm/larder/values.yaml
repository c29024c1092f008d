# The name of the release is that of the StatefulSet, and of the Service for clients. docs/containers.md has examples.

# 1 is a single node. More form a cluster, which needs 3 to survive the loss of one.
replicas: 3

image:
  repository: registry.example.com/larder
  # Empty means the version of the chart.
  tag: ""
  # Names of Secrets.
  pullSecrets: []

# Settings of docs/configuration.md, for every pod. They override those that the chart derives from other values.
settings:
  # Values beyond this spill to disk. Keep it well below the memory limit.
  maxmemory: 1gb

resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 2Gi }

# The volume of each pod. Kubernetes refuses to change these values in an existing StatefulSet.
storage:
  size: 10Gi
  # Empty means the default StorageClass.
  className: ""

# A Secret that you create. The chart stores no password, and generates none.
secret:
  # Empty means the name of the release.
  name: ""
  # The settings that are read from it, each with its key in the Secret.
  settings:
    requirepass: password
    cluster-secret: cluster-secret

backup:
  # s3://BUCKET/PREFIX, or a directory that all pods share. It turns on the archive and the scheduled backups.
  archive: ""
  schedule: "0 2 * * *"
  # A Secret with variables such as LARDER_BACKUP_S3_ENDPOINT. Empty means RELEASE-backup. It need not exist.
  secretName: ""

# Set at most one of these. Each names a place as `backup.archive` does, and uses the credentials of `backup.secretName`.
# If all volumes are empty, the pods restore the latest time from this place.
restoreFrom: ""
# The first pod follows the archive in this place, until `larder promote`. The other pods join it then.
standbyOf: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt. It turns on TLS for clients and between the nodes.
  secretName: ""
  # Whether clients need a certificate from that CA.
  clientCertificates: false
  # Whether the ports without TLS stay open. RabbitMQ's management API has no other port.
  plaintext: false

zones:
  # If true, a pod stays pending rather than make the zones uneven.
  required: false

networkPolicy:
  enabled: false
  # Who may connect to the ports for clients, as in `from` of a NetworkPolicy. By default, all pods of the namespace.
  clients:
    - podSelector: {}
  # Who may connect to the admin port, which has no authentication.
  monitoring: []

# These objects need the Prometheus Operator.
monitoring:
  podMonitor: false
  # A PrometheusRule with the alerts of contrib/alerts.yml. It needs `podMonitor`.
  alerts: false
  # The labels by which your Prometheus selects both.
  labels: {}

service:
  type: ClusterIP
  annotations: {}

# These are copied into the pod.
podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
extraVolumes: []
extraVolumeMounts: []
