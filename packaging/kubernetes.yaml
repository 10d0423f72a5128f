# A two-node Primer cluster. See docs/guides/kubernetes.md for how to provide the image and create the Secret.
# This manifest is tested in network namespaces, but has not run under a real kubelet.

# The address for clients. It is only reachable inside the Kubernetes cluster.
apiVersion: v1
kind: Service
metadata:
  name: primer
spec:
  selector:
    app.kubernetes.io/name: primer
  ports:
    - name: mqtt
      port: 1883
      targetPort: mqtt
---
# Gives each pod a DNS name that survives a change of address, such as primer-0.primer-nodes.
apiVersion: v1
kind: Service
metadata:
  name: primer-nodes
spec:
  clusterIP: None
  # A new pod becomes ready by reaching the other one, so the names must resolve before that.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: primer
  ports:
    - name: cluster
      port: 7883
      targetPort: cluster
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: primer
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: primer
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: primer
spec:
  replicas: 2
  serviceName: primer-nodes
  # Either pod must be able to start while the other cannot. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Gives an updated pod time to catch up before the other one is stopped.
  minReadySeconds: 30
  selector:
    matchLabels:
      app.kubernetes.io/name: primer
  template:
    metadata:
      labels:
        app.kubernetes.io/name: primer
    spec:
      automountServiceAccountToken: false
      # Shutdown can take up to twice node.drain_timeout, plus 10 seconds.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: primer
      containers:
        - name: primer
          # Replace this with your copy of the image. A public image named "primer" would be someone else's.
          image: registry.invalid/primer:0.1.0
          args: [serve, --bind, "::", --http-bind, ":18083"]
          env:
            - name: PRIMER_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: PRIMER_CLUSTER__ADVERTISE
              value: $(PRIMER_NODE).primer-nodes
            - name: PRIMER_CLUSTER__SEEDS
              value: primer-0.primer-nodes,primer-1.primer-nodes
            - name: PRIMER_CLUSTER__SECRET_FILE
              value: /etc/primer/secrets/cluster-secret
            - name: PRIMER_ACCESS__USERS_FILE
              value: /etc/primer/secrets/users
            - name: PRIMER_ACCESS__ALLOW_ANONYMOUS
              value: "false"
          ports:
            - name: mqtt
              containerPort: 1883
            - name: cluster
              containerPort: 7883
            - name: http
              containerPort: 18083
          # Allows five minutes for recovering a large data directory.
          startupProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
          # Primer limits itself to half of the container's memory.
          resources:
            requests:
              cpu: 100m
              memory: 512Mi
            limits:
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: socket
              mountPath: /run/primer
            - name: secrets
              mountPath: /etc/primer/secrets
              readOnly: true
      volumes:
        - name: socket
          emptyDir:
            medium: Memory
            sizeLimit: 1Mi
        - name: secrets
          secret:
            secretName: primer
            defaultMode: 288 # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 8Gi
