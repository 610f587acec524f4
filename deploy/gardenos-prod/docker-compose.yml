# GardenOS, the production stack: etcd, three PostgreSQL nodes with garden-agent, HAProxy, Supabase
# without analytics. For `docker compose` (version 2) and docker-compose 1.29 alike; start it with
# scripts/compose, which selects the installed version and passes .env.production to it.
#
# The cluster's components have no `depends_on`: they can start in any order, and the stack must start even if one is
# lost. With it, `up haproxy` would replace all outdated nodes at once, and Compose 2.26 would regard each container that
# was created with --no-deps as outdated. Supabase's services wait for HAProxy, which is healthy when port 5000 reaches a
# writable server.
#
# No secret is in this file or in the environment of etcd, the nodes or HAProxy: they read files below
# runtime/ and certs/, which scripts/make-secrets and scripts/make-certs write. The mounts begin with STACK_DIRECTORY, so
# that they are the same when Compose is run through a symbolic link.

x-logging: &logging
  driver: json-file
  options:
    max-size: ${LOG_MAX_SIZE:-20m}
    max-file: ${LOG_MAX_FILES:-5}

# Settings shared by all services.
x-service: &service
  restart: unless-stopped
  logging: *logging
  security_opt:
    - no-new-privileges:true

# Our own images need no capability at all and write only to their volumes.
x-own: &own
  <<: *service
  cap_drop: [ALL]

x-etcd: &etcd
  <<: *own
  image: ${ETCD_IMAGE:-gardenos/etcd:1}
  build:
    context: ../..
    dockerfile: deploy/Dockerfile
    target: etcd
  stop_grace_period: 20s
  networks: [control]
  mem_limit: ${ETCD_MEMORY:-512m}
  cpus: ${ETCD_CPUS:-1}
  pids_limit: 256
  # etcd has priority when resources are short, because a slow etcd can cost the leader its lease.
  oom_score_adj: -800
  healthcheck: &etcd-health
    test: [CMD, etcdctl, --command-timeout=3s, --endpoints=https://127.0.0.1:2379, endpoint, health]
    interval: 5s
    timeout: 5s
    retries: 3
    start_period: 20s

x-etcd-environment: &etcd-environment
  ETCD_DATA_DIR: /var/lib/etcd/member
  ETCD_INITIAL_CLUSTER: ${ETCD_INITIAL_CLUSTER:?set it in .env.production}
  ETCD_INITIAL_CLUSTER_TOKEN: ${COMPOSE_PROJECT_NAME:-gardenos-prod}
  ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: https://0.0.0.0:2380
  # No client needs revisions older than an hour.
  ETCD_AUTO_COMPACTION_MODE: periodic
  ETCD_AUTO_COMPACTION_RETENTION: 1h
  ETCD_QUOTA_BACKEND_BYTES: ${ETCD_QUOTA_BYTES:-2147483648}
  ETCD_CLIENT_CERT_AUTH: "true"
  ETCD_TRUSTED_CA_FILE: /etc/gardenos/certs/ca.crt
  ETCD_CERT_FILE: /etc/gardenos/certs/server.crt
  ETCD_KEY_FILE: /etc/gardenos/certs/server.key
  ETCD_PEER_CLIENT_CERT_AUTH: "true"
  ETCD_PEER_TRUSTED_CA_FILE: /etc/gardenos/certs/ca.crt
  ETCD_PEER_CERT_FILE: /etc/gardenos/certs/server.crt
  ETCD_PEER_KEY_FILE: /etc/gardenos/certs/server.key
  # Metrics contain no data, so they are served without TLS, on a separate port in the control network.
  ETCD_LISTEN_METRICS_URLS: http://0.0.0.0:2381
  ETCD_LOGGER: zap
  # For etcdctl in the container.
  ETCDCTL_API: "3"
  ETCDCTL_CACERT: /etc/gardenos/certs/ca.crt
  ETCDCTL_CERT: /etc/gardenos/certs/server.crt
  ETCDCTL_KEY: /etc/gardenos/certs/server.key

x-postgres: &postgres
  <<: *own
  image: ${POSTGRES_IMAGE:-gardenos/postgres:15}
  build:
    context: ../..
    dockerfile: deploy/Dockerfile
    target: full
    args:
      PG_MAJOR: ${PG_MAJOR:-15}
  # A clean stop includes a checkpoint, a switchover, and a wait for the standbys to receive the WAL.
  stop_grace_period: 120s
  networks: [control, database]
  environment:
    # The deployment asks the owner before it keeps the backups on the server.
    GARDEN_BACKUP_SAME_DISK: "true"
  shm_size: ${POSTGRES_SHM:-512m}
  # The agent's password file: in memory only.
  tmpfs:
    - /run/gardenos:uid=15432,gid=15432,mode=0700,size=1m
  mem_limit: ${POSTGRES_MEMORY:?scripts/compute-parameters sets it}
  cpus: ${POSTGRES_CPUS:-2}
  pids_limit: 2048
  oom_score_adj: -500
  ulimits:
    # The guardian keeps its pages in memory and runs before ordinary processes, so that fencing is on time.
    memlock: -1
    rtprio: 10
    nofile: 65536
    core: 0
  healthcheck:
    test: [CMD, gardenos-health]
    interval: 5s
    timeout: 4s
    retries: 3
    start_period: 60s

services:
  etcd-1:
    <<: *etcd
    container_name: gardenos-etcd-1-prod
    environment:
      <<: *etcd-environment
      ETCD_NAME: etcd-1
      ETCD_INITIAL_CLUSTER_STATE: ${ETCD_1_STATE:-new}
      ETCD_ADVERTISE_CLIENT_URLS: https://etcd-1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://etcd-1:2380
    volumes:
      - etcd-1-data:/var/lib/etcd
      - ${STACK_DIRECTORY:-.}/certs/etcd-1:/etc/gardenos/certs:ro

  etcd-2:
    <<: *etcd
    container_name: gardenos-etcd-2-prod
    profiles: [etcd3]
    environment:
      <<: *etcd-environment
      ETCD_NAME: etcd-2
      ETCD_INITIAL_CLUSTER_STATE: ${ETCD_2_STATE:-new}
      ETCD_ADVERTISE_CLIENT_URLS: https://etcd-2:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://etcd-2:2380
    volumes:
      - etcd-2-data:/var/lib/etcd
      - ${STACK_DIRECTORY:-.}/certs/etcd-2:/etc/gardenos/certs:ro

  etcd-3:
    <<: *etcd
    container_name: gardenos-etcd-3-prod
    profiles: [etcd3]
    environment:
      <<: *etcd-environment
      ETCD_NAME: etcd-3
      ETCD_INITIAL_CLUSTER_STATE: ${ETCD_3_STATE:-new}
      ETCD_ADVERTISE_CLIENT_URLS: https://etcd-3:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://etcd-3:2380
    volumes:
      - etcd-3-data:/var/lib/etcd
      - ${STACK_DIRECTORY:-.}/certs/etcd-3:/etc/gardenos/certs:ro

  postgres-1:
    <<: *postgres
    container_name: gardenos-postgres-1-prod
    hostname: postgres-1
    ports:
      - "${BIND_NODES:-127.0.0.1}:${POSTGRES_1_PORT:-5432}:5432"
      - "${BIND_NODES:-127.0.0.1}:${AGENT_1_PORT:-8008}:8008"
    volumes:
      - postgres-1-data:/var/lib/postgresql/data
      - backups:/var/lib/pgbackrest
      - ${STACK_DIRECTORY:-.}/runtime/postgres-1:/etc/gardenos/agent:ro
      - ${STACK_DIRECTORY:-.}/certs/postgres-1:/etc/gardenos/certs:ro

  postgres-2:
    <<: *postgres
    container_name: gardenos-postgres-2-prod
    hostname: postgres-2
    ports:
      - "${BIND_NODES:-127.0.0.1}:${POSTGRES_2_PORT:-5433}:5432"
      - "${BIND_NODES:-127.0.0.1}:${AGENT_2_PORT:-8009}:8008"
    volumes:
      - postgres-2-data:/var/lib/postgresql/data
      - backups:/var/lib/pgbackrest
      - ${STACK_DIRECTORY:-.}/runtime/postgres-2:/etc/gardenos/agent:ro
      - ${STACK_DIRECTORY:-.}/certs/postgres-2:/etc/gardenos/certs:ro

  postgres-3:
    <<: *postgres
    container_name: gardenos-postgres-3-prod
    hostname: postgres-3
    ports:
      - "${BIND_NODES:-127.0.0.1}:${POSTGRES_3_PORT:-5434}:5432"
      - "${BIND_NODES:-127.0.0.1}:${AGENT_3_PORT:-8010}:8008"
    volumes:
      - postgres-3-data:/var/lib/postgresql/data
      - backups:/var/lib/pgbackrest
      - ${STACK_DIRECTORY:-.}/runtime/postgres-3:/etc/gardenos/agent:ro
      - ${STACK_DIRECTORY:-.}/certs/postgres-3:/etc/gardenos/certs:ro

  haproxy:
    <<: *own
    container_name: gardenos-haproxy-prod
    image: ${HAPROXY_IMAGE:-gardenos/haproxy:1}
    build:
      context: ../..
      dockerfile: deploy/Dockerfile
      target: haproxy
    stop_grace_period: 10s
    networks: [database, services]
    ports:
      - "${BIND_DATABASE:-127.0.0.1}:${DATABASE_PORT:-5000}:5000"
      - "${BIND_DATABASE:-127.0.0.1}:${DATABASE_READ_PORT:-5001}:5001"
      - "${BIND_STATISTICS:-127.0.0.1}:${STATISTICS_PORT:-7000}:7000"
    volumes:
      - ${STACK_DIRECTORY:-.}/runtime/haproxy:/etc/gardenos/haproxy:ro
      - ${STACK_DIRECTORY:-.}/certs/haproxy:/etc/gardenos/certs:ro
    sysctls:
      # Close a connection after about 25 s without an acknowledgement, instead of 15 minutes. It survives 12 s.
      net.ipv4.tcp_retries2: 6
    mem_limit: ${HAPROXY_MEMORY:-256m}
    cpus: ${HAPROXY_CPUS:-1}
    pids_limit: 64
    ulimits:
      nofile: 65536
    # Healthy while port 5000 reaches a writable server.
    healthcheck:
      test: [CMD, curl, -fsS, -o, /dev/null, "http://127.0.0.1:8405/writable"]
      interval: 3s
      timeout: 2s
      retries: 3
      start_period: 90s

  # Optional: connection pooling for applications, port 6432. Supabase's services have pools of their own.
  pgbouncer:
    <<: *own
    container_name: gardenos-pgbouncer-prod
    profiles: [pgbouncer]
    image: ${PGBOUNCER_IMAGE:-gardenos/pgbouncer:1}
    build:
      context: ../..
      dockerfile: deploy/Dockerfile
      target: pgbouncer
    # The agents reach its console in the network "database".
    networks: [database, services]
    ports:
      - "${BIND_DATABASE:-127.0.0.1}:${PGBOUNCER_PORT:-6432}:6432"
    volumes:
      - ${STACK_DIRECTORY:-.}/runtime/pgbouncer:/etc/gardenos/pgbouncer:ro
      - ${STACK_DIRECTORY:-.}/certs/pgbouncer:/etc/gardenos/certs:ro
    mem_limit: ${PGBOUNCER_MEMORY:-128m}
    cpus: ${PGBOUNCER_CPUS:-1}
    pids_limit: 32
    ulimits:
      nofile: 65536
    healthcheck:
      test: [CMD, gardenos-port, "6432"]
      interval: 5s
      timeout: 2s
      retries: 3

  # The profile "supabase" starts all of Supabase's services. A service's own profile starts it and its dependencies.
  auth:
    <<: *service
    container_name: gardenos-auth-prod
    profiles: [supabase, auth]
    image: ${AUTH_IMAGE:-supabase/gotrue:v2.198.0}
    # Auth migrates its schema at startup, and exits if that fails.
    depends_on: {haproxy: {condition: service_healthy}}
    networks: [services]
    # The database URL, the JWT secret and derived settings are read from this file, not from the environment.
    command: [auth, --config, /etc/gardenos/auth/auth.env]
    environment:
      GOTRUE_API_HOST: 0.0.0.0
      GOTRUE_API_PORT: "9999"
      # The application's URL, to which mail links redirect. Developers run the application locally.
      GOTRUE_SITE_URL: ${SITE_URL:-http://localhost:3000}
      GOTRUE_URI_ALLOW_LIST: ${ADDITIONAL_REDIRECT_URLS:-}
      GOTRUE_DISABLE_SIGNUP: ${DISABLE_SIGNUP:-false}
      # Without this header, Auth has no limits per address. The gateway overwrites it.
      GOTRUE_RATE_LIMIT_HEADER: X-Real-IP
      GOTRUE_DB_DRIVER: postgres
      GOTRUE_DB_MAX_POOL_SIZE: "20"
      # By default Auth keeps no connection, and opens five for each request for a user.
      GOTRUE_DB_MAX_IDLE_POOL_SIZE: "20"
      GOTRUE_DB_CONN_MAX_LIFETIME: 5m
      # Auth does not check an idle connection, so after a change of leader each would fail one request.
      GOTRUE_DB_CONN_MAX_IDLE_TIME: 2s
      GOTRUE_JWT_ADMIN_ROLES: service_role
      GOTRUE_JWT_AUD: authenticated
      GOTRUE_JWT_DEFAULT_GROUP_NAME: authenticated
      GOTRUE_JWT_EXP: ${JWT_EXPIRY:-3600}
      GOTRUE_EXTERNAL_EMAIL_ENABLED: ${ENABLE_EMAIL_SIGNUP:-true}
      GOTRUE_EXTERNAL_ANONYMOUS_USERS_ENABLED: ${ENABLE_ANONYMOUS_USERS:-false}
      GOTRUE_EXTERNAL_PHONE_ENABLED: ${ENABLE_PHONE_SIGNUP:-false}
      GOTRUE_MAILER_URLPATHS_INVITE: ${MAILER_URLPATHS_INVITE:-/auth/v1/verify}
      GOTRUE_MAILER_URLPATHS_CONFIRMATION: ${MAILER_URLPATHS_CONFIRMATION:-/auth/v1/verify}
      GOTRUE_MAILER_URLPATHS_RECOVERY: ${MAILER_URLPATHS_RECOVERY:-/auth/v1/verify}
      GOTRUE_MAILER_URLPATHS_EMAIL_CHANGE: ${MAILER_URLPATHS_EMAIL_CHANGE:-/auth/v1/verify}
      GOTRUE_SMTP_ADMIN_EMAIL: ${SMTP_ADMIN_EMAIL:-}
      GOTRUE_SMTP_HOST: ${SMTP_HOST:-}
      GOTRUE_SMTP_PORT: ${SMTP_PORT:-587}
      GOTRUE_SMTP_USER: ${SMTP_USER:-}
      GOTRUE_SMTP_SENDER_NAME: ${SMTP_SENDER_NAME:-}
    volumes:
      - ${STACK_DIRECTORY:-.}/runtime/auth:/etc/gardenos/auth:ro
      - ${STACK_DIRECTORY:-.}/certs/clients:/etc/gardenos/certs:ro
    mem_limit: ${AUTH_MEMORY:-256m}
    cpus: ${AUTH_CPUS:-1}
    healthcheck:
      test: [CMD, wget, --no-verbose, --tries=1, --spider, "http://localhost:9999/health"]
      interval: 5s
      timeout: 5s
      retries: 3
      start_period: 30s

  rest:
    <<: *service
    container_name: gardenos-rest-prod
    profiles: [supabase, rest]
    image: ${REST_IMAGE:-postgrest/postgrest:v14.18}
    depends_on: {haproxy: {condition: service_healthy}}
    networks: [services]
    environment:
      # "@" and a path: PostgREST reads the value from the file.
      PGRST_DB_URI: "@/etc/gardenos/rest/db-uri"
      PGRST_JWT_SECRET: "@/etc/gardenos/rest/jwt-secret"
      PGRST_DB_SCHEMAS: ${PGRST_DB_SCHEMAS:-public,graphql_public}
      PGRST_DB_EXTRA_SEARCH_PATH: ${PGRST_DB_EXTRA_SEARCH_PATH:-public,extensions}
      PGRST_DB_MAX_ROWS: ${PGRST_DB_MAX_ROWS:-1000}
      PGRST_DB_ANON_ROLE: anon
      PGRST_DB_POOL: "10"
      PGRST_APP_SETTINGS_JWT_EXP: ${JWT_EXPIRY:-3600}
      # `postgrest --ready` cannot connect to the default, which is a wildcard.
      PGRST_SERVER_HOST: 0.0.0.0
      PGRST_ADMIN_SERVER_PORT: "3001"
    volumes:
      - ${STACK_DIRECTORY:-.}/runtime/rest:/etc/gardenos/rest:ro
      - ${STACK_DIRECTORY:-.}/certs/clients:/etc/gardenos/certs:ro
    mem_limit: ${REST_MEMORY:-256m}
    cpus: ${REST_CPUS:-1}
    healthcheck:
      test: [CMD, postgrest, --ready]
      interval: 5s
      timeout: 5s
      retries: 3
      start_period: 30s

  realtime:
    <<: *service
    # The first label of the host name selects the tenant, so the gateway must use this name too.
    container_name: realtime-dev.gardenos-realtime-prod
    profiles: [supabase, realtime]
    image: ${REALTIME_IMAGE:-supabase/realtime:v2.148.3}
    depends_on: {haproxy: {condition: service_healthy}}
    networks: [services]
    env_file: [./runtime/env/realtime.env]
    environment:
      PORT: "4000"
      DB_HOST: haproxy
      # Realtime's tenant cannot use TLS. Port 5010 allows that, and is not published.
      DB_PORT: "5010"
      DB_USER: supabase_admin
      DB_NAME: ${POSTGRES_DB:-postgres}
      DB_AFTER_CONNECT_QUERY: SET search_path TO _realtime
      ERL_AFLAGS: -proto_dist inet_tcp
      DNS_NODES: "''"
      RLIMIT_NOFILE: "10000"
      APP_NAME: realtime
      SEED_SELF_HOST: "true"
      RUN_JANITOR: "true"
      DISABLE_HEALTHCHECK_LOGGING: "true"
    mem_limit: ${REALTIME_MEMORY:-768m}
    cpus: ${REALTIME_CPUS:-1}
    healthcheck:
      test: [CMD-SHELL, 'curl -sSfL --head -o /dev/null -H "Authorization: Bearer $$ANON_KEY" http://localhost:4000/api/tenants/realtime-dev/health']
      interval: 10s
      timeout: 5s
      retries: 3
      start_period: 60s

  storage:
    <<: *service
    container_name: gardenos-storage-prod
    profiles: [supabase, storage]
    image: ${STORAGE_IMAGE:-supabase/storage-api:v1.89.12}
    depends_on: {haproxy: {condition: service_healthy}, imgproxy: {condition: service_started}}
    networks: [services]
    env_file: [./runtime/env/storage.env]
    environment:
      REQUEST_ALLOW_X_FORWARDED_PATH: "true"
      FILE_SIZE_LIMIT: ${STORAGE_FILE_SIZE_LIMIT:-52428800}
      # storage.env selects the volume or S3.
      FILE_STORAGE_BACKEND_PATH: /var/lib/storage
      GLOBAL_S3_BUCKET: ${STORAGE_BUCKET:-gardenos}
      TENANT_ID: ${STORAGE_TENANT:-gardenos}
      REGION: ${STORAGE_REGION:-local}
      ENABLE_IMAGE_TRANSFORMATION: "true"
      IMGPROXY_URL: http://imgproxy:5001
      NODE_OPTIONS: --require=/etc/gardenos/storage/delay-deletions.cjs --require=/etc/gardenos/storage/discard-bodies.cjs
    volumes:
      - ${STACK_DIRECTORY:-.}/runtime/storage:/etc/gardenos/storage:ro
      - storage-data:/var/lib/storage
      - ${STACK_DIRECTORY:-.}/certs/clients:/etc/gardenos/certs:ro
    mem_limit: ${STORAGE_MEMORY:-512m}
    cpus: ${STORAGE_CPUS:-1}
    healthcheck:
      # Storage listens on IPv4 only, and the wget of its image resolves localhost to ::1.
      test: [CMD, wget, --no-verbose, --tries=1, --spider, "http://127.0.0.1:5000/status"]
      interval: 5s
      timeout: 5s
      retries: 3
      start_period: 30s

  imgproxy:
    <<: *service
    container_name: gardenos-imgproxy-prod
    profiles: [supabase, storage]
    image: ${IMGPROXY_IMAGE:-darthsim/imgproxy:v4.0.21}
    networks: [services]
    environment:
      IMGPROXY_BIND: ":5001"
      IMGPROXY_LOCAL_FILESYSTEM_ROOT: /
      IMGPROXY_USE_ETAG: "true"
      # Serve WebP where supported, and reject images that would exceed the memory limit.
      IMGPROXY_AUTO_WEBP: "true"
      IMGPROXY_MAX_SRC_RESOLUTION: "16.8"
    volumes:
      - storage-data:/var/lib/storage:ro
    mem_limit: ${IMGPROXY_MEMORY:-512m}
    cpus: ${IMGPROXY_CPUS:-1}
    healthcheck:
      test: [CMD, imgproxy, health]
      interval: 5s
      timeout: 5s
      retries: 3

  meta:
    <<: *service
    container_name: gardenos-meta-prod
    profiles: [supabase, meta, studio]
    image: ${META_IMAGE:-supabase/postgres-meta:v0.100.0}
    depends_on: {haproxy: {condition: service_healthy}}
    networks: [services]
    env_file: [./runtime/env/meta.env]
    environment:
      PG_META_PORT: "8080"
      PG_META_DB_HOST: haproxy
      PG_META_DB_PORT: "5010"
      PG_META_DB_NAME: ${POSTGRES_DB:-postgres}
      PG_META_DB_USER: supabase_admin
      PG_META_DB_SSL_MODE: verify-full
      # PG_META_DB_SSL_ROOT_CERT expects the certificate's text, which an env file cannot hold.
      NODE_EXTRA_CA_CERTS: /etc/gardenos/certs/ca.crt
    volumes:
      - ${STACK_DIRECTORY:-.}/certs/clients:/etc/gardenos/certs:ro
    mem_limit: ${META_MEMORY:-512m}
    cpus: ${META_CPUS:-1}
    healthcheck:
      test: [CMD, node, -e, "fetch('http://127.0.0.1:8080/health').then((r) => { if (r.status !== 200) throw new Error(r.status) })"]
      interval: 10s
      timeout: 10s
      retries: 3
      start_period: 30s

  studio:
    <<: *service
    container_name: gardenos-studio-prod
    profiles: [supabase, studio]
    image: ${STUDIO_IMAGE:-supabase/studio:2026.11.02-sha-a05e7ec}
    # Studio needs meta only to serve pages, so a slow meta must not block the startup.
    depends_on: [meta]
    networks: [services]
    ports:
      - "${BIND_STUDIO:-127.0.0.1}:${STUDIO_PORT:-3001}:3000"
    env_file: [./runtime/env/studio.env]
    environment:
      HOSTNAME: "::"
      STUDIO_PG_META_URL: http://meta:8080
      # meta runs Studio's SQL without TLS, which requires port 5010 and the role supabase_admin. Both users share one
      # password, so reads use that role too.
      POSTGRES_HOST: haproxy
      POSTGRES_PORT: "5010"
      POSTGRES_DB: ${POSTGRES_DB:-postgres}
      POSTGRES_USER_READ_WRITE: supabase_admin
      POSTGRES_USER_READ_ONLY: supabase_admin
      PGRST_DB_SCHEMAS: ${PGRST_DB_SCHEMAS:-public,graphql_public}
      PGRST_DB_MAX_ROWS: ${PGRST_DB_MAX_ROWS:-1000}
      PGRST_DB_EXTRA_SEARCH_PATH: ${PGRST_DB_EXTRA_SEARCH_PATH:-public,extensions}
      DEFAULT_ORGANIZATION_NAME: ${STUDIO_DEFAULT_ORGANIZATION:-GardenOS}
      DEFAULT_PROJECT_NAME: ${STUDIO_DEFAULT_PROJECT:-GardenOS}
      SUPABASE_URL: http://gateway:8000
      # Saved queries of the SQL editor.
      SNIPPETS_MANAGEMENT_FOLDER: /app/snippets
      # Its log pages need the analytics service, which this stack leaves out.
      ENABLED_FEATURES_LOGS_ALL: "false"
    volumes:
      - studio-snippets:/app/snippets
    mem_limit: ${STUDIO_MEMORY:-768m}
    cpus: ${STUDIO_CPUS:-1}
    healthcheck:
      test: [CMD, node, -e, "fetch('http://127.0.0.1:3000/api/platform/profile').then((r) => { if (r.status !== 200) throw new Error(r.status) })"]
      interval: 10s
      timeout: 10s
      retries: 3
      start_period: 60s

  # One address for supabase-js and Studio: /auth/v1, /rest/v1, /realtime/v1, /storage/v1. This is a separate HAProxy,
  # so that web requests cannot exhaust the connections of the database proxy.
  gateway:
    <<: *own
    container_name: gardenos-gateway-prod
    profiles: [supabase, auth, rest, realtime, storage, meta, studio, gateway, tls]
    image: ${HAPROXY_IMAGE:-gardenos/haproxy:1}
    networks: [services]
    ports:
      - "${BIND_GATEWAY:-127.0.0.1}:${GATEWAY_PORT:-8000}:8000"
    volumes:
      - ${STACK_DIRECTORY:-.}/runtime/gateway:/etc/gardenos/haproxy:ro
    mem_limit: ${GATEWAY_MEMORY:-256m}
    cpus: ${GATEWAY_CPUS:-1}
    pids_limit: 64
    ulimits:
      nofile: 65536
    healthcheck:
      test: [CMD, curl, -fsS, -o, /dev/null, "http://127.0.0.1:8405/ready"]
      interval: 5s
      timeout: 2s
      retries: 3

  # https://PUBLIC_HOST, for browsers, in front of the gateway.
  front:
    <<: *own
    container_name: gardenos-front-prod
    profiles: [tls]
    image: ${HAPROXY_IMAGE:-gardenos/haproxy:1}
    networks: [services]
    ports:
      - "${BIND_PUBLIC:-0.0.0.0}:${PUBLIC_HTTP_PORT:-80}:8080"
      - "${BIND_PUBLIC:-0.0.0.0}:${PUBLIC_HTTPS_PORT:-443}:8443"
    volumes:
      - ${STACK_DIRECTORY:-.}/runtime/front:/etc/gardenos/haproxy:ro
    mem_limit: ${FRONT_MEMORY:-256m}
    cpus: ${FRONT_CPUS:-1}
    pids_limit: 64
    ulimits:
      nofile: 65536
    healthcheck:
      test: [CMD, curl, -fsS, -o, /dev/null, "http://127.0.0.1:8405/ready"]
      interval: 5s
      timeout: 2s
      retries: 3

  prometheus:
    <<: *service
    container_name: gardenos-prometheus-prod
    profiles: [monitoring]
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=${PROMETHEUS_RETENTION:-30d}
    networks: [control, database, services]
    ports:
      - "${BIND_MONITORING:-127.0.0.1}:${PROMETHEUS_PORT:-9090}:9090"
    volumes:
      - ${STACK_DIRECTORY:-.}/../monitoring/prometheus:/etc/prometheus:ro
      - ${STACK_DIRECTORY:-.}/../monitoring/alerts.yml:/etc/prometheus-rules/alerts.yml:ro
      - ${STACK_DIRECTORY:-.}/../monitoring/alerts-stack.yml:/etc/prometheus-rules/alerts-stack.yml:ro
      - ${STACK_DIRECTORY:-.}/monitoring/alerts.yml:/etc/prometheus-rules/alerts-gardenos.yml:ro
      - ${STACK_DIRECTORY:-.}/certs/clients:/etc/gardenos/certs:ro
      - prometheus-data:/prometheus
    mem_limit: ${PROMETHEUS_MEMORY:-768m}
    cpus: ${PROMETHEUS_CPUS:-1}
    healthcheck:
      test: [CMD, promtool, check, healthy, "--url=http://localhost:9090"]
      interval: 15s
      timeout: 5s
      retries: 3

  grafana:
    <<: *service
    container_name: gardenos-grafana-prod
    profiles: [monitoring]
    image: ${GRAFANA_IMAGE:-grafana/grafana:12.1.0}
    networks: [services]
    ports:
      - "${BIND_MONITORING:-127.0.0.1}:${GRAFANA_PORT:-3030}:3000"
    environment:
      GF_SECURITY_ADMIN_PASSWORD__FILE: /etc/gardenos/grafana/admin-password
      GF_USERS_ALLOW_SIGN_UP: "false"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
    volumes:
      - grafana-data:/var/lib/grafana
      - ${STACK_DIRECTORY:-.}/../monitoring/grafana:/etc/grafana/provisioning:ro
      - ${STACK_DIRECTORY:-.}/../monitoring/dashboard.json:/etc/gardenos/dashboards/garden-agent.json:ro
      - ${STACK_DIRECTORY:-.}/../monitoring/dashboard-stack.json:/etc/gardenos/dashboards/gardenos-stack.json:ro
      - ${STACK_DIRECTORY:-.}/monitoring/dashboard.json:/etc/gardenos/dashboards/gardenos-postgres.json:ro
      - ${STACK_DIRECTORY:-.}/runtime/grafana:/etc/gardenos/grafana:ro
    mem_limit: ${GRAFANA_MEMORY:-512m}
    cpus: ${GRAFANA_CPUS:-1}
    healthcheck:
      test: [CMD, wget, -q, --spider, "http://localhost:3000/api/health"]
      interval: 15s
      timeout: 5s
      retries: 3

  # One exporter per node, because statistics are per server. Its role is a member of pg_monitor.
  postgres-exporter-1: &exporter
    <<: *service
    container_name: gardenos-postgres-exporter-1-prod
    profiles: [monitoring]
    image: ${POSTGRES_EXPORTER_IMAGE:-quay.io/prometheuscommunity/postgres-exporter:v0.17.1}
    networks: [database]
    environment: &exporter-environment
      DATA_SOURCE_URI: postgres-1:5432/postgres?sslmode=verify-full&sslrootcert=/etc/gardenos/certs/ca.crt
      DATA_SOURCE_USER: gardenos_monitor
      DATA_SOURCE_PASS_FILE: /etc/gardenos/monitor/password
    volumes:
      - ${STACK_DIRECTORY:-.}/certs/clients:/etc/gardenos/certs:ro
      - ${STACK_DIRECTORY:-.}/runtime/monitor:/etc/gardenos/monitor:ro
    mem_limit: 64m
    cpus: 0.5

  postgres-exporter-2:
    <<: *exporter
    container_name: gardenos-postgres-exporter-2-prod
    environment:
      <<: *exporter-environment
      DATA_SOURCE_URI: postgres-2:5432/postgres?sslmode=verify-full&sslrootcert=/etc/gardenos/certs/ca.crt

  postgres-exporter-3:
    <<: *exporter
    container_name: gardenos-postgres-exporter-3-prod
    environment:
      <<: *exporter-environment
      DATA_SOURCE_URI: postgres-3:5432/postgres?sslmode=verify-full&sslrootcert=/etc/gardenos/certs/ca.crt

networks:
  # etcd and the agents. This traffic never leaves the host.
  control:
    internal: true
  # PostgreSQL and the agents' REST.
  database: {}
  # HAProxy and its clients. Supabase's services cannot reach the nodes or etcd directly.
  services: {}

volumes:
  etcd-1-data: {}
  etcd-2-data: {}
  etcd-3-data: {}
  postgres-1-data: {}
  postgres-2-data: {}
  postgres-3-data: {}
  backups: {}
  storage-data: {}
  studio-snippets: {}
  prometheus-data: {}
  grafana-data: {}
