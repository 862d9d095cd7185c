# Mounts the tree on /mnt/znodefs/tree of every node; see containers.md.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: znodefs-mount
spec:
  selector:
    matchLabels: { app: znodefs-mount }
  # A restart releases the locks and ephemeral znodes of the whole node.
  updateStrategy: { type: OnDelete }
  template:
    metadata:
      labels: { app: znodefs-mount }
    spec:
      automountServiceAccountToken: false
      # The mount must see the processes that use it.
      hostPID: true
      containers:
        - name: znode-mount
          image: znodefs:0.1.0
          # mkdir fails on a dead mount, which znode-mount replaces. Without nonempty, a file that a pod writes
          # between two mounts would prevent the second one.
          args:
            - sh
            - -c
            - mkdir -p /mnt/znodefs/tree; exec znode-mount -f -o allow_other,nonempty znodefs:2181 /mnt/znodefs/tree
          readinessProbe:
            exec:
              command: [test, -d, /mnt/znodefs/tree/zookeeper]
            timeoutSeconds: 5
          resources:
            requests: { cpu: 50m, memory: 128Mi }
          # Bidirectional propagation requires it.
          securityContext: { privileged: true }
          volumeMounts:
            - { name: parent, mountPath: /mnt/znodefs, mountPropagation: Bidirectional }
      volumes:
        # A container cannot start with a dead mount as its volume, so the volume is the parent directory.
        - name: parent
          hostPath: { path: /mnt/znodefs, type: DirectoryOrCreate }
