# Proxy, SuperLink and two workers. They share a pod because the SuperLink listens only on loopback: anyone
# who reaches it can start runs. The pod holds no state that a new one cannot rebuild.

apiVersion: apps/v1
kind: Deployment
metadata:
  name: collegium-rounds
spec:
  # Exactly one: nodes and coordinators must use the same SuperLink.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: collegium
      app.kubernetes.io/component: rounds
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
      # Reschedule 30 seconds after a machine fails, instead of the default five minutes.
      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      containers:
        # One worker holds the lease; the other takes over when it expires.
        - name: worker-1
          image: &image localhost/collegium-hub:0.4.0
          # Copy the secrets: they are mounted as root's, and the hub accepts only keys private to its own
          # user.
          command: &worker-command
            - tini
            - --
            - sh
            - -ec
            - |
              install -m 600 -t /hub /secrets/settings/hub.toml /secrets/settings/deployment.json
              install -m 600 -D -t /hub/tls /secrets/settings/*.pem
              install -m 600 -D -t /hub/keys /secrets/keys/* /secrets/relayer/*
              exec collegium hub start --only worker
          env:
            - {name: COLLEGIUM_WORKER_NAME, value: worker-1}
            - {name: COLLEGIUM_WORKER_METRICS_HOST, value: 0.0.0.0}
            - {name: COLLEGIUM_WORKER_METRICS_PORT, value: "9101"}
          livenessProbe:
            tcpSocket: {port: 9101}
            initialDelaySeconds: 60
            periodSeconds: 20
          securityContext: &hardened
            runAsUser: 10001
            runAsGroup: 10001
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources: &worker-resources
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 1Gi}
          volumeMounts:
            - {name: settings, mountPath: /secrets/settings, readOnly: true}
            - {name: keys, mountPath: /secrets/keys, readOnly: true}
            - {name: relayer, mountPath: /secrets/relayer, readOnly: true}
            - {name: worker-1, mountPath: /hub}
            - {name: coordinator, mountPath: /hub/coordinator}
            - {name: worker-artifacts, mountPath: /hub/artifacts}
            - {name: worker-tmp, mountPath: /tmp}
        - name: worker-2
          image: *image
          command: *worker-command
          env:
            - {name: COLLEGIUM_WORKER_NAME, value: worker-2}
            - {name: COLLEGIUM_WORKER_METRICS_HOST, value: 0.0.0.0}
            - {name: COLLEGIUM_WORKER_METRICS_PORT, value: "9102"}
          livenessProbe:
            tcpSocket: {port: 9102}
            initialDelaySeconds: 60
            periodSeconds: 20
          securityContext: *hardened
          resources: *worker-resources
          volumeMounts:
            - {name: settings, mountPath: /secrets/settings, readOnly: true}
            - {name: keys, mountPath: /secrets/keys, readOnly: true}
            - {name: relayer, mountPath: /secrets/relayer, readOnly: true}
            - {name: worker-2, mountPath: /hub}
            - {name: coordinator, mountPath: /hub/coordinator}
            - {name: worker-artifacts, mountPath: /hub/artifacts}
            - {name: worker-tmp, mountPath: /tmp}

        # These two face unauthenticated clients, so they get neither the relayer's key nor hub.toml.
        - name: superlink
          image: *image
          args: [hub, start, --only, superlink]
          env:
            - {name: COLLEGIUM_CONFIG, value: ""}
            - {name: COLLEGIUM_HOST, value: collegium-api}
            - {name: COLLEGIUM_DEPLOYMENT_FILE, value: /hub/tls/deployment.json}
          livenessProbe:
            # An exec probe, because the kubelet cannot reach the pod's loopback interface.
            exec: {command: [bash, -c, "exec 3<>/dev/tcp/127.0.0.1/8000"]}
            initialDelaySeconds: 60
            periodSeconds: 20
            timeoutSeconds: 10
          securityContext:
            runAsUser: 10002
            # This group can read the coordinator's token.
            runAsGroup: 10001
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          # The coordinators run here too. They keep adapters in the volume superlink, not in memory.
          resources:
            requests: {cpu: 250m, memory: 512Mi}
            limits: {memory: 4Gi}
          volumeMounts:
            - {name: superlink-tls, mountPath: /hub/tls, readOnly: true}
            - {name: coordinator, mountPath: /hub/coordinator, readOnly: true}
            - {name: superlink, mountPath: /hub/superlink}
            - {name: superlink-tmp, mountPath: /tmp}
        - name: proxy
          image: *image
          args: [hub, start, --only, proxy]
          env:
            - {name: COLLEGIUM_CONFIG, value: ""}
            - {name: COLLEGIUM_HOST, value: collegium-api}
          ports:
            - {name: https, containerPort: 8443}
          readinessProbe:
            tcpSocket: {port: 8443}
            periodSeconds: 5
          livenessProbe:
            tcpSocket: {port: 8443}
            initialDelaySeconds: 60
            periodSeconds: 20
          securityContext:
            runAsUser: 10003
            runAsGroup: 10003
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: proxy-tls, mountPath: /hub/tls, readOnly: true}
            # The proxy looks up registered nodes here.
            - {name: superlink, mountPath: /hub/superlink, readOnly: true}
            - {name: proxy, mountPath: /hub/proxy}
      volumes:
        - {name: settings, secret: {secretName: collegium-settings, optional: false}}
        - {name: keys, secret: {secretName: collegium-keys, optional: false}}
        - {name: relayer, secret: {secretName: collegium-relayer, optional: false}}
        - {name: superlink-tls, secret: {secretName: collegium-superlink, optional: false}}
        - {name: proxy-tls, secret: {secretName: collegium-proxy, optional: false}}
        - {name: worker-1, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
        - {name: worker-2, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
        - {name: coordinator, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        # The worker stages three adapters of up to 5 GiB here, for the evidence of new work.
        - {name: worker-artifacts, emptyDir: {sizeLimit: 16Gi}}
        - {name: worker-tmp, emptyDir: {sizeLimit: 1Gi}}
        - {name: superlink, emptyDir: {sizeLimit: 20Gi}}
        - {name: superlink-tmp, emptyDir: {sizeLimit: 1Gi}}
        - {name: proxy, emptyDir: {sizeLimit: 1Gi}}
---
# The only entry point. The hub's own proxy terminates TLS, so do not put an Ingress in front of it.
apiVersion: v1
kind: Service
metadata:
  name: collegium-hub
spec:
  type: LoadBalancer
  # Preserves client addresses, by which the proxy and the API apply rate limits.
  externalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: collegium
    app.kubernetes.io/component: rounds
  ports:
    - {name: https, port: 443, targetPort: 8443}
