# A secured three-node cluster. Requires the image and secret from docs/operate/containers.md.

apiVersion: v1
kind: Service
metadata:
  name: dynamo
spec:
  selector: {app.kubernetes.io/name: dynamo}
  ports:
    - {name: http, port: 8098}
    - {name: redis, port: 6379}
---
# Gives each pod a host name, because nodes must find each other before they are ready. Clients can
# also use this name to reach running pods when none is ready.
apiVersion: v1
kind: Service
metadata:
  name: dynamo-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: dynamo}
  ports:
    - {name: peers, port: 9098}
---
# With three replicas per key and quorums of two, one node can be unavailable.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dynamo
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: dynamo}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dynamo
spec:
  serviceName: dynamo-peers
  # Decommission nodes before lowering this; see docs/operate/containers.md.
  replicas: 3
  # Start pods in parallel, because a node is not ready until it has reached its peers.
  podManagementPolicy: Parallel
  # Time for a restarted node to receive the writes that it missed, before the next one stops.
  # Kubernetes before 1.34 ignores this for parallel pods; see docs/operate/containers.md.
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: dynamo}
  template:
    metadata:
      labels: {app.kubernetes.io/name: dynamo}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false # service links would set DYNAMO_* variables
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: dynamo}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: dynamo}
      containers:
        - name: dynamo
          image: dynamo:0.15.0
          # Use symlinks, so that certificates can be renewed without a restart. If a pod's node has
          # left, it gets a new ID from the secret, because node IDs cannot be reused.
          command:
            - sh
            - -ec
            - |
              pod=/etc/dynamo/secret/$DYNAMO_NODE_ID
              if [ -f "$pod.id" ]; then DYNAMO_NODE_ID=`cat "$pod.id"`; fi
              ln -sf /etc/dynamo/secret/ca.pem "$DYNAMO_CERTS_DIR/ca.pem"
              ln -sf "$pod.pem" "$DYNAMO_CERTS_DIR/node.pem"
              exec dynamo serve --config /etc/dynamo/node.toml
          env:
            - name: DYNAMO_NODE_ID
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # Kubernetes 1.35 copies this label from the host to the pod. Earlier versions leave it
            # empty.
            - name: DYNAMO_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            - name: DYNAMO_ADVERTISE_HOST
              value: $(DYNAMO_NODE_ID).dynamo-peers
            - name: DYNAMO_SEEDS
              value: >-
                dynamo-0@dynamo-0.dynamo-peers:9098,
                dynamo-1@dynamo-1.dynamo-peers:9098,
                dynamo-2@dynamo-2.dynamo-peers:9098
            - {name: DYNAMO_CLUSTER_NAME, value: shop}
            - {name: DYNAMO_CERTS_DIR, value: /etc/dynamo/certs}
            - {name: DYNAMO_LOGINS, value: required}
            - {name: DYNAMO_LOG_FORMAT, value: json}
          ports:
            - {name: http, containerPort: 8098}
            - {name: redis, containerPort: 6379}
            - {name: peers, containerPort: 9098}
          # After a disk error, a node reads its whole store before it opens its ports.
          startupProbe:
            tcpSocket: {port: http}
            periodSeconds: 2
            failureThreshold: 900
          # A node that is not ready may be rebuilding its data, and a restart would not help.
          livenessProbe:
            tcpSocket: {port: http}
            failureThreshold: 6
          # A node that cannot reach its peers is removed from the `dynamo` service.
          readinessProbe:
            httpGet: {path: "/ready?quorum=http", port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop: # keep serving until the service stops routing new connections here
              exec: {command: [sleep, "5"]}
          resources:
            requests: {cpu: "1", memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dynamo}
            - {name: secret, mountPath: /etc/dynamo/secret, readOnly: true}
            - {name: certs, mountPath: /etc/dynamo/certs}
      volumes:
        - name: secret
          secret: {secretName: dynamo-certs, defaultMode: 288} # 0440
        - name: certs
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
