# This Service gives each pod a DNS name. Pods must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "dynakv.name" . }}-nodes
  labels:
    {{- include "dynakv.labels" . | nindent 4 }}
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "dynakv.nodeLabels" . | nindent 4 }}
  ports:
    {{- include "dynakv.clientPorts" . | nindent 4 }}
    - {name: peer, port: 50151, targetPort: peer}
---
# This Service leads clients to a pod that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "dynakv.name" . }}
  labels: {{- include "dynakv.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "dynakv.nodeLabels" . | nindent 4 }}
  ports: {{- include "dynakv.clientPorts" . | nindent 4 }}
