# A hospital's site and its REST API. The pod accepts no connections.
# docs/how-to/containers.md shows how to set it up.

apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: collegium-hospital
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 100Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: collegium-hospital
spec:
  # Exactly one: two pods would use the same keys.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: collegium
      app.kubernetes.io/component: hospital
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
        - name: hospital
          image: localhost/collegium-hospital:0.4.0
          # fsGroup can open all files to the group, but Collegium accepts only private keys.
          # A new pod waits for `init` or `restore`, which write the folder systemd last.
          # With invalid settings it stays up, so that `kubectl exec` can repair them.
          command:
            - tini
            - --
            - sh
            - -ec
            - |
              if test -d /data/hospital; then chmod -R go= /data/hospital; fi
              if test -d /data/hospital/systemd; then until collegium hospital upgrade; do sleep 10; done; fi
              until test -d /data/hospital/systemd && test ! -e /data/hold; do sleep 1; done
              exec collegium hospital start
          workingDir: /tmp
          env:
            - {name: COLLEGIUM_CONFIG, value: /data/hospital/hospital.toml}
          securityContext:
            runAsUser: 10001
            runAsGroup: 10001
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: "2", memory: 8Gi}
            limits: {memory: 16Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: collegium-hospital-tmp, mountPath: /tmp}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: collegium-hospital}}
        - {name: collegium-hospital-tmp, emptyDir: {}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: collegium-hospital
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: collegium
      app.kubernetes.io/component: hospital
  policyTypes: [Ingress]
