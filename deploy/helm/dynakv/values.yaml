# The settings of the DynaKV chart. docs/operations/kubernetes.md explains how to install it.
# NAME below is the name of the StatefulSet, and POD is the name of one of its pods.

# The number of nodes. Remove a node from the ring before you lower this number.
replicas: 3

# No image is published. Build deploy/Dockerfile and push it to your own registry.
image:
  repository: dynakv
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Run without TLS and without authentication. Anyone who reaches a pod can then read all data.
insecure: false

# The names of existing Secrets.
secrets:
  # A Secret with ca.crt, and node.POD.crt and node.POD.key for every pod. The default is NAME-tls.
  tls: ""
  # A Secret with `password`, the first password of the user `admin`. The default is NAME-admin.
  admin: ""
  # A Secret with master.key. If it is set, the nodes encrypt their data at rest.
  encryption: ""

# Write the audit log to the folder `audit` of each volume.
audit: true

# Further settings of the nodes, in the format of dynakv.toml. A change restarts the pods.
configuration: ""

# Further environment variables of the nodes, as in a container's `env`.
extraEnv: []

# The volume of each pod. Kubernetes does not allow changes to these values after the installation.
storage:
  size: 10Gi
  # The default is the cluster's default storage class.
  className: ""

# The memory is enough for a node's default budgets.
resources:
  requests:
    cpu: "1"
    memory: 1Gi
  limits:
    memory: 1Gi

# With "required", two pods never share a machine. With "preferred", they may.
antiAffinity: required

zones:
  # The pod label from which a new node takes its zone. Kubernetes 1.35 copies it from the machine.
  podLabel: topology.kubernetes.io/zone
  # With "DoNotSchedule", a pod waits instead of making the zones uneven.
  whenUnsatisfiable: ScheduleAnyway

nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

# With "OnDelete", a pod is updated only when you delete it.
updateStrategy: RollingUpdate
# The time for which a restarted pod must be ready before a rolling update stops the next one.
minReadySeconds: 30
terminationGracePeriodSeconds: 60

# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# The address on which the nodes listen. Use "[::]" if the pods have IPv6 addresses.
listenHost: 0.0.0.0

# The Service for clients.
service:
  type: ClusterIP
  # Further host names under which HTTP clients reach the Service, such as that of an Ingress.
  extraHosts: []
  annotations: {}

# A ServiceMonitor for the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
  # A Secret with `username` and `password` of a user with the permission `monitor`. The default is
  # NAME-monitor.
  secret: ""

# A CronJob that backs up the cluster and deletes old backups.
backup:
  enabled: false
  schedule: "17 3 * * *"
  # The target, such as s3://bucket/prefix. With `claim`, use a folder below /backup.
  url: ""
  # An existing PersistentVolumeClaim, which is mounted at /backup.
  claim: ""
  # The number of backups to keep.
  keepLast: 7
  # Further arguments of `dynakv-admin backup create`, such as ["--keep-days", "30"].
  extraArgs: []
  # The user that makes the backups, and the Secret with its `password`. The default is
  # secrets.admin.
  user: admin
  passwordSecret: ""
  # A Secret whose entries become environment variables, such as AWS_ACCESS_KEY_ID.
  envSecret: ""
  # A Secret that has backup.key. If it is set, the backups are encrypted and include the users.
  keySecret: ""
  # An existing ServiceAccount, for access to the bucket without keys.
  serviceAccountName: ""
  # The time after which Kubernetes ends a job. The next job resumes its backup.
  activeDeadlineSeconds: 43200
  resources:
    requests:
      cpu: 500m
      memory: 512Mi
    limits:
      memory: 1Gi
