# A shard group has three replicas by default, so it tolerates one stopped node at any cluster size.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "dynakv.name" . }}
  labels: {{- include "dynakv.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "dynakv.nodeLabels" . | nindent 6 }}
