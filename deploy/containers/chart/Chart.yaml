apiVersion: v2
name: lineside
description: One Lineside member on each selected node, on the host's network
type: application
# deploy/package/build fills in the version.
version: "@VERSION@"
appVersion: "@VERSION@"
