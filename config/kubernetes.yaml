# Three locked nodes on Kubernetes. They need the image and the secret of docs/operate/containers.md.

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
# Gives each pod a host name. Nodes must find each other before they are ready.
# Clients reach the pods that run by this name when none is ready.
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
# With three replicas of a key and quorums of two, one node may be away.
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
  # Before you lower this, let the nodes leave: docs/operate/containers.md.
  replicas: 3
  # No node is ready until it has reached others, so none may wait for another.
  podManagementPolicy: Parallel
  # Time for a restarted node to receive the writes that it missed, before the next one stops.
  # Kubernetes before 1.34 ignores it for parallel pods: docs/operate/containers.md.
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: dynamo}
  template:
    metadata:
      labels: {app.kubernetes.io/name: dynamo}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false # they would set variables that begin with DYNAMO_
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
          image: dynamo:0.7.0
          # Links, so that renewed certificates need no restart. A pod whose node has left gets
          # a new id from the secret, because a cluster never takes a name back.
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
            # Kubernetes 1.35 gives a pod this label of its machine. Before that, it is empty.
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
          # A node that is not ready may be refilling its disk, and a restart would not help it.
          livenessProbe:
            tcpSocket: {port: http}
            failureThreshold: 6
          # A node that is cut off from its peers leaves the service `dynamo`.
          readinessProbe:
            httpGet: {path: "/ready?quorum=http", port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop: # the node serves until the service has stopped sending it new connections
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
