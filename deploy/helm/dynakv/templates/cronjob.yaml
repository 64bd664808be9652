{{- if .Values.backup.enabled }}
{{- $name := include "dynakv.name" . }}
{{- $backup := .Values.backup }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels: {{- include "dynakv.labels" . | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # Each new attempt resumes the unfinished backup.
      backoffLimit: 4
      activeDeadlineSeconds: {{ int $backup.activeDeadlineSeconds }}
      template:
        metadata:
          labels:
            {{- include "dynakv.releaseLabels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "dynakv.pod" . | nindent 10 }}
          restartPolicy: Never
          {{- with $backup.serviceAccountName }}
          serviceAccountName: {{ . | quote }}
          {{- end }}
          containers:
            - name: backup
              {{- include "dynakv.container" . | nindent 14 }}
              command: [dynakv-admin, backup, create]
              args:
                - --to
                - {{ required "backup.url is required if backup.enabled is true" $backup.url | quote }}
                - --keep-last
                - {{ int $backup.keepLast | quote }}
                {{- range $backup.extraArgs }}
                - {{ quote . }}
                {{- end }}
              env:
                - name: DYNAKV_ENDPOINTS
                  valueFrom:
                    configMapKeyRef: {name: {{ $name }}, key: client-addresses}
                {{- if not .Values.insecure }}
                - name: DYNAKV_CA_FILE
                  value: /etc/dynakv/tls/ca.crt
                - name: DYNAKV_USER
                  value: {{ $backup.user | quote }}
                - name: DYNAKV_PASSWORD_FILE
                  value: /etc/dynakv/user/password
                {{- end }}
                {{- if $backup.keySecret }}
                - name: DYNAKV_BACKUP_KEY_FILE
                  value: /etc/dynakv/backup/backup.key
                {{- end }}
              {{- with $backup.envSecret }}
              envFrom:
                - secretRef: {name: {{ . | quote }}}
              {{- end }}
              resources: {{- toYaml $backup.resources | nindent 16 }}
              volumeMounts:
                - {name: tmp, mountPath: /tmp}
                {{- if not .Values.insecure }}
                - {name: tls, mountPath: /etc/dynakv/tls, readOnly: true}
                - {name: user, mountPath: /etc/dynakv/user, readOnly: true}
                {{- end }}
                {{- if $backup.keySecret }}
                - {name: key, mountPath: /etc/dynakv/backup, readOnly: true}
                {{- end }}
                {{- if $backup.claim }}
                - {name: target, mountPath: /backup}
                {{- end }}
          volumes:
            - name: tmp
              emptyDir: {}
            {{- if not .Values.insecure }}
            # The job gets the CA's certificate, but not the keys of the nodes.
            - name: tls
              secret:
                secretName: {{ include "dynakv.tlsSecret" . | quote }}
                items: [{key: ca.crt, path: ca.crt}]
            - name: user
              secret:
                secretName: {{ $backup.passwordSecret | default (include "dynakv.adminSecret" .) | quote }}
                defaultMode: 288
            {{- end }}
            {{- with $backup.keySecret }}
            - name: key
              secret: {secretName: {{ . | quote }}, defaultMode: 288}
            {{- end }}
            {{- with $backup.claim }}
            - name: target
              persistentVolumeClaim: {claimName: {{ . | quote }}}
            {{- end }}
{{- end }}
