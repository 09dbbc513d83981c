# REST API and dashboard. Any number of pods may run; they share only PostgreSQL and the bucket.
# docs/how-to/containers.md shows how to create the secrets.

apiVersion: apps/v1
kind: Deployment
metadata:
  name: collegium-api
spec:
  replicas: 2
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: collegium
      app.kubernetes.io/component: api
  template:
    metadata:
      labels: *labels
    spec:
      automountServiceAccountToken: false
      # Service links would add COLLEGIUM_* variables, which could be mistaken for settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: *labels}
      containers:
        - name: api
          image: localhost/collegium-hub:0.4.0
          # Copy the secrets: they are mounted as root's, and the hub accepts only keys private to its own
          # user.
          command:
            - tini
            - --
            - sh
            - -ec
            - |
              install -m 600 -t /hub /secrets/settings/hub.toml /secrets/settings/deployment.json
              install -m 600 -D -t /hub/tls /secrets/settings/*.pem
              install -m 600 -D -t /hub/keys /secrets/keys/*
              exec collegium hub start --only api
          env:
            - {name: COLLEGIUM_HOST, value: 0.0.0.0}
            # Keep equal to replicas: each process enforces its share of the rate limits.
            - {name: COLLEGIUM_API_PROCESSES, value: "2"}
            # The proxy's address is not fixed; network-policy.yaml admits only its pod.
            - {name: COLLEGIUM_TRUSTED_PROXIES, value: "*"}
          startupProbe:
            httpGet: {path: /healthz, port: 8080}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 90
          livenessProbe:
            httpGet: {path: /healthz, port: 8080}
            periodSeconds: 20
            timeoutSeconds: 10
          # Not /readyz: when rounds cannot go on, an admin needs the dashboard most.
          readinessProbe:
            httpGet: {path: /healthz, port: 8080}
            periodSeconds: 10
            timeoutSeconds: 10
          securityContext:
            runAsUser: 10001
            runAsGroup: 10001
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 1Gi}
          volumeMounts:
            - {name: settings, mountPath: /secrets/settings, readOnly: true}
            - {name: keys, mountPath: /secrets/keys, readOnly: true}
            - {name: api-files, mountPath: /hub}
            - {name: api-artifacts, mountPath: /hub/artifacts}
            - {name: api-tmp, mountPath: /tmp}
      volumes:
        - {name: settings, secret: {secretName: collegium-settings, optional: false}}
        - {name: keys, secret: {secretName: collegium-keys, optional: false}}
        - {name: api-files, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
        # Uploads wait here until their digest is checked.
        - {name: api-artifacts, emptyDir: {sizeLimit: 20Gi}}
        - {name: api-tmp, emptyDir: {sizeLimit: 1Gi}}
---
apiVersion: v1
kind: Service
metadata:
  name: collegium-api
spec:
  selector:
    app.kubernetes.io/name: collegium
    app.kubernetes.io/component: api
  ports:
    - {name: http, port: 8080, targetPort: 8080}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: collegium-api
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: collegium
      app.kubernetes.io/component: api
