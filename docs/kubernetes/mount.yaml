# Mounts the tree of ensemble.yaml on /mnt/znodefs/tree of every node; see containers.md.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: znodefs-mount
spec:
  selector:
    matchLabels: { app: znodefs-mount }
  # The new pod takes the mount over before the old one is stopped.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  template:
    metadata:
      labels: { app: znodefs-mount }
    spec:
      automountServiceAccountToken: false
      # The mount must see the processes that use it.
      hostPID: true
      # The new pod reaches the old one through a socket of their network namespace.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      containers:
        - name: znode-mount
          image: znodefs:0.14.0
          # The mount knows each replica, since the Service leads to one on a failed node for most of a minute. Status 1
          # means that it could not start, as before the ensemble serves.
          # mkdir fails on a dead mount, which znode-mount replaces. seal keeps pods from writing to the node's disk
          # between two mounts. A container whose mount was taken over must not end, since it would take the mount
          # back at its restart. It mounts again if the other pod goes away, as when a rollout is undone.
          args:
            - sh
            - -c
            - |
              tree=/mnt/znodefs/tree
              source=znodefs-1.znodefs-members:2181,znodefs-2.znodefs-members:2181,znodefs-3.znodefs-members:2181
              mkdir -p $tree
              trap 'kill $!; wait; exit' TERM
              run() { "$@" & wait $!; }
              serve() { run znode-mount -f "$@" --pid-file /tmp/mount.pid -o allow_other,nonempty,seal $source $tree; }
              until serve --take-over; do
                [ $? = 1 ] || exit
                run sleep 1
              done
              while :; do
                run sleep 1
                run cat $tree/@status/state >/dev/null 2>&1 || serve
              done
          # A pod whose mount was taken over stays ready, so that an undone rollout can return to it.
          readinessProbe:
            exec:
              command: [test, -d, /mnt/znodefs/tree/zookeeper]
            timeoutSeconds: 5
          startupProbe:
            exec:
              command: [test, -s, /tmp/mount.pid]
            periodSeconds: 1
            failureThreshold: 600
          # Gives the successor of a deleted pod the time to take the mount over.
          lifecycle:
            preStop:
              exec:
                command: [sh, -c, 'timeout 20 tail --pid "$(cat /tmp/mount.pid)" -f /dev/null || true']
          resources:
            requests: { cpu: 50m, memory: 128Mi }
          # Bidirectional propagation requires it.
          securityContext: { privileged: true }
          volumeMounts:
            - { name: parent, mountPath: /mnt/znodefs, mountPropagation: Bidirectional }
            - { name: fences, mountPath: /run/znodefs-fences }
      volumes:
        # A container cannot start with a dead mount as its volume, so the volume is the parent directory.
        - name: parent
          hostPath: { path: /mnt/znodefs, type: DirectoryOrCreate }
        # The holders of locks stay fenced after a restart of the container.
        - name: fences
          hostPath: { path: /run/znodefs-fences, type: DirectoryOrCreate }
