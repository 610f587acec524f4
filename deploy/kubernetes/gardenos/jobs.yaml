# The times are those of the timers in ../../gardenos-prod/systemd. kustomization.yaml gives each job its argument.
apiVersion: v1
kind: List
items:
- apiVersion: batch/v1
  kind: CronJob
  metadata: {name: backup-full}
  spec: &job
    schedule: "30 1 * * 0"
    concurrencyPolicy: Forbid
    jobTemplate:
      spec:
        # A backup fails if the leader changes.
        backoffLimit: 3
        template:
          metadata:
            labels: {app: job}
          spec:
            restartPolicy: Never
            automountServiceAccountToken: false
            enableServiceLinks: false
            securityContext: {runAsNonRoot: true, fsGroup: 15432, seccompProfile: {type: RuntimeDefault}}
            containers:
            - name: job
              image: gardenos/postgres:15
              imagePullPolicy: Never
              command: [/gardenos/scripts/job, NAME]
              securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
              resources: {requests: {cpu: 100m, memory: 256Mi}}
              volumeMounts:
              - {name: scripts, mountPath: /gardenos/scripts}
              - {name: config, mountPath: /etc/gardenos/agent}
              - {name: certs, mountPath: /etc/gardenos/certs}
              - {name: data, mountPath: /var/lib/postgresql/data}
              - {name: tmp, mountPath: /tmp}
            volumes:
            - {name: scripts, secret: {secretName: scripts, defaultMode: 0550}}
            - {name: config, secret: {secretName: postgres-config, defaultMode: 0440}}
            - {name: certs, secret: {secretName: postgres-certs, defaultMode: 0440}}
            - {name: data, emptyDir: {}}
            - {name: tmp, emptyDir: {}}
- apiVersion: batch/v1
  kind: CronJob
  metadata: {name: backup-diff}
  spec: {<<: *job, schedule: "30 1 * * 1-6"}
- apiVersion: batch/v1
  kind: CronJob
  metadata: {name: restore-drill}
  spec: {<<: *job, schedule: "30 3 2 * *"}
