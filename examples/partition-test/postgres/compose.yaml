# PostgreSQL keeps its commits through a power cut only if it flushes them. Without that it may not even start again.
#   sudo skein-lab run --faults power
#   sudo FSYNC=off skein-lab run --faults power --for 20s --seed 1..4
name: ledger

x-client: &client
  image: postgres:17
  environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: example, PGCONNECT_TIMEOUT: 2}
  volumes: [./client.sh:/client.sh:ro]

services:
  db:
    image: postgres:17
    command: [postgres, -c, "fsync=${FSYNC:-on}"]
    environment: {POSTGRES_PASSWORD: example}
    volumes: [data:/var/lib/postgresql/data]
  client: {<<: *client, entrypoint: [sh, /client.sh, add]}
  final: {<<: *client, entrypoint: [sh, /client.sh, read]}

volumes: {data: {}}
