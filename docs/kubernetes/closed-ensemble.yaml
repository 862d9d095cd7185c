# Three replicas for clients with a certificate at znodefs:2281. Requires Kubernetes 1.28 and the secret
# znodefs-replicas with the bundles of `znode ensemble init`; see containers.md.
apiVersion: v1
kind: Service
metadata:
  name: znodefs
spec:
  selector: { app: znodefs }
  ports:
    - { name: client, port: 2281 }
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
          env:
            - name: POD
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            - name: ZOO_BUNDLE
              value: /bundles/$(POD).znodefs-members.$(NAMESPACE).svc.cluster.local.bundle
            # The probes use the port for metrics. The admin server would show the sessions to every pod.
            # Prometheus may have a public address, as with IPv6.
            - name: ZOO_CFG_EXTRA
              value: >-
                metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider
                metricsProvider.httpHost=0.0.0.0
            # For kubectl exec POD -- znode COMMAND.
            - name: ZNODE_CONFIG
              value: /data/etc/znodefs/client.conf
          ports:
            - { name: client, containerPort: 2281 }
            - { name: quorum, containerPort: 2888 }
            - { name: election, containerPort: 3888 }
            - { name: metrics, containerPort: 7000 }
          # /live does not depend on a quorum, which a restart would not restore.
          startupProbe:
            httpGet: { path: /live, port: metrics }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /live, port: metrics }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /ready, port: metrics }
            periodSeconds: 2
          resources:
            requests: { cpu: 250m, memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: bundles, mountPath: /bundles, readOnly: true }
      volumes:
        - name: bundles
          secret: { secretName: znodefs-replicas }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
