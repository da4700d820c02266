# Three members on one machine, to try failover. The steps are in docs/operations/containers.md.
name: lineside

x-member: &member
  image: localhost/lineside:@VERSION@
  pull_policy: never
  restart: unless-stopped
  # A member finishes what it runs first, for member.drain_within (30 s) at most.
  stop_grace_period: 45s
  read_only: true
  tmpfs: ["/tmp"]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment:
    # Requests to the published ports arrive from the network's gateway, and need no API key. Remove this before you
    # publish a port beyond 127.0.0.1: other machines' requests can arrive from that address too.
    LINESIDE__GATEWAY__KEYLESS_NETWORKS: 172.28.43.1

services:
  # Creates the cluster at its first start, and is its CA host.
  press:
    <<: *member
    hostname: press
    command: up --no-mdns
    volumes: ["press:/var/lib/lineside"]
    ports: ["127.0.0.1:8080:8080"]
    networks: { line: { ipv4_address: 172.28.43.11 } }

  # These two need a token at their first start only.
  weld:
    <<: *member
    hostname: weld
    command: up --no-mdns --no-init --seed 172.28.43.11 ${WELD_TOKEN:+--join=$WELD_TOKEN}
    volumes: ["weld:/var/lib/lineside"]
    ports: ["127.0.0.1:8081:8080"]
    networks: { line: { ipv4_address: 172.28.43.12 } }

  paint:
    <<: *member
    hostname: paint
    command: up --no-mdns --no-init --seed 172.28.43.11 ${PAINT_TOKEN:+--join=$PAINT_TOKEN}
    volumes: ["paint:/var/lib/lineside"]
    ports: ["127.0.0.1:8082:8080"]
    networks: { line: { ipv4_address: 172.28.43.13 } }

volumes: { press: {}, weld: {}, paint: {} }

# Fixed addresses: members remember each other by them.
networks:
  line:
    ipam:
      config: [{ subnet: 172.28.43.0/24, gateway: 172.28.43.1 }]
