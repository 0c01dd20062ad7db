# Values for the official NATS chart (nats/nats) that add a watcher sidecar to each pod and a user to the system
# account. Tested with chart version 2.14.2.
#
# Sidecars miss lost streams if all NATS pods are replaced at once. To be paged for those, run deployment.yaml instead,
# and delete `podTemplate` and everything below it from this file, which then adds only the user. The manual's
# Kubernetes guide compares the two layouts, and has the steps for removing sidecars that are already running.
#
# Keep this file, and make your changes here instead of with --set. An upgrade without --reuse-values needs your own
# values, this file and, if you use it, guard-values.yaml, because Helm drops the values that you don't pass.
#
# Set METAWATCH_SYSTEM below, and create the Secret `metawatch` with a `password` that begins with a letter.
#
# A sidecar that cannot start makes its pod unready, which takes the server out of the Service. On a running release,
# first upgrade with --set metawatch.addUser=false, and then without that flag once all pods are ready.
metawatch:
  image: metawatch:1.1.3
  # Set to false to leave the server configuration unchanged.
  addUser: true
  # Environment variables for the sidecar. The Secret is mounted at /etc/metawatch.
  env:
    # Required: the name of this NATS system in notifications, such as prod-east. It must be unique among your systems.
    METAWATCH_SYSTEM: ""
    METAWATCH_INBOX_PREFIX: _METAWATCH
    METAWATCH_STATE: /state/metawatch.json
    # After a server announces its shutdown, its alert remains a warning for this long.
    METAWATCH_PLANNED_GRACE: 5m
    # The status page and metrics have no authentication, so other pods can read them.
    METAWATCH_LISTEN: 0.0.0.0:7778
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
      limits: { memory: 128Mi }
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
      {{- if $own.addUser }}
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
        {{- $user := dict "user" "metawatch" "password" "<< $METAWATCH_PASSWORD >>" }}
        {{- $name := $config.system_account | default $config.system | default "$SYS" }}
        {{- $system := get $accounts $name | default dict }}
        {{- $users := list }}
        {{- range $system.users }}
          {{- if ne (toString .user) "metawatch" }}{{ $users = append $users . }}{{ end }}
        {{- end }}
        {{- $_ := set $accounts $name (set $system "users" (append $users (set $user "permissions" $own.permissions))) }}
      patch: {{ append (.Values.config.patch | default list) (dict "op" "add" "path" "/accounts" "value" $accounts) | toJson }}
      {{- end }}

# The rest of this file adds the sidecars and their PodMonitor. Delete it if you use deployment.yaml.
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
      {{- /* The chart's servers don't advertise each other, and a certificate usually covers only the Service name. */}}
      {{- $port := int .Values.config.nats.port }}
      {{- $env := dict "METAWATCH_SERVER" (printf "nats://127.0.0.1:%d,nats://%s:%d" $port .Values.headlessService.name $port) }}
      {{- if .Values.config.nats.tls.enabled }}
        {{- $env = dict "METAWATCH_SERVER" (printf "tls://%s:%d" .Values.service.name $port) }}
        {{- if not (or $own.env.METAWATCH_TLSCA $own.env.METAWATCH_SERVER) }}
          {{- fail "metawatch: put the servers' CA into the secret, and set metawatch.env.METAWATCH_TLSCA to /etc/metawatch/ca.crt in the values file. With a public CA, set metawatch.env.METAWATCH_SERVER to tls://NAME:4222 instead" }}
        {{- else if not (or $own.env.METAWATCH_TLSCA (regexMatch "(?i)(tls|wss)://" (toString $own.env.METAWATCH_SERVER))) }}
          {{- fail "metawatch: without METAWATCH_TLSCA, the addresses in metawatch.env.METAWATCH_SERVER must begin with tls://, or the password is not protected" }}
        {{- end }}
      {{- end }}
      {{- $servers := toString $own.env.METAWATCH_SERVER }}
      {{- if and (not $own.env.METAWATCH_TLSCA) (regexMatch "(?i)(tls|wss)://" $servers) (regexMatch "(?i)(nats|ws)://" $servers) }}
        {{- fail "metawatch: without METAWATCH_TLSCA, metawatch.env.METAWATCH_SERVER must not have a nats:// or ws:// address beside those with TLS, or the password is not protected at any server" }}
      {{- end }}
      {{- if not (or $own.env.METAWATCH_CREDS $own.env.METAWATCH_NKEY) }}
        {{- $_ := merge $env (dict "METAWATCH_USER" "metawatch" "METAWATCH_PASSWORD" "file:///etc/metawatch/password") }}
      {{- end }}
      {{- $variables := list (dict "name" "METAWATCH_CONNECTION_NAME" "valueFrom" (dict "fieldRef" (dict "fieldPath" "metadata.name"))) }}
      {{- range $name, $value := mergeOverwrite $env $own.env }}
        {{- $variables = append $variables (dict "name" $name "value" (toString $value)) }}
      {{- end }}
      {{- range $own.volumes }}
        {{- $patch = append $patch (dict "op" "add" "path" "/spec/volumes/-" "value" .) }}
      {{- end }}
      {{- $container := merge (dict "image" $own.image "env" $variables) $own.container }}
      patch: {{ append $patch (dict "op" "add" "path" "/spec/containers/-" "value" $container) | toJson }}

addMetawatch:
  $tplYamlSpread: |
    {{- if .Capabilities.APIVersions.Has "monitoring.coreos.com/v1" }}
    extraResources:
      {{- range .Values.extraResources }}
      - {{ toJson . }}
      {{- end }}
      - apiVersion: monitoring.coreos.com/v1
        kind: PodMonitor
        metadata:
          name: {{ .Values.statefulSet.name }}-metawatch
          namespace: {{ include "nats.namespace" $ }}
          labels: {{ toJson .Values.metawatch.monitorLabels }}
        spec:
          selector:
            matchLabels: {{ include "nats.selectorLabels" $ | fromYaml | toJson }}
          podMetricsEndpoints:
            - { port: metawatch, path: /metrics, interval: 15s }
    {{- end }}
