# A hub on one machine (docs/how-to/containers.md). Its files are in ./hub; each service mounts only those it needs.

x-hardened: &hardened
  image: localhost/collegium-hub:${COLLEGIUM_VERSION:-0.4.0}
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  tmpfs: [/tmp]

x-part: &part
  <<: *hardened
  network_mode: service:loopback
  depends_on: [loopback]
  restart: always

services:
  # Only holds the shared network namespace, so that each service can restart independently. API and SuperLink
  # listen on its loopback interface, which other containers cannot reach.
  loopback:
    <<: *hardened
    entrypoint: [tini, --, sleep, infinity]
    ports: ["${HUB_PORT:-443}:8443"]
    restart: always

  api:
    <<: *part
    command: [hub, start, --only, api]
    volumes:
      - ./hub/hub.toml:/hub/hub.toml:ro
      - ./hub/deployment.json:/hub/deployment.json:ro
      - ./hub/keys:/hub/keys:ro
      - ./hub/tls/ca.pem:/hub/tls/ca.pem:ro
      - ./hub/artifacts:/hub/artifacts

  worker:
    <<: *part
    command: [hub, start, --only, worker]
    volumes:
      - ./hub/hub.toml:/hub/hub.toml:ro
      - ./hub/deployment.json:/hub/deployment.json:ro
      - ./hub/keys:/hub/keys:ro
      - ./hub/tls/ca.pem:/hub/tls/ca.pem:ro
      - ./hub/tls/superlink.pem:/hub/tls/superlink.pem:ro
      - ./hub/artifacts:/hub/artifacts
      - ./hub/coordinator:/hub/coordinator
      - ./hub/flower:/hub/flower

  # These two face unauthenticated clients, so they get neither the relayer's key nor hub.toml (passwords).
  superlink:
    <<: *part
    command: [hub, start, --only, superlink]
    environment:
      COLLEGIUM_CONFIG: ""
    volumes:
      - ./hub/deployment.json:/hub/deployment.json:ro
      - ./hub/tls/superlink.pem:/hub/tls/superlink.pem:ro
      - ./hub/tls/superlink.key:/hub/tls/superlink.key:ro
      - ./hub/coordinator:/hub/coordinator:ro
      - ./hub/superlink:/hub/superlink

  proxy:
    <<: *part
    command: [hub, start, --only, proxy]
    environment:
      COLLEGIUM_CONFIG: ""
    tmpfs: [/tmp, /hub/proxy]
    volumes:
      - ./hub/tls/hub.pem:/hub/tls/hub.pem:ro
      - ./hub/tls/hub.key:/hub/tls/hub.key:ro
      - ./hub/tls/superlink.pem:/hub/tls/superlink.pem:ro
      - ./hub/superlink/nodes:/hub/superlink/nodes:ro

  # For commands: `--profile admin run --rm admin hub doctor`. `up` does not start it.
  admin:
    <<: *part
    profiles: [admin]
    restart: "no"
    volumes:
      - ./hub:/hub
