{{- $name := include "dynakv.name" . -}}
{{- $scheme := .Values.insecure | ternary "HTTP" "HTTPS" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "dynakv.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # A new cluster forms only when all of its pods run.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  updateStrategy:
    type: {{ .Values.updateStrategy }}
  selector:
    matchLabels: {{- include "dynakv.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "dynakv.nodeLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        checksum/configuration: {{ sha256sum .Values.configuration | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "dynakv.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "dynakv.nodeLabels" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "dynakv.nodeLabels" . | nindent 20 }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zones.whenUnsatisfiable }}
          labelSelector:
            matchLabels: {{- include "dynakv.nodeLabels" . | nindent 14 }}
      containers:
        - name: dynakv
          {{- include "dynakv.container" . | nindent 10 }}
          command: [dynakv, start]
          env:
            - name: DYNAKV_CONFIG
              value: /etc/dynakv/config/dynakv.toml
            - name: DYNAKV__NODE__ID
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: DYNAKV__NODE__ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['{{ .Values.zones.podLabel }}']"}
            - name: DYNAKV__NODE__DATA_DIR
              value: /var/lib/dynakv/data
            - name: DYNAKV__CLUSTER__JOIN
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: peer-addresses}
            - name: DYNAKV__CLUSTER__AUTO
              value: "true"
            - name: DYNAKV__CLUSTER__BOOTSTRAP
              value: "true"
            - name: DYNAKV__LISTEN__ADVERTISE
              value: $(DYNAKV__NODE__ID).{{ include "dynakv.podDomain" . }}:50151
            - name: DYNAKV__LISTEN__PEER
              value: "{{ .Values.listenHost }}:50151"
            - name: DYNAKV__LISTEN__CLIENT
              value: "{{ .Values.listenHost }}:50051"
            - name: DYNAKV__LISTEN__HTTP
              value: "{{ .Values.listenHost }}:8081"
            - name: DYNAKV__LISTEN__REDIS
              value: "{{ .Values.listenHost }}:6379"
            - name: DYNAKV__HTTP__ALLOWED_HOSTS
              {{- $short := printf "%s.%s" $name .Release.Namespace }}
              value: {{ concat (list $name $short (printf "%s.svc" $short) (include "dynakv.clientHost" .)) .Values.service.extraHosts | join "," | quote }}
            # The variables DYNAKV_ENDPOINTS and DYNAKV_CA_FILE are for commands in `kubectl exec`.
            - name: DYNAKV_ENDPOINTS
              value: $(DYNAKV__NODE__ID).{{ include "dynakv.podDomain" . }}:50051
            {{- if .Values.insecure }}
            - name: DYNAKV__INSECURE
              value: "true"
            {{- else }}
            - name: DYNAKV_CA_FILE
              value: /etc/dynakv/tls/ca.crt
            - name: DYNAKV__TLS__CERTS_DIR
              value: /etc/dynakv/tls
            - name: DYNAKV__AUTH__ENABLED
              value: "true"
            - name: DYNAKV__AUTH__ADMIN_PASSWORD_FILE
              value: /etc/dynakv/admin/password
            {{- if .Values.audit }}
            - name: DYNAKV__AUDIT__FILE
              value: /var/lib/dynakv/audit/audit.jsonl
            {{- end }}
            {{- end }}
            {{- if .Values.secrets.encryption }}
            - name: DYNAKV__ENCRYPTION__MASTER_KEY_FILE
              value: /etc/dynakv/encryption/master.key
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: grpc, containerPort: 50051}
            - {name: http, containerPort: 8081}
            - {name: redis, containerPort: 6379}
            - {name: peer, containerPort: 50151}
          # A node opens its HTTP port only after it has joined and has finished any salvage of its
          # database. A restart would speed up neither, so this probe allows a day.
          startupProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 43200
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 4
            failureThreshold: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dynakv}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/dynakv/config, readOnly: true}
            {{- if not .Values.insecure }}
            - {name: tls, mountPath: /etc/dynakv/tls, readOnly: true}
            - {name: admin, mountPath: /etc/dynakv/admin, readOnly: true}
            {{- end }}
            {{- if .Values.secrets.encryption }}
            - {name: encryption, mountPath: /etc/dynakv/encryption, readOnly: true}
            {{- end }}
      # The mode 288 is 0440 in octal. The files belong to root and to the pod's group.
      volumes:
        - name: tmp
          emptyDir: {}
        - name: config
          configMap: {name: {{ $name }}}
        {{- if not .Values.insecure }}
        - name: tls
          secret: {secretName: {{ include "dynakv.tlsSecret" . | quote }}, defaultMode: 288}
        - name: admin
          secret: {secretName: {{ include "dynakv.adminSecret" . | quote }}, defaultMode: 288}
        {{- end }}
        {{- with .Values.secrets.encryption }}
        - name: encryption
          secret: {secretName: {{ . | quote }}, defaultMode: 288}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
