image:
  repository: localhost/lineside
  # Empty: the chart's version.
  tag: ""
  pullPolicy: IfNotPresent

# The node whose member creates the cluster and is its CA host. Empty: all members join a cluster that exists.
# Empty it once the cluster exists. Until then, upgrades restart this member at the same time as another.
caHost: ""

# The Secret with the join tokens. A token admits one member, so each key is a node's name.
tokenSecret: lineside-tokens

# Name each member after its node. A member's name has at most 48 characters: if a node's is longer, set this to false,
# and the members take the first 48 characters of their host names.
nameFromNode: true

# The nodes that run a member.
nodeSelector:
  lineside: member
tolerations: []

# The directory on each node for identity and models. It must exist and belong to user 65532.
dataDirectory: /var/lib/lineside-pod

httpPort: 8080

# The ports of the stations' Modbus servers. One below 1024 needs a setting of the node: see
# docs/operations/containers.md. It also adds NET_BIND_SERVICE, for an image of your own whose binary has that capability.
modbusPorts: []

# HTTPS if the gateways have gateway.tls_only. Empty: HTTPS if `settings` has it. The chart cannot see pushed settings.
probeScheme: ""

# How long an upgrade waits after each member. /readyz passes once any node is ready, so allow for loading the models.
minReadySeconds: 30

# `Default` takes the node's DNS: names of cameras and upstreams then resolve without CoreDNS, those of Services do not.
dnsPolicy: ClusterFirstWithHostNet

# The text of lineside.toml, for example from: --set-file settings=plant.toml
settings: ""

resources: {}
