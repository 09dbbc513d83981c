# A hub on one machine: docs/containers.md. All its files are in ./hub; each part is given only its own.

x-confined: &confined
  image: localhost/collegium-hub:${COLLEGIUM_VERSION:-0.1.0}
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  tmpfs: [/tmp]

x-part: &part
  <<: *confined
  network_mode: service:loopback
  depends_on: [loopback]
  restart: always

services:
  # Does nothing but hold the network that the parts share, so that each can be started again by itself.
  # API and SuperLink listen on its loopback interface, which no other container reaches.
  loopback:
    <<: *confined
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

  # These two talk to strangers. They get no key of the relayer, and not hub.toml with its passwords.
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
