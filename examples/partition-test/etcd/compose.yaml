# Three members of etcd. A write is acknowledged only after a majority has flushed it.
#   sudo skein-lab run --faults cut,delay,pause,kill,power --seed 1..20
name: store

x-member: &member
  image: quay.io/coreos/etcd:v3.5.17
  restart: unless-stopped

x-settings: &settings
  ETCD_DATA_DIR: /data/etcd
  ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379

x-client: &client
  image: curlimages/curl:8.11.1
  volumes: [./client.sh:/client.sh:ro]

services:
  etcd1:
    <<: *member
    command: [etcd, --name=etcd1, --initial-advertise-peer-urls=http://etcd1:2380, --advertise-client-urls=http://etcd1:2379]
    environment: *settings
    volumes: [data1:/data]
  etcd2:
    <<: *member
    command: [etcd, --name=etcd2, --initial-advertise-peer-urls=http://etcd2:2380, --advertise-client-urls=http://etcd2:2379]
    environment: *settings
    volumes: [data2:/data]
  etcd3:
    <<: *member
    command: [etcd, --name=etcd3, --initial-advertise-peer-urls=http://etcd3:2380, --advertise-client-urls=http://etcd3:2379]
    environment: *settings
    volumes: [data3:/data]
  client1: {<<: *client, entrypoint: [sh, /client.sh, add, etcd1]}
  client2: {<<: *client, entrypoint: [sh, /client.sh, add, etcd2]}
  client3: {<<: *client, entrypoint: [sh, /client.sh, add, etcd3]}
  final: {<<: *client, entrypoint: [sh, /client.sh, read, etcd1]}

volumes: {data1: {}, data2: {}, data3: {}}
