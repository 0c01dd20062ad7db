# Values for the official NATS chart (nats/nats) that add a user to the system account, a watcher sidecar to each pod,
# and one more watcher with a persistent volume. They are tested with chart 2.15.4.
#
# To run deployment.yaml instead, delete `podTemplate` and everything below it from this file, which then adds only the
# user. The manual's Kubernetes guide compares the two layouts, and has the steps for removing running sidecars.
#
# Keep this file, and make your changes here instead of with --set. An upgrade without --reuse-values needs your own
# values, this file and, if you use it, guard-values.yaml, because Helm drops the values that you don't pass.
#
# Set METAWATCH_SYSTEM below, and create the Secret `metawatch` with a `password` that begins with a letter.
#
# A sidecar that cannot start makes its pod unready, which takes the server out of the Service. On a running release,
# first upgrade with --set metawatch.addUser=false, and then without that flag once all NATS pods are ready. Don't
# pass --wait the first time, because the watcher with the volume isn't ready until its user exists.
metawatch:
  image: metawatch:2.1.0
  # Adds the user `metawatch`. Set to false to leave the server configuration unchanged.
  addUser: true
  # More users with the permissions below, for changing the password. Maps each name to a bcrypt hash.
  extraUsers: {}
  # Environment variables for the watchers. The Secret is mounted at /etc/metawatch.
  env:
    # Required: the name of this NATS system in notifications, such as prod-east. It must be unique among your systems.
    METAWATCH_SYSTEM: ""
    METAWATCH_INBOX_PREFIX: _METAWATCH
    METAWATCH_STATE: /state/metawatch.json
    # After a server announces its shutdown, its alert remains a warning for this long.
    METAWATCH_PLANNED_GRACE: 5m
    # Serves metrics and probes over IPv4 and IPv6, but the status page only to `kubectl port-forward`.
    METAWATCH_LISTEN: "[::]:7778"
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
      - metawatch.history
      - metawatch.impact
      - metawatch.ok-to-stop
    allow_responses: true
  container:
    name: metawatch
    args: [run]
    ports:
      - { name: metawatch, containerPort: 7778 }
    # There is no readiness probe, because a problem with the watcher must not take its server out of the Service.
    livenessProbe:
      httpGet: { path: /healthz, port: metawatch }
      periodSeconds: 10
      timeoutSeconds: 3
      failureThreshold: 3
    resources:
      requests: { cpu: 10m, memory: 32Mi }
      # A watcher needs about 25 MB for every 10,000 streams and consumers.
      limits: { memory: 512Mi }
    securityContext:
      runAsNonRoot: true
      runAsUser: 65532
      runAsGroup: 65532
      readOnlyRootFilesystem: true
      allowPrivilegeEscalation: false
      capabilities: { drop: [ALL] }
      seccompProfile: { type: RuntimeDefault }
    volumeMounts:
      - { name: metawatch-login, mountPath: /etc/metawatch, readOnly: true }
      - { name: metawatch-state, mountPath: /state }
  volumes:
    - { name: metawatch-login, secret: { secretName: metawatch, defaultMode: 0444 } }
    - { name: metawatch-state, emptyDir: { sizeLimit: 64Mi } }
  # The sidecars lose their state with their pods. This watcher keeps the open incidents and the list of streams, so that
  # you are paged if the streams are lost while all pods are replaced.
  statefulSet:
    # Add a storageClassName if your cluster has no default class. Kubernetes doesn't allow changing this later.
    volumeClaim:
      accessModes: [ReadWriteOnce]
      resources:
        requests: { storage: 1Gi }
    # Succeeds while the watcher can see the servers.
    readinessProbe:
      httpGet: { path: /readyz, port: metawatch }
      periodSeconds: 5
      timeoutSeconds: 3
    # Add any nodeSelector or tolerations here.
    podSpec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 10
      securityContext: { fsGroup: 65532 }
  # Labels for the PodMonitor, which is created if the Prometheus Operator is installed.
  monitorLabels: {}

# You don't need to edit the templates below. Helm replaces lists instead of merging them, so the templates append to
# yours. The chart evaluates templates in key order, which puts `addMetawatch` before any templates in your lists.

container:
  env:
    METAWATCH_PASSWORD:
      valueFrom:
        secretKeyRef: { name: metawatch, key: password, optional: true }

config:
  addMetawatch:
    $tplYamlSpread: |
      {{- $own := .Values.metawatch }}
      {{- $config := include "nats.loadMergePatch" (merge (dict "file" "config/config.yaml" "ctx" $) .Values.config) | fromYaml }}
      {{- if and .Release.IsUpgrade (not $config.jetstream) }}
        {{- fail "metawatch: these values have no JetStream. Give your own values too: --reuse-values, or --values FILE" }}
      {{- end }}
      {{- /* `lookup` returns nothing without a cluster, as in `helm template`. */}}
      {{- $namespace := include "nats.namespace" $ }}
      {{- if lookup "apps/v1" "StatefulSet" $namespace .Values.statefulSet.name }}
        {{- $secret := (lookup "v1" "Secret" $namespace "metawatch").data | default dict }}
        {{- if not $secret }}
          {{- fail "metawatch: create the secret metawatch first, or no pod can start" }}
        {{- else if and $own.addUser (not (regexMatch "^[A-Za-z][A-Za-z0-9_-]*$" (get $secret "password" | b64dec))) }}
          {{- fail "metawatch: the servers parse the secret's password: it must be a letter, then letters, digits, _ or -" }}
        {{- end }}
      {{- end }}
      {{- $passwords := dict }}
      {{- range $name, $hash := $own.extraUsers }}
        {{- if not (regexMatch `^\$2[abxy]\$\d\d\$[./A-Za-z0-9]{53}$` (toString $hash)) }}
          {{- fail (printf "metawatch: metawatch.extraUsers.%s must be a bcrypt hash, as from `nats server passwd --cost 4`" $name) }}
        {{- end }}
        {{- $_ := set $passwords $name $hash }}
      {{- end }}
      {{- if $own.addUser }}
        {{- $_ := set $passwords "metawatch" "<< $METAWATCH_PASSWORD >>" }}
      {{- end }}
      {{- if $passwords }}
        {{- $auth := $config.authorization | default dict }}
        {{- $accounts := $config.accounts | default dict }}
        {{- $shape := toJson (list (keys $config) $auth $accounts $config.tls) }}
        {{- if regexMatch `\$include"|"\$tplYaml|"auth_callout"|"verify_and_map":true` $shape | or $config.operator }}
          {{- fail "metawatch: cannot add a user to a configuration with an operator, an include, a template, an auth callout or verify_and_map. Add it yourself, and set metawatch.addUser to false in the values file" }}
        {{- else if $auth.token }}
          {{- fail "metawatch: cannot add a user to a server with a token. Move its clients to authorization.users first, or monitor it through an extra server" }}
        {{- else if or $auth.user $auth.username }}
          {{- fail "metawatch: cannot add a second user to a server with a single user. Write it as authorization.users: [{user: NAME, password: PASSWORD}]" }}
        {{- else if and (or (hasKey $config "authorization") (omit $accounts ($config.system_account | default "$SYS"))) (not (contains `"users":[{` $shape)) }}
          {{- fail "metawatch: your authorization or accounts block has no users, and adding the first one locks all clients out. Upgrade to nats-server 2.12.7 or later (on 2.11, 2.11.16), which fixes NATS advisory 2026-16, and add a no_auth_user for them" }}
        {{- end }}
        {{- range $name, $block := pick $config "mqtt" "websocket" "ws" }}
          {{- $login := $block.authorization | default $block.authentication | default dict }}
          {{- if or $login.user $login.username $login.token (regexMatch `\$include"|"\$tplYaml` (toJson (list (keys $block) $login))) }}
            {{- fail (printf "metawatch: cannot add a user to a server if its %s block has or includes its own credentials. Monitor it through an extra server" $name) }}
          {{- end }}
        {{- end }}
        {{- if regexMatch `[" ]--?(auth|user|pass)[" =]` (toJson (list .Values.container.merge .Values.container.patch)) }}
          {{- fail "metawatch: with credentials in the server's flags, adding a user turns authentication off. Move those credentials into config.merge.authorization first" }}
        {{- end }}
        {{- $name := $config.system_account | default $config.system | default "$SYS" }}
        {{- $system := get $accounts $name | default dict }}
        {{- $users := list }}
        {{- range $system.users }}
          {{- if not (hasKey $passwords (toString .user)) }}{{ $users = append $users . }}{{ end }}
        {{- end }}
        {{- range $user, $password := $passwords }}
          {{- $users = append $users (dict "user" $user "password" $password "permissions" $own.permissions) }}
        {{- end }}
        {{- $_ := set $accounts $name (set $system "users" $users) }}
      patch: {{ append (.Values.config.patch | default list) (dict "op" "add" "path" "/accounts" "value" $accounts) | toJson }}
      {{- end }}

# The rest of this file adds the watchers and their PodMonitor. Delete it if you use deployment.yaml.
podTemplate:
  addMetawatch:
    $tplYamlSpread: |
      {{- $own := .Values.metawatch }}
      {{- $patch := .Values.podTemplate.patch | default list }}
      {{- if contains "metawatch-login" (toJson $patch) }}
        {{- fail "metawatch: your podTemplate.patch has a metawatch already. Take it out, and its PodMonitor out of extraResources" }}
      {{- end }}
      {{- /* A generated ID would change when all pods are replaced, and an invalid name would stop the sidecar. */}}
      {{- if not (regexMatch "^[A-Za-z0-9._-]{1,64}$" ($own.env.METAWATCH_SYSTEM | default "" | toString)) }}
        {{- fail "metawatch: in the values file, set metawatch.env.METAWATCH_SYSTEM to a name that no other system of yours has, such as prod-east: 1 to 64 letters, digits, dots, hyphens and underscores" }}
      {{- end }}
      {{- if .Values.config.nats.tls.enabled }}
        {{- if not (or $own.env.METAWATCH_TLSCA $own.env.METAWATCH_SERVER) }}
          {{- fail "metawatch: put the servers' CA into the secret, and set metawatch.env.METAWATCH_TLSCA to /etc/metawatch/ca.crt in the values file. With a public CA, set metawatch.env.METAWATCH_SERVER to tls://NAME:4222 instead" }}
        {{- else if not (or $own.env.METAWATCH_TLSCA (regexMatch "(?i)(tls|wss)://" (toString $own.env.METAWATCH_SERVER))) }}
          {{- fail "metawatch: without METAWATCH_TLSCA, the addresses in metawatch.env.METAWATCH_SERVER must begin with tls://, or the password is not protected" }}
        {{- end }}
      {{- end }}
      {{- if regexMatch `^((\w+://)?(localhost|127\.0\.0\.1|\[::1\])(:\d+)?,?)+$` (toString $own.env.METAWATCH_SERVER) }}
        {{- fail "metawatch: add the name of a Service to metawatch.env.METAWATCH_SERVER, because the watcher with the volume has no server in its pod" }}
      {{- end }}
      {{- range $own.volumes }}
        {{- $patch = append $patch (dict "op" "add" "path" "/spec/volumes/-" "value" .) }}
      {{- end }}
      {{- $container := tpl .Values.metawatchContainer (merge (dict "isSidecar" true) $) | fromJson }}
      patch: {{ append $patch (dict "op" "add" "path" "/spec/containers/-" "value" $container) | toJson }}

metawatchContainer: |
  {{- $own := .Values.metawatch }}
  {{- /* The chart's servers don't advertise each other, and a certificate usually covers only the Service name. */}}
  {{- $port := int .Values.config.nats.port }}
  {{- $servers := printf "nats://%s:%d" .Values.headlessService.name $port }}
  {{- if .Values.config.nats.tls.enabled }}
    {{- $servers = printf "tls://%s:%d" .Values.service.name $port }}
  {{- else if .isSidecar }}
    {{- $servers = printf "nats://127.0.0.1:%d,%s" $port $servers }}
  {{- end }}
  {{- $env := dict "METAWATCH_SERVER" $servers }}
  {{- if not (or $own.env.METAWATCH_CREDS $own.env.METAWATCH_NKEY) }}
    {{- $_ := merge $env (dict "METAWATCH_USER" "metawatch" "METAWATCH_PASSWORD" "file:///etc/metawatch/password") }}
  {{- end }}
  {{- $variables := list (dict "name" "METAWATCH_CONNECTION_NAME" "valueFrom" (dict "fieldRef" (dict "fieldPath" "metadata.name"))) }}
  {{- range $name, $value := mergeOverwrite $env $own.env }}
    {{- $variables = append $variables (dict "name" $name "value" (toString $value)) }}
  {{- end }}
  {{- merge (dict "image" $own.image "env" $variables) $own.container | toJson }}

addMetawatch:
  $tplYamlSpread: |
    {{- $own := .Values.metawatch }}
    {{- /* The controller appends 11 characters to this name for a label, which can have 63. */}}
    {{- $name := printf "%s-metawatch" (.Values.statefulSet.name | trunc 42 | trimSuffix "-") }}
    {{- $container := tpl .Values.metawatchContainer (merge (dict "isSidecar" false) $) | fromJson }}
    {{- $pod := dict "containers" (list (set $container "readinessProbe" $own.statefulSet.readinessProbe)) "volumes" list }}
    {{- range $own.volumes }}
      {{- if ne .name "metawatch-state" }}{{ $_ := set $pod "volumes" (append $pod.volumes .) }}{{ end }}
    {{- end }}
    {{- range .Values.global.image.pullSecretNames }}
      {{- $_ := set $pod "imagePullSecrets" (append ($pod.imagePullSecrets | default list) (dict "name" .)) }}
    {{- end }}
    {{- /* A volume on a server's node could be lost together with that server's store. */}}
    {{- $nats := dict "matchLabels" (include "nats.selectorLabels" $ | fromYaml) }}
    {{- $apart := dict "weight" 100 "podAffinityTerm" (dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $nats) }}
    {{- $_ := set $pod "affinity" (dict "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list $apart))) }}
    {{- $labels := dict "app.kubernetes.io/name" $name "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/component" "metawatch" }}
    extraResources:
      {{- range .Values.extraResources }}
      - {{ toJson . }}
      {{- end }}
      - apiVersion: apps/v1
        kind: StatefulSet
        metadata:
          name: {{ $name }}
          namespace: {{ include "nats.namespace" $ }}
          labels: {{ merge dict $labels .Values.global.labels | toJson }}
        spec:
          serviceName: {{ $name }}
          {{- /* Otherwise an upgrade couldn't replace a pod that isn't ready. */}}
          podManagementPolicy: Parallel
          {{- /* The claim gets only this label, so it survives deleting the servers' claims by the release's labels. */}}
          selector:
            matchLabels: { app.kubernetes.io/name: {{ $name }} }
          template:
            metadata:
              labels: {{ merge dict $labels .Values.global.labels | toJson }}
            spec: {{ mergeOverwrite $pod $own.statefulSet.podSpec | toJson }}
          volumeClaimTemplates:
            - metadata: { name: metawatch-state }
              spec: {{ toJson $own.statefulSet.volumeClaim }}
      {{- if .Capabilities.APIVersions.Has "monitoring.coreos.com/v1" }}
      - apiVersion: monitoring.coreos.com/v1
        kind: PodMonitor
        metadata:
          name: {{ .Values.statefulSet.name }}-metawatch
          namespace: {{ include "nats.namespace" $ }}
          labels: {{ toJson $own.monitorLabels }}
        spec:
          selector:
            matchLabels: { app.kubernetes.io/instance: {{ quote .Release.Name }} }
            matchExpressions:
              - { key: app.kubernetes.io/name, operator: In, values: {{ list (include "nats.name" $) $name | toJson }} }
              - { key: app.kubernetes.io/component, operator: In, values: [nats, metawatch] }
          podMetricsEndpoints:
            - { port: metawatch, path: /metrics, interval: 15s }
      {{- end }}
