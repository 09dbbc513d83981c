# Proxy, SuperLink and two workers. They are one pod, because the SuperLink listens on the loopback interface
# only: whoever reaches it starts runs. The pod keeps nothing that a new one does not get back by itself.

apiVersion: apps/v1
kind: Deployment
metadata:
  name: collegium-rounds
spec:
  # Never two: nodes and coordinators must meet at the same SuperLink.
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
      # Else each service makes variables COLLEGIUM_…, which could be taken for settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      # When its machine is lost, a new pod comes after half a minute, and not after five.
      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      containers:
        # One holds the lease and acts. The other takes it when the first is silent.
        - name: worker-1
          image: &image localhost/collegium-hub:0.1.0
          # The hub takes only keys that no other user can read, and the files of a secret are root's.
          command: &start-of-a-worker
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
          securityContext: &confined
            runAsUser: 10001
            runAsGroup: 10001
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources: &of-a-worker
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
          command: *start-of-a-worker
          env:
            - {name: COLLEGIUM_WORKER_NAME, value: worker-2}
            - {name: COLLEGIUM_WORKER_METRICS_HOST, value: 0.0.0.0}
            - {name: COLLEGIUM_WORKER_METRICS_PORT, value: "9102"}
          livenessProbe:
            tcpSocket: {port: 9102}
            initialDelaySeconds: 60
            periodSeconds: 20
          securityContext: *confined
          resources: *of-a-worker
          volumeMounts:
            - {name: settings, mountPath: /secrets/settings, readOnly: true}
            - {name: keys, mountPath: /secrets/keys, readOnly: true}
            - {name: relayer, mountPath: /secrets/relayer, readOnly: true}
            - {name: worker-2, mountPath: /hub}
            - {name: coordinator, mountPath: /hub/coordinator}
            - {name: worker-artifacts, mountPath: /hub/artifacts}
            - {name: worker-tmp, mountPath: /tmp}

        # These two talk to strangers. They get no key of the relayer, and not hub.toml with its passwords.
        - name: superlink
          image: *image
          args: [hub, start, --only, superlink]
          env:
            - {name: COLLEGIUM_CONFIG, value: ""}
            - {name: COLLEGIUM_HOST, value: collegium-api}
            - {name: COLLEGIUM_DEPLOYMENT_FILE, value: /hub/tls/deployment.json}
          livenessProbe:
            # From within: Kubernetes does not reach the loopback interface.
            exec: {command: [bash, -c, "exec 3<>/dev/tcp/127.0.0.1/8000"]}
            initialDelaySeconds: 60
            periodSeconds: 20
            timeoutSeconds: 10
          securityContext:
            runAsUser: 10002
            # By this group it reads the coordinators' token.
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
            # It looks there who is a registered node.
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
        - {name: worker-artifacts, emptyDir: {sizeLimit: 2Gi}}
        - {name: worker-tmp, emptyDir: {sizeLimit: 1Gi}}
        - {name: superlink, emptyDir: {sizeLimit: 20Gi}}
        - {name: superlink-tmp, emptyDir: {sizeLimit: 1Gi}}
        - {name: proxy, emptyDir: {sizeLimit: 1Gi}}
---
# The one way in. TLS ends at the hub's own proxy, so put no Ingress before it.
apiVersion: v1
kind: Service
metadata:
  name: collegium-hub
spec:
  type: LoadBalancer
  # The proxy and the API tell callers apart by their addresses.
  externalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: collegium
    app.kubernetes.io/component: rounds
  ports:
    - {name: https, port: 443, targetPort: 8443}
