# A three-node cluster on one machine. See docs/guides/packages.md for how to build the image and create the .env file.
# There are no default secrets, clients need a password, and the ports are published on the loopback address only.
name: primer

x-node: &node
  image: primer
  # The image is built locally. Never pull it: a registry image with this name would be someone else's.
  pull_policy: never
  restart: unless-stopped
  # Shutdown can take up to twice node.drain_timeout, plus 10 seconds.
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: ["/run/primer:uid=10001,gid=10001,mode=0700"]
  environment:
    PRIMER_CLUSTER__SECRET: ${CLUSTER_SECRET:?must be set in packaging/.env, see docs/guides/packages.md}
    PRIMER_CLUSTER__SEEDS: node1,node2,node3
    PRIMER_ACCESS__USERS: app:${MQTT_PASSWORD:?must be set in packaging/.env, see docs/guides/packages.md}

services:
  node1:
    <<: *node
    command: [serve, --bind, 0.0.0.0, --node, node1, --set, cluster.advertise=node1]
    ports: ["127.0.0.1:1883:1883"]
    volumes: ["node1:/data"]
  node2:
    <<: *node
    command: [serve, --bind, 0.0.0.0, --node, node2, --set, cluster.advertise=node2]
    ports: ["127.0.0.1:1884:1883"]
    volumes: ["node2:/data"]
  node3:
    <<: *node
    command: [serve, --bind, 0.0.0.0, --node, node3, --set, cluster.advertise=node3]
    ports: ["127.0.0.1:1885:1883"]
    volumes: ["node3:/data"]

volumes:
  node1:
  node2:
  node3:
