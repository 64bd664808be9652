{{/* The name of the StatefulSet. Node IDs and addresses contain it, so it must never change. */}}
{{- define "dynakv.name" -}}
{{- $name := contains "dynakv" .Release.Name | ternary .Release.Name (printf "%s-dynakv" .Release.Name) -}}
{{- if gt (len $name) 45 -}}
{{- fail (printf "the name %s has %d characters, but at most 45 are allowed" $name (len $name)) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* The DNS name of the Service for clients. */}}
{{- define "dynakv.clientHost" -}}
{{ include "dynakv.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The DNS name of the headless Service. Each pod has a name below it. */}}
{{- define "dynakv.podDomain" -}}
{{ include "dynakv.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The addresses of all pods, separated by commas. The arguments are the context and a port. */}}
{{- define "dynakv.addresses" -}}
{{- $root := first . -}}
{{- range $index := until (int $root.Values.replicas) -}}
{{ if $index }},{{ end }}{{ include "dynakv.name" $root }}-{{ $index }}.{{ include "dynakv.podDomain" $root }}:{{ last $ }}
{{- end -}}
{{- end -}}

{{- define "dynakv.tlsSecret" -}}
{{ .Values.secrets.tls | default (printf "%s-tls" (include "dynakv.name" .)) }}
{{- end -}}

{{- define "dynakv.adminSecret" -}}
{{ .Values.secrets.admin | default (printf "%s-admin" (include "dynakv.name" .)) }}
{{- end -}}

{{- define "dynakv.releaseLabels" -}}
app.kubernetes.io/name: dynakv
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The labels that select the pods of the nodes, but not those of the backup jobs. */}}
{{- define "dynakv.nodeLabels" -}}
{{ include "dynakv.releaseLabels" . }}
app.kubernetes.io/component: node
{{- end -}}

{{- define "dynakv.labels" -}}
{{ include "dynakv.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}

{{/* The fields that all pods share. They satisfy the Pod Security level "restricted". */}}
{{- define "dynakv.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The fields that all containers share. */}}
{{- define "dynakv.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end -}}

{{- define "dynakv.clientPorts" -}}
- {name: grpc, port: 50051, targetPort: grpc}
- {name: http, port: 8081, targetPort: http}
- {name: redis, port: 6379, targetPort: redis}
{{- end -}}
