apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "dynakv.name" . }}
  labels: {{- include "dynakv.labels" . | nindent 4 }}
data:
  dynakv.toml: {{ .Values.configuration | quote }}
  # These lists are not in the pod template, so a change of `replicas` restarts no pod.
  peer-addresses: {{ include "dynakv.addresses" (list . 50151) | quote }}
  client-addresses: {{ include "dynakv.addresses" (list . 50051) | quote }}
