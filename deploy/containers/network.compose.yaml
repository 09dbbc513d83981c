# A network's node and one hospital (docs/how-to/containers.md). On each machine, start only its own services.

x-hardened: &hardened
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  tmpfs: [/tmp]

x-node: &node
  <<: *hardened
  image: localhost/collegium-node:${COLLEGIUM_VERSION:-0.4.0}

x-hospital: &hospital
  <<: *hardened
  image: localhost/collegium-hospital:${COLLEGIUM_VERSION:-0.4.0}
  # In the doctor's trial on a GPU, Triton loads a module that it has compiled here.
  tmpfs: ["/tmp:exec"]

services:
  # Holds the node's signing key. It gets neither the server's key nor the CA's.
  signer:
    <<: *node
    command: [node, start, --only, signer]
    restart: always
    volumes:
      - ./node:/node
      - ./node/node.toml:/node/node.toml:ro
      # An empty volume hides the API's tokens.
      - /node/api
      - ./federation/admin:/node/federation/admin

  # The SuperNode, which handles the hub's messages. It gets its signatures through ./node/signer/socket.
  node:
    <<: *node
    command: [node, start, --only, supernode]
    restart: always
    depends_on: [signer]
    volumes:
      - ./node:/node
      - ./node/node.toml:/node/node.toml:ro
      # These hide the first signing key, the rotated ones and the API's tokens.
      - /dev/null:/node/node.key:ro
      - /node/signing-keys
      - /node/api
      - ./federation/admin:/node/federation/admin

  # The NVFlare server that hospitals connect to. It gets none of the node's files.
  server:
    <<: *node
    command: [node, start, --server-kit, /node/federation/server]
    restart: always
    ports: ["${SERVER_PORT:-8102}:${SERVER_PORT:-8102}"]
    networks:
      default:
        # The node connects to the name in the server's certificate.
        aliases: ["${SERVER_HOST:-server}"]
    volumes:
      - ./federation/server:/node/federation/server
      - ./federation/members:/node/federation/members:ro

  hospital:
    <<: *hospital
    command: [hospital, start, --only, site]
    restart: always
    volumes:
      - ./hospital:/hospital
      - ./hospital/hospital.toml:/hospital/hospital.toml:ro
      - ./hospital/policy:/hospital/policy:ro
      - /hospital/api
      - ${RECORDS:-./records}:/records:ro

  # The REST APIs share the host's network, so that they can listen on its loopback interface.
  node-api:
    <<: *node
    command: [node, start, --only, api]
    restart: always
    network_mode: host
    volumes: &all-node-files
      - ./node:/node
      - ./federation:/node/federation

  hospital-api:
    <<: *hospital
    command: [hospital, start, --only, api]
    restart: always
    network_mode: host
    volumes: &all-hospital-files
      - ./hospital:/hospital
      - ${RECORDS:-./records}:/records:ro

  # For commands: `--profile admin run --rm node-admin node doctor`. `up` starts neither.
  node-admin:
    <<: *node
    profiles: [admin]
    volumes: *all-node-files

  hospital-admin:
    <<: *hospital
    profiles: [admin]
    volumes: *all-hospital-files
