# A network's node, its NVFlare server and its REST API.
# docs/how-to/containers.md shows how to set it up.

apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: collegium-node
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 50Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: collegium-node
spec:
  # Exactly one: two pods would use the same keys.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: collegium
      app.kubernetes.io/component: node
  template:
    metadata:
      labels: *labels
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
        fsGroup: 10001
      containers:
        - name: node
          image: localhost/collegium-node:0.4.0
          # fsGroup can open all files to the group, but Collegium accepts only private keys.
          # A new pod waits for `init` or `restore`, which write the folder systemd last.
          # With invalid settings it stays up, so that `kubectl exec` can repair them.
          command:
            - tini
            - --
            - sh
            - -ec
            - |
              if test -d /data/node; then chmod -R go= /data/node; fi
              if test -d /data/node/systemd; then until collegium node upgrade; do sleep 10; done; fi
              until test -d /data/node/systemd && test ! -e /data/hold; do sleep 1; done
              exec collegium node start
          workingDir: /tmp
          env:
            - {name: COLLEGIUM_CONFIG, value: /data/node/node.toml}
          securityContext:
            runAsUser: 10001
            runAsGroup: 10001
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 500m, memory: 2Gi}
            limits: {memory: 8Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: collegium-node-tmp, mountPath: /tmp}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: collegium-node}}
        - {name: collegium-node-tmp, emptyDir: {}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: collegium-node
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: collegium
      app.kubernetes.io/component: node
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 8102}
---
# The hospitals connect here with mutual TLS, so do not put an Ingress in front of it.
apiVersion: v1
kind: Service
metadata:
  name: collegium-node
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: collegium
    app.kubernetes.io/component: node
  ports:
    - {name: nvflare, port: 8102, targetPort: 8102}
