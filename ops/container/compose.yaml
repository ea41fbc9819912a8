# A cluster with TLS on one machine, to try Holdfast out. It needs Docker Engine 26 or newer.
#
#     docker compose run --build --rm cli init /cluster.toml --output .
#     docker compose up --detach
#     docker compose run --rm cli validate
#
# `init` writes into the volume `files`, and each service mounts only its own folder of it.
name: holdfast

x-container: &container
  image: holdfast:0.5.0
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: [/tmp, "/run/holdfast:mode=1777"]

x-daemon: &daemon
  <<: *container
  restart: unless-stopped
  stop_grace_period: 30s
  ulimits: {nofile: 262144}

x-metanode: &metanode
  <<: *daemon
  command: [metanode, --config, /etc/holdfast/metanode.toml]
  healthcheck:
    test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/7300"]
    interval: 10s

x-datanode: &datanode
  <<: *daemon
  command: [datanode, --config, /etc/holdfast/datanode.toml]
  healthcheck:
    test: [CMD, test, -e, /var/lib/holdfast/datanode/ready.json]
    interval: 10s
    start_period: 2m

x-gateway: &gateway
  <<: *daemon
  entrypoint:
    - sh
    - -efc
    - . "/etc/holdfast/gateway-$$0.env"; exec holdfast gateway "$$0" $$OPTIONS

x-files: &files
  type: volume
  source: files
  target: /etc/holdfast
  read_only: true

services:
  cli:
    <<: *container
    profiles: [cli]
    build: {context: ../.., dockerfile: ops/container/Containerfile}
    # The default context file is then the one that `init` writes.
    environment: {XDG_CONFIG_HOME: /var/lib}
    volumes: ["files:/var/lib/holdfast", "./cluster.toml:/cluster.toml:ro"]
  meta-1:
    <<: *metanode
    volumes: [{<<: *files, volume: {subpath: hosts/meta-1}}, "meta-1:/var/lib/holdfast"]
  meta-2:
    <<: *metanode
    volumes: [{<<: *files, volume: {subpath: hosts/meta-2}}, "meta-2:/var/lib/holdfast"]
  meta-3:
    <<: *metanode
    volumes: [{<<: *files, volume: {subpath: hosts/meta-3}}, "meta-3:/var/lib/holdfast"]
  data-1:
    <<: *datanode
    volumes: [{<<: *files, volume: {subpath: hosts/data-1}}, "data-1:/var/lib/holdfast"]
  data-2:
    <<: *datanode
    volumes: [{<<: *files, volume: {subpath: hosts/data-2}}, "data-2:/var/lib/holdfast"]
  data-3:
    <<: *datanode
    volumes: [{<<: *files, volume: {subpath: hosts/data-3}}, "data-3:/var/lib/holdfast"]
  grpc:
    <<: *gateway
    command: [grpc]
    ports: ["127.0.0.1:7310:7310"]
    volumes: [{<<: *files, volume: {subpath: hosts/grpc}}]
  s3:
    <<: *gateway
    command: [s3]
    ports: ["127.0.0.1:7320:7320"]
    volumes: [{<<: *files, volume: {subpath: hosts/s3}}]
  console:
    <<: *gateway
    command: [console]
    ports: ["127.0.0.1:7330:7330"]
    volumes: [{<<: *files, volume: {subpath: hosts/console}}]

volumes:
  files:
  meta-1:
  meta-2:
  meta-3:
  data-1:
  data-2:
  data-3:
