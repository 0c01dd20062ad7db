# Values for the official NATS chart (nats/nats) that put a metawatch next to each server. docs/kubernetes.md, has the
# commands. Tried with version 2.14.2 of the chart.
config:
  cluster:
    enabled: true
    replicas: 3
  jetstream:
    enabled: true
  merge:
    accounts:
      # The system account of every server that names no other one. All clients stay where they are, with their streams. If
      # you have accounts of your own, add the user `metawatch` to your system account instead. Do not rename the system
      # account of a running cluster: a server that starts with the new name does not find the meta leader of the others.
      $SYS:
        users:
          - user: metawatch
            password: << $METAWATCH_PASSWORD >>
            permissions:
              publish:
                - $SYS.REQ.SERVER.PING.JSZ
                - $SYS.REQ.SERVER.PING.STATSZ
                - $SYS.REQ.SERVER.*.STATSZ
                - $SYS.REQ.SERVER.*.HEALTHZ
                - $SYS.REQ.SERVER.PING.RAFTZ
                - $SYS.REQ.USER.INFO
                - metawatch.>
              subscribe:
                - _METAWATCH.>
                - $SYS.SERVER.*.SHUTDOWN
                - $SYS.SERVER.*.LAMEDUCK
                - $JS.EVENT.ADVISORY.DOMAIN.LEADER_ELECTED
                - $JS.EVENT.ADVISORY.SERVER.*
                - metawatch.watcher.*
                - metawatch.heartbeat
                - metawatch.alert.>
                - $SRV.>
                - metawatch.view
                - metawatch.alerts
                - metawatch.check
              allow_responses: true

# The server gets the password from the secret. It must begin with a letter, or the server takes it for a number. After you
# change it: kubectl rollout restart statefulset nats.
container:
  env:
    METAWATCH_PASSWORD:
      valueFrom:
        secretKeyRef:
          name: metawatch
          key: password

podTemplate:
  patch:
    - op: add
      path: /spec/volumes/-
      value:
        name: metawatch-login
        secret:
          secretName: metawatch
          defaultMode: 0444
    - op: add
      path: /spec/volumes/-
      value:
        name: metawatch-state
        emptyDir:
          sizeLimit: 64Mi
    - op: add
      path: /spec/containers/-
      value:
        name: metawatch
        image: metawatch:0.1.0
        args: [run]
        env:
          - name: METAWATCH_CONNECTION_NAME
            valueFrom:
              fieldRef:
                fieldPath: metadata.name
          # The server in this pod first, then any other: the servers of the chart do not tell clients about each other.
          - name: METAWATCH_SERVER
            value:
              $tplYaml: |
                nats://127.0.0.1:4222,nats://{{ .Values.headlessService.name }}:4222
          - name: METAWATCH_USER
            value: metawatch
          # Read again at every connect.
          - name: METAWATCH_PASSWORD
            value: file:///etc/metawatch/password
          - name: METAWATCH_INBOX_PREFIX
            value: _METAWATCH
          - name: METAWATCH_STATE
            value: /state/metawatch.json
          - name: METAWATCH_LISTEN
            value: 0.0.0.0:7778
        ports:
          - name: metawatch
            containerPort: 7778
        # No readiness probe: a pod is ready only when all its containers are, and a server must not be taken out of service
        # because its watcher sees nothing.
        livenessProbe:
          httpGet:
            path: /healthz
            port: metawatch
          periodSeconds: 10
          timeoutSeconds: 3
          failureThreshold: 3
        resources:
          requests:
            cpu: 10m
            memory: 32Mi
          limits:
            memory: 128Mi
        securityContext: &restricted
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
          - name: metawatch-login
            mountPath: /etc/metawatch
            readOnly: true
          - name: metawatch-state
            mountPath: /state

# For the Prometheus operator. Delete this if you do not have it.
extraResources:
  - apiVersion: monitoring.coreos.com/v1
    kind: PodMonitor
    metadata:
      name:
        $tplYaml: |
          {{ .Values.statefulSet.name }}-metawatch
    spec:
      selector:
        matchLabels:
          $tplYaml: |
            {{ include "nats.selectorLabels" $ | nindent 4 }}
      podMetricsEndpoints:
        - port: metawatch
          path: /metrics
          interval: 15s
