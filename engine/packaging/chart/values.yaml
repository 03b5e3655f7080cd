# See docs/operate/install.md#kubernetes.

# The text of ankusa.yml. Required; pass it with --set-file config=ankusa.yml.
config: ""
# A Secret whose keys become environment variables, for the ${NAME} values of the configuration.
envSecret: ""
# A Secret whose keys become files in /etc/ankusa-secrets, for certificates and ${file:PATH} values.
fileSecret: ""

# More than one requires fleet.shared in the configuration.
replicas: 1

# The image that engine/packaging/image has built, under the name that your cluster can pull.
image: localhost/ankusa
imagePullSecrets: []

storage:
  # An upgrade does not resize volumes; it prints the commands that do.
  size: 50Gi
  # It must provide ext4 or XFS. Empty for the default class.
  className: ""

# The CPU limit sets the number of cores.
resources:
  limits: { cpu: "2", memory: 4Gi }

service:
  type: ClusterIP
  port: 4000
  annotations: {}

# At least node.drain_ms + node.shutdown_ms + 70 s.
terminationGracePeriodSeconds: 120
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
# Replaces the rule that spreads the pods evenly over the usable hosts; [] removes it. A rule without
# a labelSelector gets that of the pods.
topologySpreadConstraints: null
# An existing ServiceAccount, for an AWS or Google identity. Empty for the namespace's default.
serviceAccountName: ""

# Optional: a seccomp profile that allows io_uring. Without one, the pods use RuntimeDefault.
seccomp:
  # true: a DaemonSet copies the profile to every host. false: you have put it there yourself as `file`.
  # Setting `profile` or `namespace` implies true.
  install: null
  # The text of ankusa-seccomp.json. A packaged chart contains it; otherwise pass it with --set-file.
  profile: ""
  # With `install: false`: the path of the profile in the kubelet's seccomp directory.
  file: ankusa-seccomp.json
  # The namespace of the DaemonSet, which must allow hostPath volumes. Empty for that of the release.
  namespace: ""
  directory: /var/lib/kubelet/seccomp
  # Any image with sh, cp, mv and sleep.
  image: docker.io/library/busybox:1.36
