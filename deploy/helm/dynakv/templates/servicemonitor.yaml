{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "dynakv.name" . }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{- merge (include "dynakv.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "dynakv.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        # The alert rules treat each job whose name starts with "dynakv" as one cluster.
        - targetLabel: job
          replacement: dynakv/{{ .Release.Namespace }}/{{ .Release.Name }}
        # A pod keeps its name when its IP address changes.
        - targetLabel: instance
          sourceLabels: [__meta_kubernetes_pod_name]
      {{- if not .Values.insecure }}
      {{- $secret := .Values.serviceMonitor.secret | default (printf "%s-monitor" $name) }}
      scheme: https
      tlsConfig:
        serverName: {{ include "dynakv.clientHost" . }}
        ca:
          secret: {name: {{ include "dynakv.tlsSecret" . | quote }}, key: ca.crt}
      basicAuth:
        username: {name: {{ $secret | quote }}, key: username}
        password: {name: {{ $secret | quote }}, key: password}
      {{- end }}
{{- end }}
