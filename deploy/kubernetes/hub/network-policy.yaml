# Ingress rules for the hub's pods. They apply only if the cluster's network plugin enforces NetworkPolicy.
# For Prometheus, add a rule for the API's port 8080 and the workers' 9101 and 9102.

apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: collegium-api
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: collegium
      app.kubernetes.io/component: api
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: collegium
              app.kubernetes.io/component: rounds
      ports:
        - {port: 8080}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: collegium-rounds
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: collegium
      app.kubernetes.io/component: rounds
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 8443}
