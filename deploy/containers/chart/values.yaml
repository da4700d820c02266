image:
  repository: localhost/lineside
  # Empty: the chart's version.
  tag: ""
  pullPolicy: IfNotPresent

# The node whose member creates the cluster and is its CA host. Empty: all members join a cluster that exists.
caHost: ""

# The Secret with the join tokens. A token admits one member, so each key is a node's name.
tokenSecret: lineside-tokens

# The nodes that run a member.
nodeSelector:
  lineside: member
tolerations: []

# The directory on each node for identity and models. It must exist and belong to user 65532.
dataDirectory: /var/lib/lineside-pod

httpPort: 8080

# The text of lineside.toml, for example from: --set-file settings=plant.toml
settings: ""

resources: {}
