apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-worker
spec:
  replicas: 2
  selector:
    matchLabels: {app: shop-worker}
  template:
    metadata:
      labels: {app: shop-worker}
    spec:
      terminationGracePeriodSeconds: 40 # longer than the worker's --grace
      containers:
        - name: worker
          image: shop:1 # built from the Dockerfile
          env:
            - name: ECHOMQ_URL
              valueFrom:
                secretKeyRef: {name: shop, key: echomq-url}
          resources:
            requests: {cpu: 500m, memory: 256Mi}
          # A rollout goes on once the new worker has reached the server.
          startupProbe:
            exec:
              command: ["echomq", "health", "--here"]
            periodSeconds: 5
            timeoutSeconds: 20
            failureThreshold: 60
          # Only 3 and 4 mean that this worker hangs. A restart doesn't help when the server is away or refuses writes.
          livenessProbe:
            exec:
              command: ["sh", "-c", "echomq health --here; case $? in 3|4) exit 1;; esac"]
            periodSeconds: 30
            timeoutSeconds: 20
            failureThreshold: 4
