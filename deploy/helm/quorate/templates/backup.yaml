{{- define "quorate.backupContainer" -}}
resources: {{- toYaml .Values.backup.resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "quorate.backupClient" -}}
{{- $scheme := include "quorate.adminScheme" . | lower -}}
{{- $url := printf "%s://%s-admin.%s.svc:18083" $scheme .Release.Name .Release.Namespace -}}
image: {{ include "quorate.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
env:
  - name: QUORATE_ADMIN
    value: {{ .Values.backup.adminUrl | default $url | quote }}
  - name: QUORATE_API_KEY
    valueFrom: { secretKeyRef: { name: {{ .Values.backup.existingSecret }}, key: api-key } }
  {{- if .Values.backup.adminCaSecret }}
  - { name: QUORATE_ADMIN_CA, value: /etc/quorate/admin-ca/ca.crt }
  {{- end }}
volumeMounts:
  - { name: spool, mountPath: /spool }
  {{- if .Values.backup.adminCaSecret }}
  - { name: admin-ca, mountPath: /etc/quorate/admin-ca, readOnly: true }
  {{- end }}
{{ include "quorate.backupContainer" . }}
{{- end }}

{{- if .Values.backup.enabled -}}
{{- $recipients := join "," .Values.backup.recipients | required "backup.recipients is required" -}}
{{- $pod := dict "root" $ "app" "quorate-backup" "own" .Values.backup -}}
# Sends an encrypted backup to object storage. Each container runs only if the previous one has
# succeeded. The pod has a name of its own, so that no Service takes it for a node.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  {{- include "quorate.metadata" (dict "root" $ "app" "quorate-backup") | nindent 2 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: {{ int .Values.backup.deadlineSeconds }}
      backoffLimit: 3
      template:
        metadata: {{- include "quorate.podMetadata" $pod | nindent 10 }}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          {{- with .Values.image.pullSecrets }}
          imagePullSecrets: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.backup.serviceAccountName }}
          serviceAccountName: {{ . }}
          {{- end }}
          securityContext: {{- toYaml .Values.podSecurityContext | nindent 12 }}
          {{- include "quorate.placement" $pod | nindent 10 }}
          initContainers:
            - name: create
              args: [backup, create, /spool/backup, --recipient, {{ quote $recipients }}]
              {{- include "quorate.backupClient" . | nindent 14 }}
            - name: upload
              image: {{ .Values.backup.rcloneImage | quote }}
              command:
                - /bin/sh
                - -ec
                - |
                  # deploy/systemd/quorate-backup explains these steps.
                  export LC_ALL=C
                  name=quorate-$(date -u +%Y%m%dT%H%M%SZ).qbak.age
                  pattern='/quorate-????????T??????Z.qbak.age'
                  size=$(stat -c %s /spool/backup)
                  rclone copyto /spool/backup "$BACKUP_REMOTE/$name"
                  backups=$(rclone lsf "$BACKUP_REMOTE" --files-only --format ps --include "$pattern")
                  if ! echo "$backups" | grep -qxF "$name;$size"; then
                    echo "$BACKUP_REMOTE does not list $name with $size bytes; nothing was deleted" >&2
                    exit 1
                  fi
                  echo "uploaded $name"

                  # Another upload would not cure a later failure, so the container succeeds.
                  give_up() { echo "$1" >&2; exit 0; }
                  [ -n "$BACKUP_KEEP" ] || exit 0
                  echo "$BACKUP_KEEP" | grep -qxE '[1-9][0-9]{0,3}[hdw]' ||
                    give_up "BACKUP_KEEP must be 1 to 9999 and h, d or w; nothing was deleted"
                  previous=$(echo "$backups" | sort |
                    awk -F';' -v name="$name" '$1 < name { last = $1 } END { print last }')
                  expired=$(rclone lsf "$BACKUP_REMOTE" --files-only --min-age "$BACKUP_KEEP" \
                    --include "$pattern" --include "$pattern.*partial*") ||
                    give_up "cannot list old backups"
                  echo "$expired" | sort | awk -v previous="$previous" 'NF && $0 < previous' |
                    while read -r file; do
                      rclone deletefile "$BACKUP_REMOTE/$file" </dev/null ||
                        give_up "cannot delete $file"
                      echo "deleted $file: older than $BACKUP_KEEP"
                    done
              env:
                - name: BACKUP_REMOTE
                  value: {{ required "backup.remote is required" .Values.backup.remote | quote }}
                - { name: BACKUP_KEEP, value: {{ .Values.backup.keep | default "" | quote }} }
                - { name: RCLONE_CONFIG, value: /etc/rclone/rclone.conf }
              volumeMounts:
                - { name: spool, mountPath: /spool, readOnly: true }
                - { name: rclone, mountPath: /etc/rclone, readOnly: true }
              {{- include "quorate.backupContainer" . | nindent 14 }}
          containers:
            - name: record
              args: [backup, record]
              {{- include "quorate.backupClient" . | nindent 14 }}
          volumes:
            - name: spool
              emptyDir: { sizeLimit: {{ .Values.backup.spoolSize | default .Values.cores.storage.size }} }
            - name: rclone
              secret:
                secretName: {{ .Values.backup.existingSecret }}
                items: [{ key: rclone.conf, path: rclone.conf }]
                defaultMode: 0440
            {{- with .Values.backup.adminCaSecret }}
            - name: admin-ca
              secret:
                secretName: {{ . }}
                items: [{ key: ca.crt, path: ca.crt }]
            {{- end }}
{{- end }}
