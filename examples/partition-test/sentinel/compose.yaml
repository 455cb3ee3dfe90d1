# Redis with two replicas and three Sentinels. A primary that is cut off keeps acknowledging writes, which are lost when it rejoins.
#   sudo skein-lab run --faults cut --seed 1..20 --shrink
name: cache

x-redis: &redis
  image: redis:7
  restart: unless-stopped
  entrypoint: [redis-server, --protected-mode, "no", --dir, /data, --appendonly, "yes", --repl-diskless-sync-delay, "0"]

x-sentinel: &sentinel
  image: redis:7
  restart: unless-stopped
  depends_on: [redis1, redis2, redis3]
  command:
    - sh
    - -c
    - |
      printf '%s\n' 'sentinel resolve-hostnames yes' 'sentinel monitor main redis1 6379 2' \
        'sentinel down-after-milliseconds main 2000' 'sentinel failover-timeout main 10000' >/tmp/sentinel.conf
      exec redis-server /tmp/sentinel.conf --sentinel

x-client: &client
  image: redis:7
  volumes: [./client.sh:/client.sh:ro]

services:
  redis1: {<<: *redis, volumes: ["data1:/data"]}
  redis2: {<<: *redis, volumes: ["data2:/data"], command: [--replicaof, redis1, "6379"]}
  redis3: {<<: *redis, volumes: ["data3:/data"], command: [--replicaof, redis1, "6379"]}
  sentinel1: *sentinel
  sentinel2: *sentinel
  sentinel3: *sentinel
  client1: {<<: *client, command: [sh, /client.sh, add, sentinel1]}
  client2: {<<: *client, command: [sh, /client.sh, add, sentinel2]}
  final: {<<: *client, command: [sh, /client.sh, read, sentinel3]}

volumes: {data1: {}, data2: {}, data3: {}}
