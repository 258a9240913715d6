# A Matriarch cluster on one host: three members, one address, and backups on a volume.
#
#     echo "POSTGRES_PASSWORD=$(openssl rand -hex 16)" > .env
#     podman-compose up -d
#
# Applications connect to db:5432, or from this host to 127.0.0.1:5432. See docs/guides/containers.md.

x-database: &database
  POSTGRES_DB: app
  MATRIARCH_POOLER_STRING_FILE: /var/lib/clusterd-attach/string

x-container: &container
  image: ${MATRIARCH_IMAGE:-localhost/matriarch:latest}
  env_file: .env
  restart: unless-stopped
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-member: &member
  <<: *container
  environment:
    <<: *database
    MATRIARCH_MEMBERS: db1,db2,db3
    MATRIARCH_SECRET_DIR: /var/lib/matriarch/secret
    MATRIARCH_BACKUP_REPOSITORY: /var/lib/matriarch/backups
  # A primary switches over before it stops.
  stop_grace_period: 90s
  # A new cluster sizes its parameters for this limit.
  mem_limit: 2g
  shm_size: 256m

services:
  db:
    <<: *container
    command: clusterctl container pooler --listen 0.0.0.0 --port 5432
    environment: *database
    ports: ["127.0.0.1:5432:5432"]
    # The image would otherwise get a new anonymous volume here.
    tmpfs: [/var/lib/postgresql]
    volumes:
      - pooler:/var/lib/clusterd-attach

  db1:
    <<: *member
    hostname: db1
    volumes:
      - db1:/var/lib/postgresql
      - backups:/var/lib/matriarch/backups
      - secret:/var/lib/matriarch/secret
      - pooler:/var/lib/clusterd-attach
      - ./initdb.d:/docker-entrypoint-initdb.d:ro,z
      - ./clusterd.toml.d:/etc/clusterd/clusterd.toml.d:ro,z

  db2:
    <<: *member
    hostname: db2
    volumes:
      - db2:/var/lib/postgresql
      - backups:/var/lib/matriarch/backups
      - secret:/var/lib/matriarch/secret
      - pooler:/var/lib/clusterd-attach
      - ./initdb.d:/docker-entrypoint-initdb.d:ro,z
      - ./clusterd.toml.d:/etc/clusterd/clusterd.toml.d:ro,z

  db3:
    <<: *member
    hostname: db3
    volumes:
      - db3:/var/lib/postgresql
      - backups:/var/lib/matriarch/backups
      - secret:/var/lib/matriarch/secret
      - pooler:/var/lib/clusterd-attach
      - ./initdb.d:/docker-entrypoint-initdb.d:ro,z
      - ./clusterd.toml.d:/etc/clusterd/clusterd.toml.d:ro,z

volumes:
  db1:
  db2:
  db3:
  backups:
  secret:
  pooler:
