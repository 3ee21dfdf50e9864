services:
  worker:
    build: .
    init: true
    environment:
      ECHOMQ_URL: valkey://valkey:6379
    depends_on: [valkey]
    restart: unless-stopped
    stop_grace_period: 40s # longer than the worker's --grace
    healthcheck:
      test: ["CMD", "echomq", "health", "--here"]
      interval: 30s
      timeout: 20s
      start_period: 30s
  valkey:
    image: valkey/valkey:9.1
    # With a volume that has only a snapshot, this starts empty. See "Turning on the append-only file" in docs/servers.md.
    command: valkey-server --appendonly yes --maxmemory-policy noeviction
    restart: unless-stopped
    volumes: [jobs:/data]
volumes:
  jobs:
