# Three replicas for clients at znodefs:2181. Requires Kubernetes 1.28 and the secret znodefs; see containers.md.
# Warning: every pod of the cluster can read, change and delete the whole tree. closed-ensemble.yaml prevents that.
apiVersion: v1
kind: Service
metadata:
  name: znodefs
spec:
  selector: { app: znodefs }
  ports:
    - { name: client, port: 2181 }
---
apiVersion: v1
kind: Service
metadata:
  name: znodefs-members
spec:
  clusterIP: None
  # Members must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector: { app: znodefs }
  ports:
    - { name: quorum, port: 2888 }
    - { name: election, port: 3888 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: znodefs
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: znodefs }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: znodefs
spec:
  serviceName: znodefs-members
  replicas: 3
  ordinals: { start: 1 }
  # A new ensemble forms only when all voters are up. OrderedReady would wait for the first one forever.
  podManagementPolicy: Parallel
  # DNS may return a pod's previous address for 30 seconds. Clients must find it again before the next pod restarts.
  minReadySeconds: 35
  selector:
    matchLabels: { app: znodefs }
  template:
    metadata:
      labels: { app: znodefs }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: znodefs }
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: znoded
          image: znodefs:0.14.0
          # With fsGroup, the group can read a mounted secret, and znoded rejects such a file.
          args: [sh, -c, install -m 600 /secret/quorum /dev/shm/quorum && exec entrypoint]
          env:
            - name: ZOO_MY_ID
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            # Curator switches to these names, so they must resolve in every namespace.
            - name: ZOO_SERVERS
              value: >-
                server.1=znodefs-1.znodefs-members.$(NAMESPACE).svc.cluster.local:2888:3888;2181
                server.2=znodefs-2.znodefs-members.$(NAMESPACE).svc.cluster.local:2888:3888;2181
                server.3=znodefs-3.znodefs-members.$(NAMESPACE).svc.cluster.local:2888:3888;2181
            - name: ZOO_DATA_LOG_DIR
              value: /data
            # At the start, DNS may lack the pod's name or return its previous address.
            # Pods may have public addresses, as with IPv6.
            - name: ZOO_CFG_EXTRA
              value: quorumListenOnAllIPs=true clientPortAddress=0.0.0.0 quorum.secretFile=/dev/shm/quorum
          ports:
            - { name: client, containerPort: 2181 }
            - { name: quorum, containerPort: 2888 }
            - { name: election, containerPort: 3888 }
            - { name: admin, containerPort: 8080 }
          # /live does not depend on a quorum, which a restart would not restore.
          startupProbe:
            httpGet: { path: /live, port: admin }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /live, port: admin }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /ready, port: admin }
            periodSeconds: 2
          resources:
            requests: { cpu: 250m, memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /secret, readOnly: true }
      volumes:
        - name: secret
          secret: { secretName: znodefs }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
